//! Checks for standbys that would have to catch up before their promotion.

use api::units::{bytes, span};

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use cluster::Problem;

/// The smallest WAL lag that is reported.
const BEHIND_BYTES_MIN: u64 = 64 << 20;
/// The smallest replay lag that is reported.
const BEHIND_MS_MIN: u64 = 10_000;

/// Reports standbys whose WAL replay is paused.
pub fn paused(facts: &ClusterFacts) -> Vec<Problem> {
    let finding = |m: MemberFacts<'_>| {
        let backlog = bytes(m.server.replay_backlog_bytes);
        finding::warning(
            "TAN0765",
            format!("WAL replay is paused on {}, with {backlog} left to replay", m.name),
            format!(
                "{} must replay this WAL before it can be promoted, which extends the downtime of a \
                 failover.",
                m.name
            ),
            "resume WAL replay",
        )
        .on(m.name)
        .run(m.name, m.sql("postgres", &["SELECT pg_wal_replay_resume()".to_string()]))
    };
    facts.standbys().filter(|m| m.server.replay_paused).map(finding).collect()
}

/// Reports standbys whose lag is large and did not shrink between the two status samples.
pub fn behind(facts: &ClusterFacts) -> Vec<Problem> {
    let is_paused = |name: &str| facts.standbys().any(|m| m.name == name && m.server.replay_paused);
    let lags = |now: Option<u64>, before: Option<u64>, least: u64| {
        now.zip(before).filter(|(now, before)| *before >= least && now >= before).map(|(now, _)| now)
    };
    let finding =
        |m: &api::status::MemberStatus| {
            // A delayed standby lags on purpose, and receives more WAL only after replaying what it has.
            if m.is_delayed() {
                return None;
            }
            let before = facts.before.members.iter().find(|b| b.name == m.name)?;
            let lacks = lags(m.lag_bytes, before.lag_bytes, BEHIND_BYTES_MIN);
            let lacks = lacks.map(|n| format!("{} is {} of WAL behind the primary", m.name, bytes(n)));
            let old =
                lags(m.replay_lag_ms, before.replay_lag_ms, BEHIND_MS_MIN).filter(|_| !is_paused(&m.name));
            let old = old.map(|ms| format!("{} has a replay lag of {}", m.name, span(ms)));
            Some(finding::warning(
            "TAN0766",
            format!("{} and is not catching up", lacks.or(old)?),
            format!(
                "A failover to {} will take longer, and the standby acknowledges commits late or not at \
                 all.",
                m.name
            ),
            "check the standby's disk, its network link to the primary, and its CPU (WAL replay \
             uses one process)",
        ).on(&m.name))
        };
    facts.followers().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn paused_replay_is_reported() {
        let pause = |f: &mut ClusterFacts, is: bool| f.server("n2").replay_paused = is;
        fires(paused, "TAN0765", |f| pause(f, true), |f| pause(f, false));
    }

    #[test]
    fn lag_that_does_not_shrink_is_reported() {
        let lag = |f: &mut ClusterFacts, before: u64, now: u64| {
            (f.before.members[1].lag_bytes, f.status.members[1].lag_bytes) = (Some(before), Some(now));
        };
        fires(behind, "TAN0766", |f| lag(f, 100 << 20, 120 << 20), |f| lag(f, 100 << 20, 50 << 20));
        let late = |f: &mut ClusterFacts, ms: u64| {
            (f.before.members[2].replay_lag_ms, f.status.members[2].replay_lag_ms) = (Some(ms), Some(ms));
        };
        fires(behind, "TAN0766", |f| late(f, 30_000), |f| late(f, 900));
    }
}
