//! Cluster members: their kinds, addresses, tags and states.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// The kind, addresses and tags with which a member is registered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Registration {
    /// Kind of member.
    pub kind: Kind,
    /// Addresses that the member listens on.
    pub addresses: Addresses,
    /// Failover and replication options of the member.
    pub tags: Tags,
}

/// Addresses of a member, each as `host:port`, or empty if not yet known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Addresses {
    /// Address for connections from other agents.
    pub peers: String,
    /// Address of the HTTP API.
    pub api: String,
    /// Address of PostgreSQL; empty on a witness.
    pub postgres: String,
}

/// Kind of member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A member that runs PostgreSQL.
    #[default]
    Data,
    /// A voting member without PostgreSQL.
    Witness,
    /// A witness that also stores WAL and acknowledges commits like a synchronous standby.
    WalWitness,
}

impl Kind {
    /// Whether this kind of member stores WAL, and so can acknowledge commits.
    #[must_use]
    pub fn keeps_wal(self) -> bool {
        match self {
            Self::Data | Self::WalWitness => true,
            Self::Witness => false,
        }
    }
}

/// Failover and replication options of a member. They can be changed at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Tags {
    /// Promote this member only if an operator names it.
    pub no_failover: bool,
    /// Among otherwise equal candidates, the one with the highest priority is promoted.
    pub priority: i32,
    /// Availability zone or other location of the member.
    pub zone: String,
    /// Never use this member as a synchronous standby.
    pub no_sync: bool,
    /// Marks a member of a secondary site. It does not vote in the state store, is not a synchronous
    /// standby, and is promoted only if an operator names it.
    pub no_vote: bool,
    /// Replay delay in seconds; 0 disables it. A delayed standby is neither promoted automatically
    /// nor used as a synchronous standby.
    pub delay_s: u32,
    /// Member to stream from instead of the primary, while that member is healthy (cascading
    /// replication). A cascading standby becomes synchronous only if no other standby is left.
    pub upstream: Option<NodeId>,
    /// During `tanist site move`, the members of the new primary site. One of them keeps this tag
    /// until the move completes, so that an interrupted move can be resumed.
    pub moving_to: Vec<NodeId>,
}

impl Tags {
    /// Whether these tags allow the member to be a synchronous standby.
    #[must_use]
    pub fn acknowledges(&self) -> bool {
        !self.no_sync && !self.no_vote && self.delay_s == 0 && self.upstream.is_none()
    }

    /// Whether these tags allow an automatic promotion.
    #[must_use]
    pub fn leads(&self) -> bool {
        !self.no_failover && !self.no_vote && self.delay_s == 0
    }

    /// The names and values of the tags that are set.
    #[must_use]
    pub fn named(&self) -> Vec<(&'static str, String)> {
        let on = |set: bool| set.then(|| "true".to_string());
        let moving_to: Vec<&str> = self.moving_to.iter().map(NodeId::as_str).collect();
        let all = [
            ("no_failover", on(self.no_failover)),
            ("priority", (self.priority != 0).then(|| self.priority.to_string())),
            ("zone", (!self.zone.is_empty()).then(|| self.zone.clone())),
            ("no_sync", on(self.no_sync)),
            ("no_vote", on(self.no_vote)),
            ("delay_s", (self.delay_s != 0).then(|| self.delay_s.to_string())),
            ("upstream", self.upstream.as_ref().map(ToString::to_string)),
            ("moving_to", (!moving_to.is_empty()).then(|| moving_to.join(","))),
        ];
        all.into_iter().filter_map(|(name, value)| value.map(|v| (name, v))).collect()
    }
}

impl fmt::Display for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.named();
        if all.is_empty() {
            return f.write_str("(none)");
        }
        let each: Vec<String> = all.iter().map(|(name, value)| format!("{name}={value}")).collect();
        f.write_str(&each.join(" "))
    }
}

