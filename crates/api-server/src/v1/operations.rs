//! Routine operations, immediate or scheduled: restart, maintenance, reload, pause and resume.

use std::collections::BTreeSet;

use api::operations::{MaintenanceBody, RestartBody, ScheduleBody};
use api::requests::CommandOutcome;
use axum::http::StatusCode;
use cluster::command::{Change, Command};
use cluster::goal::Goal;
use cluster::plan::Task;
use cluster::policy::{compare_limit, leader_goes_first};
use cluster::{ClusterState, CommandRefusal, NodeId};
use failover::forecast::{self, ForecastError, RestartPlan, RestartRequest};

use super::members::unlogged_rows;
use crate::ApiState;
use crate::idempotent::ensure;
use crate::reply::{CommandResult, HttpResult, Request, done, forecast_refusal, parse_node, problem, submit};
use agent::base::clock;
use agent::dispatch::fan_out::{snapshot_with_missing_slots, validate_on_members};

/// Returns `at_ms` only if it is in the future.
fn if_in_future(at_ms: Option<u64>) -> Option<u64> {
    at_ms.filter(|at| *at > clock::unix_ms())
}

fn task_goal(task: &Task, at_ms: Option<u64>, for_ms: Option<u64>) -> Goal<'_> {
    Goal::Task { task, at_ms: if_in_future(at_ms), for_ms }
}

/// Schedules a task and replies. `end` is the result of [`schedule_end`], or empty.
async fn plan(api: &ApiState, at_ms: u64, task: Task, end: &str) -> CommandResult {
    let said = format!("scheduled: {task}");
    let (state, when) = schedule(api, at_ms, task).await?;
    Ok(done(&state, format!("{said} {when}{end}"), false))
}

/// Schedules a task, and describes its ID and time.
async fn schedule(
    api: &ApiState,
    at_ms: u64,
    task: Task,
) -> HttpResult<(std::sync::Arc<ClusterState>, String)> {
    let state = submit(api, Change::Plan { at_ms, task }).await?;
    let id = state.plans.last().map_or(0, |p| p.id);
    let at = i64::try_from(at_ms / 1000).ok().and_then(|s| jiff::Timestamp::from_second(s).ok());
    Ok((state, format!("(ID {id}) at {}", at.unwrap_or(jiff::Timestamp::MAX))))
}

/// Schedules the end of a timed pause or maintenance, and returns the text to append to the response. Call
/// this first, so that a failure cannot leave a pause or maintenance in effect with no scheduled end.
async fn schedule_end(api: &ApiState, from_ms: u64, for_ms: Option<u64>, task: Task) -> HttpResult<String> {
    let Some(for_ms) = for_ms else { return Ok(String::new()) };
    let (_, when) = schedule(api, from_ms.saturating_add(for_ms), task).await?;
    Ok(format!("; scheduled to end {when}"))
}

pub(crate) async fn restart(api: ApiState, request: Request<RestartBody>) -> CommandResult {
    let RestartBody { nodes, leader_first, anyway, at_ms, dry_run } = request.body()?;
    if let Some(at) = if_in_future(at_ms).filter(|_| !dry_run) {
        let task = Task::Restart { nodes, leader_first, anyway };
        let apply = plan(&api, at, task.clone(), "");
        return ensure(&api, &request.head, task_goal(&task, at_ms, None), apply).await;
    }
    api.shared.wait_for_primary_report().await;
    let (falls, keeps_slot, unlogged) = tokio::join!(
        async { leader_first || lowers_a_limit(&api).await },
        has_the_only_slot(&api, &nodes),
        async { if dry_run { unlogged_rows(&api).await } else { None } }
    );
    let leader_first = falls || keeps_slot;
    let (snapshot, order) = (api.shared.aged(), RestartRequest { nodes, leader_first, anyway });
    let turns =
        forecast::restart(snapshot.forecast_input(), &api.config.name, &order).map_err(forecast_refusal)?;
    let said = describe_restart(&snapshot.state, &turns);
    let stops_primary = turns.order.iter().any(|node| snapshot.state.is_led_by(node));
    if stops_primary && !leader_first {
        super::switchover::require_room_for_backlog(&api)?;
    }
    if dry_run {
        let lost = would_be_lost(unlogged.filter(|_| stops_primary));
        return Ok(done(&snapshot.state, format!("this would restart {said}{lost}"), true));
    }
    let state = submit(&api, turns.change).await?;
    Ok(done(&state, format!("restarting {said}"), false))
}

