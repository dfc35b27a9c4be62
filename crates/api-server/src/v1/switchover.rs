//! Switchover and manual failover.

use api::proxies::ProxyStatus;
use api::requests::{CommandOutcome, FailoverBody, SwitchoverBody};
use cluster::backup::NO_ROOM_FOR_BACKLOG;
use cluster::command::{Change, Command};
use cluster::goal::Goal;
use cluster::policy::check_grace;
use cluster::rds::Observers;
use cluster::{NodeId, Term};
use failover::forecast::{self, FailoverRequest};

use super::members::unlogged_rows;
use crate::ApiState;
use crate::idempotent::ensure;
use crate::reply::{
    CommandResult, HttpResult, Request, SEE_STATUS, bad_request, conflict, done, forecast_refusal,
    require_membership, submit,
};
use agent::backups::backlog::lacks_room_for_backlog;
use agent::base::clock;
use agent::dispatch::fan_out;

pub(crate) async fn switchover(api: ApiState, request: Request<SwitchoverBody>) -> CommandResult {
    require_membership(&api)?;
    let asked = request.body()?;
    asked.grace_ms.map(check_grace).transpose().map_err(|why| bad_request(why, "Nothing was changed"))?;
    let status = api.shared.status(&api.shared.aged());
    let is_writable = status.has_open_primary();
    let goal = Goal::Switchover { to: asked.to.as_ref(), at_ms: asked.at_ms, is_writable };
    let apply = async {
        let Forecast { target, is_binding } = forecast_switchover(&api, &asked).await?;
        let whom = target.as_ref().map_or("the best available standby", NodeId::as_str);
        if asked.dry_run {
            let except = unlogged_rows(&api).await.map(|rows| format!(", except {rows}")).unwrap_or_default();
            let mut said = format!("A switchover to {whom} would lose no acknowledged commits{except}");
            let proxies = api.shared.proxy_statuses_of(|_| true);
            let moved: Vec<String> = proxies.iter().filter_map(ProxyStatus::moved_by_switchover).collect();
            if !moved.is_empty() {
                said += &format!(". These clients would move to the new primary: {}", moved.join(", "));
            }
            let interrupted: Vec<String> =
                proxies.iter().filter_map(ProxyStatus::interrupted_by_switchover).collect();
            if !interrupted.is_empty() {
                said += &format!(
                    ". These clients would get an error unless they finish first: {}",
                    interrupted.join(", ")
                );
            }
            return Ok(with_warning(&api, target.as_ref(), done(&api.shared.snapshot().state, said, true)));
        }
        let to = if is_binding { target.clone() } else { asked.to.clone() };
        let state = submit(&api, change(&SwitchoverBody { to, ..asked.clone() })).await?;
        let when = if asked.at_ms.is_some() { "scheduled" } else { "in progress" };
        Ok(with_warning(
            &api,
            target.as_ref(),
            done(&state, format!("switchover to {whom} is {when}"), false),
        ))
    };
    Ok(CommandOutcome { dry_run: asked.dry_run, ..ensure(&api, &request.head, goal, apply).await? })
}

/// Adds the risk of promoting `target`, if there is one.
fn with_warning(api: &ApiState, target: Option<&NodeId>, outcome: CommandOutcome) -> CommandOutcome {
    let snapshot = api.shared.snapshot();
    outcome.with_warning(target.and_then(|node| forecast::promotion_warning(snapshot.forecast_input(), node)))
}

fn change(asked: &SwitchoverBody) -> Change {
    Change::Switchover { to: asked.to.clone(), at_ms: asked.at_ms, grace_ms: asked.grace_ms }
}

struct Forecast {
    target: Option<NodeId>,
    /// A standby lacks a logical slot. The primary might choose it, because the reports show that only later.
    is_binding: bool,
}