/// A member's record in the cluster state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Increases whenever the member joins without its previous election state; 0 before it first joins.
    pub incarnation: u32,
    /// The ID in the embedded Raft group; 0 before the member first joins.
    pub raft_id: u64,
    /// Identifies the request with which this member last joined.
    pub nonce: u64,
    pub kind: Kind,
    pub addresses: Addresses,
    pub tags: Tags,
    pub state: MemberState,
    /// The member will be removed once no active synchronous replication rule needs it.
    pub leaving: bool,
    /// An operator has requested a re-clone.
    pub reinit: bool,
    /// A member under maintenance is not synchronous, is not promoted automatically, and raises no alerts.
    pub maintenance: bool,
    /// The PID of the postmaster that a rolling restart has yet to replace.
    pub restart: Option<u32>,
    /// The token that a host must present to join under this name or to get a new certificate.
    pub ticket: Option<Invitation>,
    /// The peer address of the host that used the last token, if any. No other host can join under this name,
    /// even with a valid certificate.
    pub redeemed_at: String,
}

/// The stored form of a one-time join token, which does not contain the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// SHA-256 of the token's secret, lower-case hexadecimal.
    pub sha256: String,
    /// The expiry time, in Unix milliseconds.
    pub until_ms: u64,
}

impl Member {
    /// Whether the member has joined and has not been removed. A removed member keeps its Raft ID and may
    /// still send reports, which must be ignored.
    #[must_use]
    pub fn has_membership(&self) -> bool {
        self.raft_id != 0 && self.state != MemberState::Removed
    }

    /// Whether the member votes in the store and on the primary's failure. Members of a second site do not.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.has_membership() && !self.tags.no_vote
    }

    /// Whether this is a data member that has joined and has not been removed.
    #[must_use]
    pub fn is_data_member(&self) -> bool {
        self.kind == Kind::Data && self.has_membership()
    }

    /// Whether this is a data member that has caught up and is not being removed.
    #[must_use]
    pub fn is_data_voter(&self) -> bool {
        self.kind == Kind::Data && self.is_trusted()
    }

    /// Whether the member can be a synchronous standby now.
    #[must_use]
    pub fn is_wal_voter(&self) -> bool {
        self.kind.keeps_wal() && self.is_trusted() && self.acknowledges()
    }

    /// Whether the member can be a synchronous standby as a last resort. That applies if it would be eligible
    /// except that it is being removed or is a cascading standby.
    #[must_use]
    pub fn may_stand_in(&self) -> bool {
        let willing = Tags { upstream: None, ..self.tags.clone() }.acknowledges() && !self.maintenance;
        let able = self.kind.keeps_wal() && self.state == MemberState::Voter && !self.reinit;
        willing && able && !self.is_wal_voter()
    }

    fn is_trusted(&self) -> bool {
        self.state == MemberState::Voter && !self.leaving
    }

    /// Whether tags and maintenance allow the member to be a synchronous standby.
    #[must_use]
    pub fn acknowledges(&self) -> bool {
        self.tags.acknowledges() && !self.maintenance
    }

    /// Whether tags and maintenance allow an automatic promotion.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.tags.leads() && !self.maintenance
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// The member has not joined yet.
    #[default]
    #[display("registered")]
    Registered,
    /// The data directory is being cloned or rewound. In an election, the member's promise to stop
    /// acknowledging WAL counts, but its WAL position does not.
    #[display("being rebuilt")]
    Clone,
    /// The member is catching up with the primary.
    #[display("catching up")]
    Catchup,
    /// The member has caught up, so its WAL position counts in elections.
    #[display("a voter")]
    Voter,
    #[display("removed")]
    Removed,
    /// The member's data does not belong to the cluster's history, or cannot be trusted.
    #[display("quarantined")]
    Quarantined { why: String },
    /// Declared dead by an operator. The host can rejoin only under a new `MemberId`.
    #[display("written off")]
    WrittenOff,
}

impl MemberState {
    /// Whether a member in this state may be one of a term's initial synchronous standbys. That includes one
    /// that is being rebuilt.
    pub(crate) fn may_acknowledge(&self) -> bool {
        match self {
            Self::Voter | Self::Clone | Self::Catchup => true,
            Self::Registered | Self::Removed | Self::Quarantined { .. } | Self::WrittenOff => false,
        }
    }
}
