//! Starts unattended work on the primary: scheduled tasks, by its wall clock, and restarts that standbys need.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use cluster::command::Change;
use cluster::operation::SLOT_RESTART_LEVEL;
use cluster::plan::{ScheduledTask, Task};
use cluster::policy::LIMITS;
use cluster::report::{Report, ServerReport, UNCOPIED_SLOT};
use cluster::{CommandRefusal, NodeId};

use crate::election::switchover;
use crate::operations::forecast::{self, ForecastError, RestartRequest};
use crate::operations::restart::missing;
use crate::state::{ClusterSnapshot, View};

/// How long scheduled maintenance waits for a switchover, or for other standbys to return.
const TAKE_OVER_MS_MAX: u64 = 60_000;

/// The command for the next scheduled task that is due.
#[must_use]
pub fn due(view: &View<'_>) -> Option<Change> {
    view.state.plans.iter().filter(|p| p.at_ms <= view.wall_ms).find_map(|p| step(view, p))
}

/// Restarts a standby that needs it in order to match the primary:
///
/// - It has lost its logical slots in a rewind or a clone. A few failovers would otherwise lose them on all members.
/// - It runs with a higher limit, such as `max_connections`, than the primary and the settings have. Its promotion
///   would stop replay on the other standbys.
///
/// A restart that would also apply other settings or binaries is left to the operator.
#[must_use]
pub fn restart_standby(view: &View<'_>) -> Option<Change> {
    let state = view.state;
    let is_busy = state.next_restart().is_some()
        || state.cutover_operation().is_some()
        || switchover::due(view).is_some();
    if is_busy || state.leadership.paused || state.level < SLOT_RESTART_LEVEL {
        return None;
    }
    let primary = view.server()?;
    view.data_voters().find_map(|(id, member)| {
        let report = view.fresh(&id, view.timing().suspicion_ms)?;
        let server = report.server.as_ref()?;
        let is_needed = (server.restart_restores_slots && member.leads())
            || (server.restart_lowers_limits && !member.maintenance);
        if !is_needed || server.streaming != Some(view.term()) {
            return None;
        }
        let blocks_commits = missing(state, view.me.leading.as_ref(), view.timing().shrink_ms, &id).is_some();
        if blocks_commits
            || restart_changes_more(server, primary)
            || server.is_paused_by_operator()
            || report.lacks_preload_library()
        {
            return None;
        }
        Some(Change::RestartForSlots { node: id.node, pid: server.postmaster_pid })
    })
}

/// Whether a restart of `standby` would apply a change whose time the operator has yet to choose.
fn restart_changes_more(standby: &ServerReport, primary: &ServerReport) -> bool {
    let is_harmless = |reason: &String| {
        if LIMITS.contains(&reason.as_str()) {
            return standby.restart_lowers_limits && !primary.pending_restart.contains(reason);
        }
        // Tanist raises `max_replication_slots` when members are added, and members need not agree on it.
        reason.starts_with(UNCOPIED_SLOT) || reason == "max_replication_slots"
    };
    standby.installed != standby.version || !standby.pending_restart.iter().all(is_harmless)
}

fn step(view: &View<'_>, plan: &ScheduledTask) -> Option<Change> {
    let change = match &plan.task {
        // Wait for the rolling restart or the cutover that is in progress.
        Task::Restart { .. }
            if !view.state.restarts().is_empty() || view.state.cutover_operation().is_some() =>
        {
            return None;
        }
        Task::Restart { nodes, leader_first, anyway } => {
            let leader_first = *leader_first || view.server().is_some_and(|s| s.limit_falls);
            let order = RestartRequest { nodes: nodes.clone(), leader_first, anyway: *anyway };
            restart(view, &order)
        }
        Task::Reload => Ok(Change::Reload),
        Task::Pause => Ok(Change::Pause),
        Task::Resume => Ok(Change::Resume),
        Task::Maintain { node, on: true } if *node == view.me.node => {
            switch_over_for_maintenance(view, plan)?
        }
        Task::Maintain { node, on } => {
            let begins = Change::Maintain { node: node.clone(), on: *on };
            let reports = reports_with_age(view);
            let snapshot = ClusterSnapshot { state: view.state, reports: &reports };
            match forecast::maintenance(snapshot, node) {
                // If an operator has already begun the maintenance, run the task anyway to keep its scheduled
                // end.
                Ok(_) | Err(ForecastError::Refused(CommandRefusal::NothingToDo(_))) => Ok(begins),
                Err(_) if !on => Ok(begins),
                // The other synchronous standbys may be about to return.
                Err(ForecastError::Awaited { .. })
                    if view.wall_ms.saturating_sub(plan.at_ms) < TAKE_OVER_MS_MAX =>
                {
                    return None;
                }
                Err(why) => Err(why),
            }
        }
    };
    Some(match change {
        Ok(change @ Change::Switchover { .. }) => change,
        Ok(change) => Change::RunScheduledTask { id: plan.id, change: Box::new(change) },
        Err(why) => Change::UnscheduleTask { id: plan.id, outcome: Some(why.to_string()) },
    })
}

/// Requests a switchover before maintenance of the primary. The task stays scheduled for the new primary.
fn switch_over_for_maintenance(
    view: &View<'_>,
    plan: &ScheduledTask,
) -> Option<Result<Change, ForecastError>> {
    let reports = reports_with_age(view);
    let snapshot = ClusterSnapshot { state: view.state, reports: &reports };
    if let Err(why) = forecast::maintenance(snapshot, &view.me.node) {
        return Some(Err(why));
    }
    if view.wall_ms.saturating_sub(plan.at_ms) > TAKE_OVER_MS_MAX {
        let slot = switchover::lost_slot(view, None).map(|why| CommandRefusal::NoCandidate(why.into()));
        return Some(Err(slot.unwrap_or_else(|| CommandRefusal::LeaderStays(view.me.node.clone())).into()));
    }
    let free = view.state.leadership.target.is_none() && switchover::has_ready(view);
    free.then_some(Ok(Change::Switchover { to: None, at_ms: None, grace_ms: None }))
}

/// The latest report of every member, including this one, with its age in milliseconds.
fn reports_with_age(view: &View<'_>) -> BTreeMap<NodeId, (Report, u64)> {
    let age = |n: &NodeId| view.silent_ms(n).unwrap_or(u64::MAX);
    let peers = view.peers.iter().map(|(n, h)| (n.clone(), (h.report.clone(), age(n))));
    let own = view.my_id().map(|me| Report {
        server: view.me.server.clone(),
        leading: view.me.leading.clone(),
        ..Report::first(me)
    });
    peers.chain(own.map(|r| (view.me.node.clone(), (r, 0)))).collect()
}

fn restart(view: &View<'_>, order: &RestartRequest) -> Result<Change, ForecastError> {
    let reports = reports_with_age(view);
    let snapshot = ClusterSnapshot { state: view.state, reports: &reports };
    forecast::restart(snapshot, &view.me.node, order).map(|plan| plan.change)
}
