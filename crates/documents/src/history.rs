//! The entries of `/v1/history`: every event, and the short history that summarizes them.

mod fold;

use std::collections::VecDeque;

use cluster::Reason;
use cluster::state::HistoryEvent;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One event in the cluster's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryEntry {
    /// Time of the event, in Unix milliseconds.
    pub at_ms: u64,
    /// The term in which the event occurred.
    pub term: u64,
    /// Revision of the cluster state. Several events may share one.
    pub revision: u64,
    /// The member whose agent recorded the event.
    pub by: String,
    /// The token and the address of the API request that caused the event, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<String>,
    /// Description of the event.
    pub what: String,
    /// The line shown in the short history; absent on events that it omits. The start of an operation
    /// may lose its summary once the completion is recorded. An event never gains one afterward, except
    /// when the events before it expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// True if the short history omits the event. Older agents send neither this field nor `summary`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub folded: bool,
    /// The member whose server a rolling restart has restarted, if that is the event; absent up to release 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted: Option<String>,
}

impl HistoryEntry {
    /// The event's line in the short history, if it has one. Events from older agents always have one.
    #[must_use]
    pub fn short_line(&self) -> Option<&str> {
        (!self.folded).then(|| self.summary.as_deref().unwrap_or(&self.what))
    }
}

/// The events after revision `since`, oldest first, each with its entry.
pub fn entries(
    history: &VecDeque<HistoryEvent>,
    since: u64,
) -> impl Iterator<Item = (&HistoryEvent, HistoryEntry)> {
    // Most polls find no new events, so skip computing the summaries for them.
    let has_new = history.iter().any(|e| e.revision > since);
    let summaries = if has_new { fold::summaries(history) } else { Vec::new() };
    history.iter().zip(summaries).filter(move |(e, _)| e.revision > since).map(|(e, summary)| {
        let (term, by, what) = (e.term.0, e.by.to_string(), e.reason.to_string());
        let (folded, requester) = (summary.is_none(), e.requester.clone());
        let restarted = if let Reason::Restarted(node) = &e.reason { Some(node.to_string()) } else { None };
        (
            e,
            HistoryEntry {
                at_ms: e.at_ms,
                term,
                revision: e.revision,
                by,
                requester,
                what,
                summary,
                folded,
                restarted,
            },
        )
    })
}

#[cfg(test)]
mod tests;
