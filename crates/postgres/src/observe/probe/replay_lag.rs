//! Measures the age of a standby's last replayed commit.
//!
//! The commit's timestamp comes from the primary's clock, so the standby's own clock cannot tell its age. Every
//! replication message carries the sender's time, and the monotonic clock continues from the last one.

use std::time::{Duration, Instant, SystemTime};

/// A streaming standby receives a message at least this often. A longer silence may be a step of its clock.
const SILENT_MS_MAX: u64 = 3_000;

/// The clock of the server that this standby streams from, in Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct UpstreamClock {
    last: Option<Message>,
}

#[derive(Debug)]
struct Message {
    sent_ms: u64,
    /// The age of the message when it was first seen.
    silent: Duration,
    seen: Instant,
}

impl UpstreamClock {
    /// Records the walreceiver's last message, which arrived `silent_ms` ago.
    pub(super) fn note_message(&mut self, sent_ms: u64, silent_ms: u64, now: Instant) {
        if self.last.as_ref().is_none_or(|last| last.sent_ms != sent_ms) {
            let silent = Duration::from_millis(silent_ms.min(SILENT_MS_MAX));
            self.last = Some(Message { sent_ms, silent, seen: now });
        }
    }

    /// The age of a commit, at least 1, because a replay lag of 0 means none. Until the standby has streamed it
    /// serves no reads, and the age is only displayed, so the local clock stands in.
    pub(super) fn age_ms(&self, committed_ms: u64, now: Instant) -> u64 {
        let time = match &self.last {
            Some(last) => Duration::from_millis(last.sent_ms) + last.silent + now.duration_since(last.seen),
            None => SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
        };
        u64::try_from(time.as_millis()).unwrap_or(u64::MAX).saturating_sub(committed_ms).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_age_follows_the_upstream_clock() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        // The upstream's clock is decades behind the local one, or centuries ahead.
        for committed_ms in [10_000, 9_000_000_000_000] {
            let mut clock = UpstreamClock::default();
            clock.note_message(committed_ms + 40, 10, at(0));
            assert_eq!(clock.age_ms(committed_ms, at(0)), 50);
            clock.note_message(committed_ms + 40, 3_600_000, at(700));
            assert_eq!(clock.age_ms(committed_ms, at(700)), 750, "the local clock has stepped");
            clock.note_message(committed_ms - 5_000, 0, at(800));
            assert_eq!(clock.age_ms(committed_ms, at(800)), 1, "the upstream's clock has stepped back");
        }
    }
}
