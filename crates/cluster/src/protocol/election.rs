//! The phases of a term, why one may begin, and the record of its election.

use alloc::collections::BTreeSet;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::protocol::sync_rule::SyncRule;
use crate::types::{Lsn, MemberId, NodeId, Position, Term, Timeline};

/// The progress of a term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Phase {
    /// The old primary is being cut off, and members report their WAL positions for the election.
    #[default]
    Revoking,
    /// The elected member is being promoted.
    Elected,
    /// The primary accepts writes.
    Open,
}

/// The justification for beginning a new term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    /// The primary's agent reports that its server has exited or was killed.
    Resigned {
        leader: MemberId,
        /// The newest term that the primary has durably resigned.
        term: Term,
        /// Why its agent killed the server; `None` if the server ended by itself.
        #[serde(default)]
        killed_because: Option<String>,
    },
    /// The primary has shut down and resigned for a switchover.
    HandedOver { leader: MemberId, term: Term },
    /// The primary is unreachable from a group of members that is large enough to elect a new one.
    Missed {
        by: BTreeSet<NodeId>,
        /// The longest time for which any member in `by` has not heard from the primary.
        silent_ms: u64,
    },
    /// An operator requested a failover.
    Operator {
        to: Option<NodeId>,
        /// The members declared dead. Commits that only they have are given up. If `to` is among them, it stays a
        /// member, and gives up only the WAL that it cannot read.
        accept_loss: BTreeSet<NodeId>,
    },
    /// The previous term's election or promotion did not complete in time.
    Stuck { phase: Phase, waited_ms: u64 },
}

/// The record of an election, against which timeline histories are validated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    pub term: Term,
    pub leader: MemberId,
    /// The timeline reserved for this term.
    pub tli: Timeline,
    /// The timeline from which `tli` branches.
    pub parent_tli: Timeline,
    /// A manual promotion created `parent_tli`. `base` is then the position at which that happened.
    #[serde(default)]
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "core::ops::Not::not"))]
    pub adopts_parent: bool,
    /// The primary's WAL position when it was elected.
    pub base: Position,
    /// The term's initial synchronous standbys.
    pub rule: SyncRule,
    /// The result of the promotion; `None` until the `Opened` command records it.
    pub opened: Option<Opening>,
}

/// The values that become known when a promotion completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// The point at which the new timeline branches from its parent.
    pub switch_lsn: Lsn,
    /// The term's first transaction ID, with which proxies resolve in-doubt commits; 0 if unknown.
    pub next_xid: u64,
}

impl Election {
    /// Where this election's timeline left its parent. Until the term opens, this is only a lower bound.
    #[must_use]
    pub fn earliest_switch(&self) -> Lsn {
        self.opened.map_or(self.base.lsn, |opening| opening.switch_lsn)
    }

    /// Whether `end` can be the switch point of this election's timeline. Until the term opens and the exact
    /// point is recorded, any point at or after the elected position is possible.
    #[must_use]
    pub fn admits_switch(&self, end: Lsn) -> bool {
        match &self.opened {
            Some(o) => o.switch_lsn == end,
            None => end >= self.base.lsn,
        }
    }
}
