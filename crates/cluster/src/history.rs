//! The cluster's history: what happened, and why.

pub mod incident;
pub mod reason;

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::types::{NodeId, Term};
use reason::Reason;

/// An entry of the history, with the revision and term that resulted from the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEvent {
    /// Unix milliseconds on the clock of member `by`.
    pub at_ms: u64,
    pub revision: u64,
    pub term: Term,
    pub by: NodeId,
    pub reason: Reason,
    /// See `Change::Requested`.
    #[cfg_attr(not(feature = "positional"), serde(default, skip_serializing_if = "Option::is_none"))]
    pub requester: Option<String>,
}
