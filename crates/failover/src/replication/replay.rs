//! Decides when replay on a standby takes precedence over the queries that block it.
//!
//! Normally, PostgreSQL's `max_standby_streaming_delay` applies. During a change of primary, the candidate
//! must replay all WAL before it is promoted. The other standbys must do so before they can stream from it
//! and acknowledge commits. In a switchover, such a standby gets no new readers, and the running ones get the grace
//! period.

use core::time::Duration;

use cluster::postgres_version::{Version, VersionFeatures};
use cluster::report::{ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{ClusterState, NodeId, Time};

/// A switchover is canceled after 10 s without progress.
const GRACE_MAX: Duration = Duration::from_secs(8);
/// The time that the routers need to learn of a drain, during which transactions still begin.
pub const ROUTING_DELAY: Duration = Duration::from_millis(200);

/// What a standby's agent must do about its readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderPolicy {
    Serve,
    /// Send new readers elsewhere.
    Drain,
    /// Also terminate the transactions that block replay and are at least this old.
    Terminate(Duration),
    /// There is no primary, so terminate those that block replay at once. Reads continue.
    Failover,
}

/// Follows one standby through changes of the primary.
#[derive(Debug, Default)]
pub struct ReplayPriority {
    draining_since: Option<Time>,
}

impl ReplayPriority {
    /// Call this after each probe. `wall_ms` is the time in Unix milliseconds.
    pub fn decide(
        &mut self,
        state: &ClusterState,
        me: &NodeId,
        server: &ServerReport,
        (now, wall_ms): (Time, u64),
    ) -> ReaderPolicy {
        let switchover = state.leadership.target.as_ref().filter(|t| t.at_ms.is_none_or(|at| wall_ms >= at));
        let is_standby = matches!(server.state, ServerState::Standby | ServerState::Promoting);
        let is_in_the_way = server.replay_conflict.is_some() && is_needed(state, me);
        // A switchover stays in the state if the primary fails meanwhile.
        let is_planned = state.leadership.phase != Phase::Revoking && state.standby().is_none();
        let Some(switchover) = switchover.filter(|_| is_standby && is_planned) else {
            self.draining_since = None;
            let is_urgent =
                is_in_the_way && state.leadership.phase != Phase::Open && state.standby().is_none();
            return if is_urgent { ReaderPolicy::Failover } else { ReaderPolicy::Serve };
        };
        // Before PostgreSQL 13, a standby restarts in order to follow another primary.
        let will_restart = VersionFeatures::of(Version(server.version).major())
            .is_some_and(|features| !features.upstream_reloads);
        let has_primary = state.leadership.phase == Phase::Open;
        if is_in_the_way || will_restart && has_primary {
            self.draining_since.get_or_insert(now);
        }
        let Some(since) = self.draining_since else { return ReaderPolicy::Serve };
        let grace_ms = switchover.grace_ms.unwrap_or(state.settings.switchover_grace_ms);
        let grace = Duration::from_millis(grace_ms).min(GRACE_MAX);
        match now.since(since).checked_sub(grace + ROUTING_DELAY) {
            // Direct clients keep coming. They get ever less time, so that short transactions cannot delay replay forever.
            Some(overdue) if is_in_the_way => {
                ReaderPolicy::Terminate(grace.saturating_sub(overdue).max(ROUTING_DELAY))
            }
            // Writes are waiting, so the time that a transaction has already run counts.
            None if is_in_the_way && !has_primary => ReaderPolicy::Terminate(grace),
            Some(_) | None => ReaderPolicy::Drain,
        }
    }
}

/// Whether writes would wait for this member's replay in a change of primary.
fn is_needed(state: &ClusterState, me: &NodeId) -> bool {
    let is_target = state.leadership.target.as_ref().is_some_and(|t| t.to.as_ref() == Some(me));
    is_target || state.is_led_by(me) || state.members.get(me).is_some_and(|member| member.is_wal_voter())
}

#[cfg(test)]
mod tests {
    use cluster::command::{Member, MemberState};
    use cluster::state::Switchover;

    use super::*;

    fn policies(
        phase: Phase,
        has_switchover: bool,
        conflicts: &[(u64, bool)],
    ) -> alloc::vec::Vec<ReaderPolicy> {
        let me = NodeId::new("n2").expect("it is a name");
        let member = Member { raft_id: 2, state: MemberState::Voter, ..Member::default() };
        let mut state = ClusterState { members: [(me.clone(), member)].into(), ..ClusterState::default() };
        state.leadership.phase = phase;
        if has_switchover {
            state.leadership.target = Some(Switchover { to: None, at_ms: None, asked_ms: 0, grace_ms: None });
        }
        let mut priority = ReplayPriority::default();
        let decide = |(ms, has_conflict): &(u64, bool)| {
            let replay_conflict = has_conflict.then(Default::default);
            let server = ServerReport {
                state: ServerState::Standby,
                version: 150_000,
                replay_conflict,
                ..Default::default()
            };
            priority.decide(&state, &me, &server, (Time(Duration::from_millis(*ms)), 0))
        };
        conflicts.iter().map(decide).collect()
    }

    #[test]
    fn switchover_drains_a_blocked_standby_and_terminates_only_after_the_grace_period() {
        use ReaderPolicy::{Drain, Serve, Terminate};
        let probes = [
            (0, false),
            (100, true),
            (200, false),
            (1_200, true),
            (1_300, true),
            (1_400, false),
            (9_000, true),
        ];
        assert_eq!(
            policies(Phase::Open, true, &probes),
            [Serve, Drain, Drain, Drain, Terminate(Duration::from_secs(1)), Drain, Terminate(ROUTING_DELAY)]
        );
    }

    #[test]
    fn only_a_failover_terminates_at_once() {
        assert_eq!(policies(Phase::Open, false, &[(0, true)]), [ReaderPolicy::Serve]);
        let grace = Duration::from_secs(1);
        assert_eq!(policies(Phase::Elected, true, &[(0, true)]), [ReaderPolicy::Terminate(grace)]);
        assert_eq!(policies(Phase::Revoking, true, &[(0, true)]), [ReaderPolicy::Failover]);
        assert_eq!(
            policies(Phase::Revoking, false, &[(0, false), (1, true)]),
            [ReaderPolicy::Serve, ReaderPolicy::Failover]
        );
    }
}
