//! `/v1/history`: what happened and why, as every agent tells it.

use cluster::state::HistoryEvent;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryEntry {
    /// When, Unix milliseconds.
    pub at_ms: u64,
    /// The term.
    pub term: u64,
    /// Its number.
    pub revision: u64,
    /// Who asked for it.
    pub by: String,
    /// What and why, in one sentence.
    pub what: String,
}

impl From<&HistoryEvent> for HistoryEntry {
    fn from(e: &HistoryEvent) -> Self {
        let (term, by, what) = (e.term.0, e.by.to_string(), e.reason.to_string());
        Self { at_ms: e.at_ms, term, revision: e.revision, by, what }
    }
}
