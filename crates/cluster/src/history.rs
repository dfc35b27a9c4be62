//! The cluster's history: what happened, and why.

pub mod incident;
pub mod reason;

use serde::{Deserialize, Serialize};

use crate::types::{NodeId, Term};
use reason::Reason;

/// One line of the cluster's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEvent {
    /// When, Unix milliseconds by the clock of whoever asked.
    pub at_ms: u64,
    /// The revision that it made.
    pub revision: u64,
    /// The term it made or happened in.
    pub term: Term,
    /// Who asked.
    pub by: NodeId,
    /// What and why.
    pub reason: Reason,
}