/// Whether a pending change lowers a limit such as `max_connections`, so that the primary must restart first.
/// The servers are queried, because their reports may predate the change.
async fn lowers_a_limit(api: &ApiState) -> bool {
    let snapshot = api.shared.aged();
    // An unreachable member is not restarted, and calling it would make the client time out.
    let mut heard = snapshot.state.as_ref().clone();
    heard.members.retain(|node, _| snapshot.forecast_input().alive(node).is_some());
    let waits = validate_on_members(&api.dispatcher, &heard.into(), &snapshot.state.settings).await.restart;
    leader_goes_first(waits.iter().filter_map(|(name, (from, to))| compare_limit(name, from, to)))
}

/// Whether only the primary is to be restarted, and a switchover to any standby would lose a logical slot. In
/// a full restart, the standbys restart first and create their copies of the slots, if they have replayed far
/// enough.
async fn has_the_only_slot(api: &ApiState, nodes: &BTreeSet<NodeId>) -> bool {
    let state = api.shared.state();
    if nodes.is_empty() || !nodes.iter().all(|node| state.is_led_by(node)) {
        return false;
    }
    let snapshot = snapshot_with_missing_slots(&api.dispatcher, &api.shared).await;
    let others = snapshot.reports.iter().filter(|(node, _)| !nodes.contains(node));
    let lacks = others.filter_map(|(_, (report, _))| Some(report.server.as_ref()?.lacking_slot().is_some()));
    lacks.min() == Some(true)
}

fn would_be_lost(rows: Option<String>) -> String {
    rows.map(|rows| format!("; this would discard {rows}")).unwrap_or_default()
}

fn describe_restart(state: &ClusterState, turns: &RestartPlan) -> String {
    let names = |all: &[NodeId]| all.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ");
    let mut said = names(&turns.order);
    if turns.order.len() > 1 {
        said += ", one at a time";
    }
    if let Some(leader) = state.leadership.leader.as_ref().filter(|l| turns.order.contains(&l.node)) {
        said += &match turns.change {
            Change::Restart { leader_first: true, .. } => format!("; {} remains the primary", leader.node),
            _ => format!("; a switchover precedes the restart of {}, if a standby is eligible", leader.node),
        };
    }
    if !turns.down.is_empty() {
        said += &format!("; PostgreSQL is not running on {}", names(&turns.down));
    }
    said
}

pub(crate) async fn cancel_restart(api: ApiState, request: Request) -> CommandResult {
    let apply = async {
        let state = submit(&api, Change::CancelRestart { why: None }).await?;
        Ok(done(&state, "rolling restart canceled; a server that is already restarting will finish", false))
    };
    ensure(&api, &request.head, Goal::NoRestart, apply).await
}

pub(crate) async fn reload(api: ApiState, request: Request<ScheduleBody>) -> CommandResult {
    let when = request.body()?;
    let apply = async {
        if let Some(at) = if_in_future(when.at_ms) {
            return plan(&api, at, Task::Reload, "").await;
        }
        let state = submit(&api, Change::Reload).await?;
        Ok(done(&state, "reloading the configuration of every server", false))
    };
    ensure(&api, &request.head, task_goal(&Task::Reload, when.at_ms, None), apply).await
}

pub(crate) async fn pause(api: ApiState, request: Request<ScheduleBody>) -> CommandResult {
    let when = request.body()?;
    let goal = task_goal(&Task::Pause, when.at_ms, when.for_ms);
    let apply = async {
        if if_in_future(when.at_ms).is_none() {
            // Validate first, so that a refused pause leaves no scheduled resume behind.
            let pause = Command { at_ms: 0, by: api.config.name.clone(), change: Change::Pause };
            api.shared.snapshot().state.apply(&pause).map_err(|why| forecast_refusal(why.into()))?;
        }
        let end = schedule_end(
            &api,
            if_in_future(when.at_ms).unwrap_or_else(clock::unix_ms),
            when.for_ms,
            Task::Resume,
        )
        .await?;
        if let Some(at) = if_in_future(when.at_ms) {
            return plan(&api, at, Task::Pause, &end).await;
        }
        let state = submit(&api, Change::Pause).await?;
        Ok(done(&state, format!("automatic failover is paused{end}"), false))
    };
    ensure(&api, &request.head, goal, apply).await
}

