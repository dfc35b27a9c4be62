//! How long ago standbys replied, on a server that has no `pg_stat_replication.reply_time` (11).
//!
//! A standby counts as heard while it has confirmed all that was sent, and whenever it confirms
//! more. So a silent one is noticed from the first commit that waits for it; on an idle leader,
//! only by `wal_sender_timeout`.
//!
//! Never reads a clock: the moment is handed in.

use std::collections::BTreeMap;
use std::time::Instant;

use cluster::report::StandbyProgress;
use cluster::{Lsn, MemberId};

/// What each standby that owes a reply had confirmed, and since when.
#[derive(Debug, Default)]
pub(super) struct ReplyTracker(BTreeMap<(MemberId, Lsn), Instant>);

impl ReplyTracker {
    /// Fills in `reply_age_ms` of those who owe a reply.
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
    fn silence_counts_only_while_a_reply_is_owed() {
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
            }];
            replies.estimate(&mut standbys, began + Duration::from_millis(ms));
            assert_eq!(standbys[0].reply_age_ms, age, "at {ms} ms");
        }
    }
}
