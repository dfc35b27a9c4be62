//! Whether commits are acknowledged and standbys receive WAL, for `status` and history alike.
//!
//! Some faults show in a single report. Others show only as a position that should move and does
//! not, so `Stalls` compares reports over time. No failover decision depends on this module.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use crate::Reason;
use crate::command::Trigger;
use crate::protocol::election::Phase;
use crate::protocol::sync_rule::SyncRule;
use crate::query::write_check::WRITE_FAILURE;
use crate::report::{LeaderReport, Report, ServerState, StandbyProgress, VolumeContents};
use crate::state::ClusterState;
use crate::types::{Lsn, MemberId, NodeId, Problem, Time};

/// A WAL position that should advance counts as stalled after this long. Servers are probed every 750 ms.
pub const STALL_LIMIT: Duration = Duration::from_secs(5);

/// Tracks the WAL positions that should be advancing, and when each last changed.
#[derive(Clone, Debug, Default)]
pub struct Stalls {
    now: Time,
    /// While commits are waiting: the WAL position that the synchronous standbys have acknowledged, and since
    /// when it has been unchanged.
    acknowledged: Option<(Lsn, Time)>,
    /// The received WAL position of each standby that is behind the primary, and since when it has been
    /// unchanged.
    received: BTreeMap<NodeId, (Lsn, Time)>,
}

impl Stalls {
    /// Updates the positions from each member's latest report and its age in milliseconds.
    pub fn observe(&mut self, state: &ClusterState, reports: &BTreeMap<NodeId, (Report, u64)>, now: Time) {
        let fresh = |n: &NodeId| {
            reports.get(n).filter(|(_, age)| *age < state.settings.timing.shrink_ms).map(|(r, _)| r)
        };
        let leader = state.leadership.leader.as_ref().filter(|_| state.leadership.phase == Phase::Open);
        // If the primary cannot be probed, its reported positions are stale and prove no stall.
        let observed = |r: &&Report| r.server.as_ref().is_none_or(|s| s.trouble.is_none());
        let leading = leader.and_then(|l| fresh(&l.node)).filter(observed).and_then(|r| r.leading.as_ref());
        let since =
            |old: Option<&(Lsn, Time)>, lsn| old.copied().filter(|o| o.0 == lsn).unwrap_or((lsn, now));
        let acknowledged = leading.filter(|l| l.waiters > 0).and_then(|l| acknowledged(state, l));
        self.acknowledged = acknowledged.map(|lsn| since(self.acknowledged.as_ref(), lsn));
        let behind = |node: &NodeId| {
            let server = fresh(node)?.server.as_ref().filter(|s| s.streaming.is_some())?;
            (server.end < leading?.end).then(|| (node.clone(), since(self.received.get(node), server.end)))
        };
        self.received = reports.keys().filter_map(behind).collect();
        self.now = now;
    }

    /// How long commits have waited without any acknowledgement, if that is `STALL_LIMIT` or more.
    #[must_use]
    pub fn of_commits(&self) -> Option<Duration> {
        self.lasting(self.acknowledged.as_ref())
    }

    /// How long a connected but lagging standby has received no WAL, if that is `STALL_LIMIT` or more.
    #[must_use]
    pub fn of_standby(&self, node: &NodeId) -> Option<Duration> {
        self.lasting(self.received.get(node))
    }

    fn lasting(&self, position: Option<&(Lsn, Time)>) -> Option<Duration> {
        position.map(|(_, since)| self.now.since(*since)).filter(|lasted| *lasted >= STALL_LIMIT)
    }
}

/// The WAL position that the required number of synchronous standbys has acknowledged.
fn acknowledged(state: &ClusterState, leading: &LeaderReport) -> Option<Lsn> {
    let rule = &state.newest_rule()?.rule;
    let applied = state.settings.parameters.get("synchronous_commit").is_some_and(|v| v == "remote_apply");
    let position = |p: &StandbyProgress| if applied { p.replay } else { p.flush };
    let mut all: Vec<Lsn> = leading.standbys.iter().filter(|p| rule.names(&p.member)).map(position).collect();
    all.sort_unstable();
    all.into_iter().nth_back((rule.acks() as usize).checked_sub(1)?)
}

/// Why no commit can be acknowledged, if too few synchronous standbys reply to the primary.
#[must_use]
pub fn missing_acknowledgements(state: &ClusterState, leading: &LeaderReport) -> Option<String> {
    let replies = |m: &&MemberId| leading.hears(m, state.settings.timing.shrink_ms);
    let acked = |r: &SyncRule| r.is_acked_by(r.standbys().iter().filter(replies));
    let rule = &state.newest_rule().filter(|_| !state.current_term_rules().any(|r| acked(&r.rule)))?.rule;
    let missing: Vec<String> =
        rule.standbys().iter().filter(|m| !replies(m)).map(|m| m.node.to_string()).collect();
    Some(format!(
        "commits need {} more of these synchronous standbys, which are not replying to the primary: {}",
        (rule.acks() as usize).saturating_sub(rule.standbys().len() - missing.len()),
        missing.join(", ")
    ))
}

impl ClusterState {
    /// Whether the current term followed a primary that did not hand over.
    #[must_use]
    pub fn term_began_with_failover(&self) -> bool {
        let mut events = self.history.iter().rev().take_while(|event| event.term == self.leadership.term);
        events.any(|event| {
            matches!(&event.reason, Reason::TermBegan { trigger, old_leader: Some(_) }
                if !matches!(trigger, Trigger::HandedOver { .. }))
        })
    }
}

/// Why a new client cannot commit on the primary whose agent sent `report`.
#[must_use]
pub fn write_failure(report: &Report) -> Option<Problem> {
    let volume = report.volumes.iter().find(|v| v.is_failure() && v.contents == VolumeContents::Database);
    let of_volume = volume.map(|fault| {
        let advice = "repair the volume; a failover follows only if a standby's volumes are in order";
        Problem::new(WRITE_FAILURE, format!("the primary cannot store new data: {fault}"), advice)
    });
    of_volume.or_else(|| report.server.as_ref()?.write_failure.as_deref().cloned())
}

/// Why a standby whose agent sent `report` receives no WAL in the current term; `None` if it does.
#[must_use]
pub fn missing_wal(state: &ClusterState, report: &Report, stalls: &Stalls) -> Option<&'static str> {
    let server = report.server.as_ref()?;
    match server.state {
        ServerState::Empty => Some("its data directory is empty"),
        ServerState::Down => Some("PostgreSQL is not running"),
        ServerState::Starting => Some("PostgreSQL is starting"),
        ServerState::Primary if report.leading.as_ref().is_some_and(|l| l.term < state.leadership.term) => {
            Some("it has not reported since it was replaced as the primary")
        }
        ServerState::Promoting | ServerState::Primary => Some("PostgreSQL is not in recovery"),
        ServerState::Standby if server.streaming != Some(state.leadership.term) => {
            Some("it is not streaming")
        }
        ServerState::Standby => stalls.of_standby(&report.member.node).map(|_| "its WAL stream has stalled"),
    }
}
