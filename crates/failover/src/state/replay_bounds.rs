//! Bounds a standby's replay lag by the local times at which the primary was seen at each WAL position.
//!
//! The probe takes the age of a commit from the clock of the standby's upstream. That is not the clock that stamped the
//! commit if the standby cascades, or if the primary has changed since.

use alloc::collections::VecDeque;
use core::time::Duration;

use cluster::{Lsn, Time};

/// Beyond this many samples, every second one is dropped.
const SAMPLES_MAX: usize = 256;
/// How old a position can be when it arrives: one probe interval on the primary, and one heartbeat.
const POSITION_AGE_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub struct ReplayBounds {
    /// Ascending in both position and time.
    samples: VecDeque<(Lsn, Time)>,
}

impl ReplayBounds {
    /// Records that the primary's WAL now ends at `end`.
    pub(crate) fn note_primary(&mut self, now: Time, end: Lsn) {
        // A failover or a restore can discard WAL.
        while self.samples.back().is_some_and(|(lsn, _)| *lsn > end) {
            self.samples.pop_back();
        }
        // The first and the last time at one position give the lower and the upper bound.
        if self.samples.iter().nth_back(1).is_some_and(|(lsn, _)| *lsn == end) {
            self.samples.pop_back();
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
        self.samples.push_back((end, now));
    }

    /// Corrects `lag_ms` if the samples contradict it. 0 stands for a standby that has replayed all it has received.
    pub(crate) fn clamp(&mut self, now: Time, replay: Lsn, lag_ms: u64) -> u64 {
        while self.samples.get(1).is_some_and(|(lsn, _)| *lsn <= replay) {
            self.samples.pop_front();
        }
        if lag_ms == 0 {
            return 0;
        }
        let mut lag = Duration::from_millis(lag_ms);
        for (lsn, seen) in self.samples.iter().take(2) {
            if *lsn <= replay {
                lag = lag.min(now.since(*seen) + POSITION_AGE_MAX);
            } else {
                lag = lag.max(now.since(*seen));
            }
        }
        u64::try_from(lag.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn at(seconds: u64) -> Time {
        Time(Duration::from_secs(seconds))
    }

    /// A primary that has written 100 bytes a second until `seconds`.
    fn steady(seconds: u64) -> ReplayBounds {
        let mut bounds = ReplayBounds::default();
        for second in 1..=seconds {
            bounds.note_primary(at(second), Lsn(second * 100));
        }
        bounds
    }

    #[test]
    fn clock_difference_is_removed_in_both_directions() {
        for (measured_ms, expected_ms) in [(29_500, 29_500), (HOUR_MS, 31_000), (1, 29_000), (0, 0)] {
            assert_eq!(steady(60).clamp(at(60), Lsn(3_050), measured_ms), expected_ms);
        }
    }

    #[test]
    fn standby_that_is_behind_every_sample_has_no_upper_bound() {
        assert_eq!(steady(60).clamp(at(60), Lsn(50), HOUR_MS), HOUR_MS);
        assert_eq!(steady(60).clamp(at(60), Lsn(50), 1), 59_000);
    }

    #[test]
    fn idle_time_counts_only_for_a_standby_that_was_behind() {
        let mut bounds = steady(10);
        for second in 11..=5_000 {
            bounds.note_primary(at(second), Lsn(1_000));
        }
        assert_eq!(bounds.clamp(at(5_000), Lsn(900), 1), 4_990_000);
        assert_eq!(bounds.clamp(at(5_000), Lsn(1_000), HOUR_MS), 1_000);
    }

    #[test]
    fn discarded_wal_is_not_awaited() {
        let mut bounds = steady(60);
        bounds.note_primary(at(90), Lsn(3_000));
        assert_eq!(bounds.clamp(at(90), Lsn(3_000), 5), 5);
    }

    #[test]
    fn thinned_samples_stay_consistent_with_the_true_lag() {
        let mut bounds = steady(86_400);
        assert!(bounds.samples.len() <= SAMPLES_MAX);
        assert_eq!(bounds.clamp(at(86_400), Lsn(4_320_000), 12 * HOUR_MS), 12 * HOUR_MS);
    }
}