pub(crate) async fn resume(api: ApiState, request: Request<ScheduleBody>) -> CommandResult {
    let when = request.body()?;
    let apply = async {
        if let Some(at) = if_in_future(when.at_ms) {
            return plan(&api, at, Task::Resume, "").await;
        }
        let state = submit(&api, Change::Resume).await?;
        Ok(done(&state, "automatic failover is enabled", false))
    };
    ensure(&api, &request.head, task_goal(&Task::Resume, when.at_ms, None), apply).await
}

pub(crate) async fn maintenance(
    api: ApiState,
    node: String,
    request: Request<MaintenanceBody>,
) -> CommandResult {
    let (node, asked) = (parse_node(&node)?, request.body()?);
    let task = Task::Maintain { node: node.clone(), on: asked.on };
    let goal = task_goal(&task, asked.at_ms, asked.for_ms);
    let outcome = ensure(&api, &request.head, goal, set_maintenance(&api, &node, &asked)).await?;
    Ok(CommandOutcome { dry_run: asked.dry_run, ..outcome })
}

async fn set_maintenance(api: &ApiState, node: &NodeId, asked: &MaintenanceBody) -> CommandResult {
    let task = |on| Task::Maintain { node: node.clone(), on };
    if let Some(at) = if_in_future(asked.at_ms).filter(|_| !asked.dry_run) {
        let end = schedule_end(api, at, asked.for_ms.filter(|_| asked.on), task(false)).await?;
        return plan(api, at, task(asked.on), &end).await;
    }
    let leads = needs_switchover(api, node, asked.on).await.map_err(forecast_refusal)?;
    if asked.dry_run {
        let first = if leads { "after a switchover, " } else { "" };
        let word = if asked.on {
            "begin: it would not be a synchronous standby or a failover candidate"
        } else {
            "end"
        };
        let lost = would_be_lost(if leads { unlogged_rows(api).await } else { None });
        let said = format!("{first}maintenance of {node} would {word}{lost}");
        return Ok(done(&api.shared.snapshot().state, said, true));
    }
    let end = schedule_end(api, clock::unix_ms(), asked.for_ms.filter(|_| asked.on), task(false)).await?;
    if leads {
        let state = submit(api, Change::Plan { at_ms: clock::unix_ms(), task: task(true) }).await?;
        let said = format!("switching over from {node}; its maintenance begins afterwards{end}");
        return Ok(done(&state, said, false));
    }
    let state = submit(api, Change::Maintain { node: node.clone(), on: asked.on }).await?;
    let word = if asked.on { "has begun" } else { "has ended" };
    Ok(done(&state, format!("maintenance of {node} {word}{end}"), false))
}

/// Validates the change, and returns whether a switchover must precede it.
async fn needs_switchover(api: &ApiState, node: &NodeId, on: bool) -> Result<bool, ForecastError> {
    if on {
        api.shared.wait_for_primary_report().await;
    }
    let snapshot = api.shared.aged();
    let me = &api.config.name;
    if on && forecast::maintenance(snapshot.forecast_input(), node)? {
        let snapshot = snapshot_with_missing_slots(&api.dispatcher, &api.shared).await;
        forecast::switchover(snapshot.forecast_input(), me, None, None)?;
        return Ok(true);
    }
    let change = Change::Maintain { node: node.clone(), on };
    snapshot.state.apply(&Command { at_ms: 0, by: me.clone(), change })?;
    Ok(false)
}

pub(crate) async fn cancel_plan(api: ApiState, id: String, request: Request) -> CommandResult {
    let known: u64 = id.parse().map_err(|_| {
        let (code, what) = (CommandRefusal::NoSuchPlan(0).code(), format!("invalid operation ID '{id}'"));
        problem(StatusCode::BAD_REQUEST, code, &what, "'tanist schedule' lists the scheduled operations")
    })?;
    let apply = async {
        let state = submit(&api, Change::UnscheduleTask { id: known, outcome: None }).await?;
        Ok(done(&state, format!("scheduled operation {known} canceled"), false))
    };
    ensure(&api, &request.head, Goal::Canceled(known), apply).await
}
