//! Who belongs to the cluster: what a node is, where, what it may do, and its standing.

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
    /// Whether WAL is sent to it, so that a commit may wait for it.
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
    /// Whether a commit may wait for a member that is tagged so.
    #[must_use]
    pub fn acknowledges(&self) -> bool {
        !self.no_sync && !self.no_vote && self.delay_s == 0 && self.upstream.is_none()
    }

    /// Whether a member that is tagged so may come to lead without being named.
    #[must_use]
    pub fn leads(&self) -> bool {
        !self.no_failover && !self.no_vote && self.delay_s == 0
    }

    /// Those that are set, with their values, as people and scripts read them.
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

/// A member as agreed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    /// Which life of its disk; 0 before it first joined.
    pub incarnation: u32,
    /// Its number in the embedded Raft group; 0 before it first joined.
    pub raft_id: u64,
    /// The request that made this incarnation.
    pub nonce: u64,
    /// What it is.
    pub kind: Kind,
    /// Where it is.
    pub addresses: Addresses,
    /// What it may do.
    pub tags: Tags,
    /// Its standing.
    pub state: MemberState,
    /// It is being taken out.
    pub leaving: bool,
    /// An operator wants its directory made anew.
    pub reinit: bool,
    /// An operator works on it: no commit waits for it, it does not come to lead, and nobody
    /// is alarmed by its absence.
    pub maintenance: bool,
    /// Its server is to be restarted: the postmaster with this pid is to go.
    pub restart: Option<u32>,
    /// What whoever joins in this name, or wants its certificate anew, has to show.
    pub ticket: Option<Invitation>,
    /// Where the host that showed the last token listens: no other gets a new seat in this name,
    /// whatever certificate it still has. Empty where none was shown.
    pub redeemed_at: String,
}

/// A one-time token, as the cluster knows it: never the token itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// SHA-256 of the token's secret, lower-case hexadecimal.
    pub sha256: String,
    /// Good until then, Unix milliseconds.
    pub until_ms: u64,
}

impl Member {
    /// Whether it takes part: it joined and was not taken out. One that was keeps
    /// its Raft id, and its agent may go on talking: that is nobody's word.
    #[must_use]
    pub fn has_membership(&self) -> bool {
        self.raft_id != 0 && self.state != MemberState::Removed
    }

    /// Whether it has a say in what the cluster does: in the store, and on whether its leader
    /// is missed. A member of a second site listens only.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.has_membership() && !self.tags.no_vote
    }

    /// Whether it may be counted on to follow a leader or to become one: a data
    /// node whose copy is believed and that is not on its way out.
    #[must_use]
    pub fn is_data_voter(&self) -> bool {
        self.kind == Kind::Data && self.is_trusted()
    }

    /// Whether a commit may wait for it: its WAL is believed, it is not on its way out, and no
    /// operator has said that none should.
    #[must_use]
    pub fn is_wal_voter(&self) -> bool {
        self.kind.keeps_wal() && self.is_trusted() && self.acknowledges()
    }

    /// Whether a commit may wait for it where otherwise it would wait for ever: all that keeps it out
    /// of the rule is that it is on its way out, or is to stream from another standby.
    #[must_use]
    pub fn may_stand_in(&self) -> bool {
        let willing = Tags { upstream: None, ..self.tags.clone() }.acknowledges() && !self.maintenance;
        let able = self.kind.keeps_wal() && self.state == MemberState::Voter && !self.reinit;
        willing && able && !self.is_wal_voter()
    }

    fn is_trusted(&self) -> bool {
        self.state == MemberState::Voter && !self.leaving
    }

    /// Whether a commit may wait for it once its copy is believed.
    #[must_use]
    pub fn acknowledges(&self) -> bool {
        self.tags.acknowledges() && !self.maintenance
    }

    /// Whether it may come to lead without being named.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.tags.leads() && !self.maintenance
    }
}

/// A member's standing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// May join, has not yet.
    #[default]
    #[display("registered")]
    Registered,
    /// Its directory is being made or rewound; its promise blocks, its position says nothing.
    // By a rewind or by a new copy: which of the two only its agent knows.
    #[display("being rebuilt")]
    Clone,
    /// Streams, but is not yet up with the leader.
    #[display("catching up")]
    Catchup,
    /// Its position may be believed.
    #[display("a voter")]
    Voter,
    /// Taken out.
    #[display("removed")]
    Removed,
    /// Its past is not this cluster's, or its word not to be believed.
    #[display("quarantined")]
    Quarantined {
        /// Why, in one sentence.
        why: String,
    },
    /// Declared dead by an operator; may only come back as a new incarnation.
    #[display("written off")]
    WrittenOff,
}

impl MemberState {
    /// A member that is being rebuilt may be waited for (O-4); one that is gone may not.
    pub(crate) fn may_acknowledge(&self) -> bool {
        match self {
            Self::Voter | Self::Clone | Self::Catchup => true,
            Self::Registered | Self::Removed | Self::Quarantined { .. } | Self::WrittenOff => false,
        }
    }
}
