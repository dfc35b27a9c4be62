//! What `top` knows of the cluster and of the user's input.

use api::Status;
use api::history::HistoryEntry;
use api::requests::DrillProgress;

use super::rates::Rates;
use crate::output::Clock;

/// After so long without an answer what is shown may be over.
pub const STALE_MS: u64 = 4_000;

/// All that a frame shows.
#[derive(Clone, Debug)]
pub struct TopState {
    pub clock: Clock,
    /// What was told last, and when it was, Unix milliseconds.
    pub status: Option<Status>,
    pub updated_ms: u64,
    /// Why nobody was heard yet.
    pub error: String,
    /// What happened, oldest first.
    pub events: Vec<HistoryEntry>,
    pub rates: Rates,
    pub drill: Option<DrillProgress>,
    /// So many of the newest events are scrolled past.
    pub scroll: usize,
    /// The keys are explained.
    pub help: bool,
    /// What is about to be done, until it is confirmed.
    pub prompt: Option<String>,
    /// What came of the last key.
    pub message: Option<String>,
    /// Only ASCII: the terminal's locale knows no more.
    pub plain: bool,
    /// The last line tells the keys.
    pub keys: bool,
}

impl TopState {
    /// Nothing is known yet.
    pub fn new(clock: Clock, plain: bool) -> Self {
        Self {
            updated_ms: clock.now_ms,
            clock,
            status: None,
            error: "Connecting to the agents.".to_string(),
            events: Vec::new(),
            rates: Rates::default(),
            drill: None,
            scroll: 0,
            help: false,
            prompt: None,
            message: None,
            plain,
            keys: true,
        }
    }

    /// The events of the short history with their lines, oldest first.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = (&HistoryEntry, &str)> {
        self.events.iter().filter_map(|e| Some((e, e.short_line()?)))
    }

    pub fn is_stale(&self) -> bool {
        self.clock.now_ms.saturating_sub(self.updated_ms) > STALE_MS
    }
}
