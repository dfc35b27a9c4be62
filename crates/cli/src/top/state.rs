//! What `top` knows of the cluster and of the user's input.

use api::Status;
use api::history::HistoryEntry;
use api::requests::DrillProgress;

use super::activity::Activity;
use super::rates::Rates;
use crate::output::Clock;

/// The data is marked as stale after this long without a response.
pub const STALE_MS: u64 = 4_000;

/// Everything needed to draw a frame.
#[derive(Clone, Debug)]
pub struct TopState {
    pub clock: Clock,
    /// The latest status, received at `updated_ms` (Unix milliseconds).
    pub status: Option<Status>,
    pub updated_ms: u64,
    /// The text shown until the first status arrives.
    pub error: String,
    /// The cluster's history, oldest first.
    pub events: Vec<HistoryEntry>,
    /// If present, it is shown instead of the history.
    pub activity: Option<Activity>,
    pub rates: Rates,
    pub drill: Option<DrillProgress>,
    /// The number of newest events, or of lines of the activity, that are scrolled out of view.
    pub scroll: usize,
    /// Whether the help is shown.
    pub help: bool,
    /// The pending confirmation prompt.
    pub prompt: Option<String>,
    /// The result of the last action.
    pub message: Option<String>,
    /// Whether the terminal supports only ASCII.
    pub ascii_only: bool,
    /// Whether the footer lists the key bindings.
    pub keys: bool,
}

impl TopState {
    pub fn new(clock: Clock, ascii_only: bool) -> Self {
        Self {
            updated_ms: clock.now_ms,
            clock,
            status: None,
            error: "Connecting to the agents.".to_string(),
            events: Vec::new(),
            activity: None,
            rates: Rates::default(),
            drill: None,
            scroll: 0,
            help: false,
            prompt: None,
            message: None,
            ascii_only,
            keys: true,
        }
    }

    /// The events that have a one-line summary, each with that summary, oldest first.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = (&HistoryEntry, &str)> {
        self.events.iter().filter_map(|e| Some((e, e.short_line()?)))
    }

    pub fn is_stale(&self) -> bool {
        self.clock.now_ms.saturating_sub(self.updated_ms) > STALE_MS
    }
}
