//! Estimates the age of standby replies on PostgreSQL 11, which lacks `pg_stat_replication.reply_time`.
//!
//! A standby counts as responsive if it has confirmed all WAL sent, or has just confirmed more. Silence
//! therefore shows from the first commit that waits; on an idle primary, only `wal_sender_timeout` detects
//! it.

use std::collections::BTreeMap;
use std::time::Instant;

use cluster::report::StandbyProgress;
use cluster::{Lsn, MemberId};

/// When each standby with unconfirmed WAL was first seen at its current position.
#[derive(Debug, Default)]
pub(super) struct ReplyTracker(BTreeMap<(MemberId, Lsn), Instant>);

impl ReplyTracker {
    /// Sets `reply_age_ms` for the standbys that have unconfirmed WAL.
    pub(super) fn estimate(&mut self, standbys: &mut [StandbyProgress], now: Instant) {
        let before = std::mem::take(&mut self.0);
        for standby in standbys.iter_mut().filter(|s| s.write < s.sent) {
            let confirmed = (standby.member.clone(), standby.write);
            let since = before.get(&confirmed).copied().unwrap_or(now);
            standby.reply_age_ms = u64::try_from(now.duration_since(since).as_millis()).unwrap_or(u64::MAX);
            self.0.insert(confirmed, since);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn reply_age_grows_only_while_wal_is_unconfirmed() {
        let (mut replies, began) = (ReplyTracker::default(), Instant::now());
        let looks = [(0, 5, 5, 0), (900, 5, 5, 0), (1000, 7, 5, 0), (1400, 9, 5, 400), (1500, 9, 7, 0)];
        for (ms, sent, confirmed, age) in looks {
            let mut standbys = [StandbyProgress {
                member: "n2_1".parse().unwrap(),
                streaming: true,
                sent: Lsn(sent),
                write: Lsn(confirmed),
                flush: Lsn(confirmed),
                replay: Lsn(confirmed),
                reply_age_ms: 0,
                replay_lag_ms: 0,
                replay_rate: 0,
            }];
            replies.estimate(&mut standbys, began + Duration::from_millis(ms));
            assert_eq!(standbys[0].reply_age_ms, age, "at {ms} ms");
        }
    }
}
