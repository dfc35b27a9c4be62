//! The phases of a term, why one may begin, and the record of its election.

use alloc::collections::BTreeSet;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::protocol::sync_rule::SyncRule;
use crate::types::{Lsn, MemberId, NodeId, Position, Term, Timeline};

/// How far a term is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Phase {
    /// Members are being recruited: no leader yet.
    #[default]
    Revoking,
    /// A leader is named and opens its server.
    Elected,
    /// The leader takes writes.
    Open,
}

/// Why a term may begin (C-13, O-3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    /// The leader's server is dead, by itself or fenced, and the leader said so.
    Resigned {
        /// Who said it.
        leader: MemberId,
        /// The newest term that it has resigned, durably.
        term: Term,
        /// Why its agent killed the server; `None` if the server ended by itself.
        #[serde(default)]
        killed_because: Option<String>,
    },
    /// The same in a planned switchover: it shut its server down for its successor.
    HandedOver {
        /// Who did.
        leader: MemberId,
        /// Up to which term.
        term: Term,
    },
    /// Agents enough for an election miss the leader.
    Missed {
        /// Who.
        by: BTreeSet<NodeId>,
        /// For how long, the longest of them.
        silent_ms: u64,
    },
    /// An operator asked.
    Operator {
        /// For whom.
        to: Option<NodeId>,
        /// Members declared dead, with what only they have (C-18).
        accept_loss: BTreeSet<NodeId>,
    },
    /// A term stayed unopened for too long (O-3).
    Stuck {
        /// Where it was stuck.
        phase: Phase,
        /// For how long.
        waited_ms: u64,
    },
}

/// One election (C-2).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// Its term.
    pub term: Term,
    /// Who was elected.
    pub leader: MemberId,
    /// The timeline reserved for it.
    pub tli: Timeline,
    /// The timeline it grows from.
    pub parent_tli: Timeline,
    /// The leader's position when it was elected.
    pub base: Position,
    /// The rule it opens under.
    pub rule: SyncRule,
    /// Filled by `Opened`.
    pub opened: Option<Opening>,
}

/// How a term opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// Where the parent timeline was left.
    pub switch_lsn: Lsn,
    /// The first transaction id of this term (C-17); 0 if unknown.
    pub next_xid: u64,
}

impl Election {
    /// Where this election's timeline left its parent. Until the term opens, this is only a lower bound.
    #[must_use]
    pub fn earliest_switch(&self) -> Lsn {
        self.opened.map_or(self.base.lsn, |opening| opening.switch_lsn)
    }

    /// Whether this election's timeline may leave its parent at `end`: where it
    /// did, once opened; before that not below the position it was elected on.
    #[must_use]
    pub fn admits_switch(&self, end: Lsn) -> bool {
        match &self.opened {
            Some(o) => o.switch_lsn == end,
            None => end >= self.base.lsn,
        }
    }
}
