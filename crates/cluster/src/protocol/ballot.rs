//! A proposed election, and the evidence that it is safe.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::protocol::lineage::Lineage;
use crate::protocol::sync_rule::SyncRule;
use crate::types::{MemberId, Position, Term, Timeline};

/// An election, as asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The term to be led.
    pub term: Term,
    /// By whom.
    pub leader: MemberId,
    /// What it rests on.
    pub evidence: Vec<Evidence>,
    /// The rule to open under.
    pub rule: SyncRule,
    /// The timeline that the leader's WAL is on.
    pub parent_tli: Timeline,
    /// The timeline to open; must be the next one.
    pub tli: Timeline,
}

/// What one member's report proves for an election (protocol 1.3, 2.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// Whose report.
    pub member: MemberId,
    /// Its durable promise.
    pub promise: Term,
    /// Its server acknowledges nothing in this term or earlier any more.
    pub resigned: Term,
    /// Where its WAL ends; `None` if it can't be told.
    pub position: Option<Position>,
    /// The history that position lies on.
    pub lineage: Lineage,
    /// Its leases have run out by time (async only, O-2).
    pub time_fenced: bool,
}