/// Returns the expected new primary, or refuses a switchover that would only be canceled later. The primary
/// checks the standbys' lag for a scheduled switchover when it is due, and only then chooses one if none is named.
async fn forecast_switchover(api: &ApiState, asked: &SwitchoverBody) -> HttpResult<Forecast> {
    let snapshot = api.shared.snapshot();
    let me = &api.config.name;
    if let Some(node) = &asked.to {
        forecast::require_able_to_serve(snapshot.forecast_input(), node).map_err(forecast_refusal)?;
    }
    let mut is_binding = false;
    let judged = if asked.at_ms.is_some_and(|at| at > clock::unix_ms()) {
        let change = change(asked);
        let judged = snapshot.state.apply(&Command { at_ms: clock::unix_ms(), by: me.clone(), change });
        judged.map(|_| asked.to.clone())
    } else {
        require_room_for_backlog(api)?;
        api.shared.wait_for_primary_report().await;
        let snapshot = fan_out::snapshot_with_missing_slots(&api.dispatcher, &api.shared).await;
        is_binding = snapshot
            .reports
            .values()
            .any(|(r, _)| r.server.as_ref().is_some_and(|s| s.lacking_slot().is_some()));
        match asked.to.as_ref().filter(|_| asked.dry_run && asked.assume_vote) {
            Some(to) => forecast::switchover_with_vote(snapshot.forecast_input(), me, to).map(Some),
            None => forecast::switchover(snapshot.forecast_input(), me, asked.to.as_ref(), asked.grace_ms)
                .map(Some),
        }
    };
    let target = judged.map_err(|e| conflict(e.code(), &e.to_string(), SEE_STATUS))?;
    Ok(Forecast { target, is_binding })
}

/// Refuses a planned change of primary that could lose unarchived WAL.
pub(super) fn require_room_for_backlog(api: &ApiState) -> HttpResult<()> {
    let snapshot = api.shared.snapshot();
    let primary =
        snapshot.state.leadership.leader.as_ref().and_then(|leader| snapshot.reports.get(&leader.node));
    if primary.is_some_and(|(report, _)| lacks_room_for_backlog(report)) {
        let advice =
            "Repair the backup repository, free up space in data_dir, or set backup.max_pending_wal_mb";
        return Err(conflict(
            NO_ROOM_FOR_BACKLOG,
            "the primary has no room to keep its unarchived WAL",
            advice,
        ));
    }
    Ok(())
}

pub(crate) async fn cancel_switchover(api: ApiState, request: Request) -> CommandResult {
    let apply = async {
        let state = submit(
            &api,
            Change::CancelSwitchover { why: cluster::state::Switchover::CANCELED_BY_OPERATOR.to_string() },
        )
        .await?;
        Ok(done(&state, "switchover canceled", false))
    };
    ensure(&api, &request.head, Goal::NoSwitchover, apply).await
}

/// Starts a manual failover. If the request names the term to end, a retry cannot cause a second failover.
pub(crate) async fn failover(api: ApiState, request: Request<FailoverBody>) -> CommandResult {
    require_membership(&api)?;
    let asked = request.body()?;
    let snapshot = api.shared.snapshot();
    if let Some(observers) = Observers::of(&snapshot.state, &snapshot.reports) {
        return super::rds::fail_over(&api, &observers, asked).await;
    }
    if let Some(node) = &asked.to {
        forecast::require_able_to_serve(snapshot.forecast_input(), node).map_err(forecast_refusal)?;
    }
    let asked_for = FailoverRequest {
        by: api.config.name.clone(),
        term: asked.term.map_or(snapshot.state.leadership.term, Term).next(),
        to: asked.to,
        accept_loss: asked.accept_loss.into_iter().collect(),
    };
    let forecast = forecast::failover(snapshot.forecast_input(), &asked_for).map_err(forecast_refusal)?;
    let target = forecast.leader.clone();
    let primary =
        snapshot.state.leadership.leader.as_ref().and_then(|leader| snapshot.reports.get(&leader.node));
    let forecast = match primary.is_some_and(|(report, _)| report.has_weak_commits()) {
        true => {
            format!("{forecast}; however, commits with synchronous_commit below 'on' may be lost (TAN0760)")
        }
        false => forecast.to_string(),
    };
    if asked.dry_run {
        return Ok(with_warning(
            &api,
            Some(&target),
            done(&snapshot.state, format!("Dry run: {forecast}"), true),
        ));
    }
    let state = submit(&api, asked_for.change()).await?;
    Ok(with_warning(
        &api,
        Some(&target),
        done(&state, format!("failover started; expected result: {forecast}"), false),
    ))
}
