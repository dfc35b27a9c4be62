//! Measures how long ago each standby replied to the primary.
//!
//! `pg_stat_replication.reply_time` is a reading of the standby's clock, so only its changes count: a reply is as
//! old as the first probe that saw it.
//!
//! PostgreSQL 11 lacks that column. There a standby counts as responsive if it has confirmed all WAL sent, or has
//! just confirmed more. Silence therefore shows from the first commit that waits; on an idle primary, only
//! `wal_sender_timeout` detects it.

use std::collections::BTreeMap;
use std::time::Instant;

use cluster::report::StandbyProgress;
use cluster::{Lsn, MemberId};

/// When each standby's last reply, identified by its position and `reply_time`, was first seen.
#[derive(Debug, Default)]
pub(super) struct ReplyTracker(BTreeMap<(MemberId, Lsn, Option<String>), Instant>);

impl ReplyTracker {
    /// Sets `reply_age_ms` for each standby, which comes with its `reply_time`.
    pub(super) fn with_ages<'a>(
        &mut self,
        replies: impl IntoIterator<Item = (StandbyProgress, Option<&'a str>)>,
        now: Instant,
    ) -> Vec<StandbyProgress> {
        let before = std::mem::take(&mut self.0);
        let mut standbys = Vec::new();
        for (mut standby, reply_time) in replies {
            if reply_time.is_some() || standby.write < standby.sent {
                let reply = (standby.member.clone(), standby.write, reply_time.map(str::to_string));
                let since = before.get(&reply).copied().unwrap_or(now);
                standby.reply_age_ms =
                    u64::try_from(now.duration_since(since).as_millis()).unwrap_or(u64::MAX);
                self.0.insert(reply, since);
            }
            standbys.push(standby);
        }
        standbys
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn standby(sent: u64, confirmed: u64) -> StandbyProgress {
        StandbyProgress {
            member: "n2_1".parse().unwrap(),
            streaming: true,
            sent: Lsn(sent),
            write: Lsn(confirmed),
            flush: Lsn(confirmed),
            replay: Lsn(confirmed),
            reply_age_ms: 0,
            replay_lag_ms: 0,
            replay_rate: 0,
        }
    }

    #[test]
    fn reply_age_does_not_depend_on_the_clock_of_the_standby() {
        let (mut replies, began) = (ReplyTracker::default(), Instant::now());
        let (behind, ahead) = ("2001-01-01 00:00:00+00", "2099-01-01 00:00:00+00");
        let looks =
            [(0, behind, 0), (700, behind, 700), (1000, ahead, 0), (5000, ahead, 4000), (5100, behind, 0)];
        for (ms, reply_time, age) in looks {
            let standbys =
                replies.with_ages([(standby(5, 5), Some(reply_time))], began + Duration::from_millis(ms));
            assert_eq!(standbys[0].reply_age_ms, age, "at {ms} ms");
        }
    }

    #[test]
    fn without_reply_time_the_age_grows_only_while_wal_is_unconfirmed() {
        let (mut replies, began) = (ReplyTracker::default(), Instant::now());
        let looks = [(0, 5, 5, 0), (900, 5, 5, 0), (1000, 7, 5, 0), (1400, 9, 5, 400), (1500, 9, 7, 0)];
        for (ms, sent, confirmed, age) in looks {
            let standbys =
                replies.with_ages([(standby(sent, confirmed), None)], began + Duration::from_millis(ms));
            assert_eq!(standbys[0].reply_age_ms, age, "at {ms} ms");
        }
    }
}
