//! Who belongs to the cluster: what a node is, where, what it may do, and its standing.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// A node as registered: what it is and where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Registration {
    /// What it is.
    pub kind: Kind,
    /// Where it is.
    pub addresses: Addresses,
    /// What it may do.
    pub tags: Tags,
}

/// Where a node listens. `host:port` each, empty while unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Addresses {
    /// Other agents.
    pub peers: String,
    /// The HTTP API.
    pub api: String,
    /// PostgreSQL; empty on a witness.
    pub postgres: String,
}

/// What a member is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A voter with PostgreSQL.
    #[default]
    Data,
    /// A voter without.
    Witness,
    /// A voter without, which keeps WAL and acknowledges it as a standby does (protocol (g)).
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

/// What a member may do. An operator may change it at any time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Tags {
    /// Must not lead unless an operator names it.
    pub no_failover: bool,
    /// Among equals the highest leads.
    pub priority: i32,
    /// Where it stands.
    pub zone: String,
    /// No commit waits for it.
    pub no_sync: bool,
    /// A member of a second site: it has no vote in the store, no commit waits for it, and it
    /// leads only if an operator names it.
    pub no_vote: bool,
    /// It replays commits so many seconds after they were made; 0: at once. Such a one neither
    /// leads by itself nor acknowledges.
    pub delay_s: u32,
    /// It streams from this member's server while that is well, not from the leader's.
    /// No commit waits for it, unless nobody else is left to acknowledge.
    pub upstream: Option<NodeId>,
    /// While the sites change places: who is to be the first site in the end. One of them carries
    /// this from the first step to the last, so that whoever finds it can go on.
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
            return f.write_str("with nothing");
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
