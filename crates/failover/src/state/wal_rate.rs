//! Measures how fast WAL positions advance, so that a lag in bytes can be judged as a time.

use alloc::collections::BTreeMap;
use core::time::Duration;

use cluster::report::{LeaderReport, ServerReport};
use cluster::{Lsn, MemberId, Time};

/// A rate is the average over one to two of these intervals.
const INTERVAL: Duration = Duration::from_secs(1);
/// A standby keeps up if it lags by no more than it handles in this time.
pub(crate) const KEEP_UP_MS: u64 = 2000;

/// The bytes that `rate`, in bytes per second, covers in `ms`.
pub(crate) fn bytes_in(ms: u64, rate: u64) -> u64 {
    rate.saturating_mul(ms) / 1000
}

#[derive(Clone, Debug, Default)]
pub struct WalRates {
    /// The WAL that the local standby receives.
    pub(crate) received: Meter,
    /// The WAL that the local standby replays.
    pub(crate) replayed: Meter,
    /// On the primary, the WAL that each standby replays.
    standbys: BTreeMap<MemberId, Meter>,
}

impl WalRates {
    /// Records a probe, and adds the standbys' rates to it. A position counts only during streaming, because it jumps
    /// when a server is started or cloned.
    pub(crate) fn observe(&mut self, now: Time, server: &ServerReport, leading: Option<&mut LeaderReport>) {
        let mut before = core::mem::take(self);
        if server.streaming.is_some() {
            self.received = before.received.advanced(now, server.end);
            self.replayed = before.replayed.advanced(now, server.replay);
        }
        for row in leading.into_iter().flat_map(|leading| &mut leading.standbys).filter(|row| row.streaming) {
            let meter = before.standbys.remove(&row.member).unwrap_or_default().advanced(now, row.replay);
            row.replay_rate = meter.rate;
            self.standbys.insert(row.member.clone(), meter);
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meter {
    older: (Time, Lsn),
    newer: (Time, Lsn),
    /// Bytes per second.
    pub rate: u64,
}

impl Meter {
    fn advanced(mut self, now: Time, lsn: Lsn) -> Self {
        if self.newer.1 == Lsn::ZERO {
            return Self { older: (now, lsn), newer: (now, lsn), rate: 0 };
        }
        if now.since(self.newer.0) >= INTERVAL {
            self.older = core::mem::replace(&mut self.newer, (now, lsn));
        }
        let ms = u64::try_from(now.since(self.older.0).max(INTERVAL).as_millis()).unwrap_or(u64::MAX);
        self.rate = lsn.bytes_past(self.older.1).saturating_mul(1000) / ms;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_ignores_the_first_position_and_falls_to_zero_when_replay_stops() {
        let mut meter = Meter::default().advanced(Time::default(), Lsn::ZERO);
        let mut rates = [0; 8];
        for (step, rate) in (0..).zip(&mut rates) {
            meter =
                meter.advanced(Time(Duration::from_millis(500 * step)), Lsn((1 << 40) + 100 * step.min(4)));
            *rate = meter.rate;
        }
        assert_eq!(rates, [0, 100, 200, 200, 200, 133, 0, 0]);
    }
}
