//! `/v1/restore`: checks and starts a restore in place.

use std::time::Duration;

use api::backups::{RestoreBody, RestoreSummary, ResumeRestoreBody};
use cluster::command::Change;
use cluster::epoch::{CutoverChange, CutoverUpdate, Purpose, RestorePlan};
use cluster::operation::OperationKind;

use super::backups::require_repository;
use crate::ApiState;
use crate::idempotent::unchanged;
use crate::reply::{
    CommandResult, HttpResult, Request, bad_request, coded_refusal, conflict, done, require_membership,
    submit, submit_refusal,
};
use agent::backups::calls;
use agent::cutovers::plan;

/// The primary archives its last WAL, and the participants exchange their directories.
const EXPECTED_PAUSE: Duration = Duration::from_secs(10);
const USAGE: &str = r#"Send {"to": TARGET} or {"undo": true}"#;

pub(crate) async fn restore_in_place(
    api: ApiState,
    request: Request<RestoreBody>,
) -> HttpResult<RestoreSummary> {
    require_membership(&api)?;
    let (body, dispatcher) = (request.required_body(USAGE)?, &api.dispatcher);
    if body.undo == body.to.is_some() || body.undo && body.timeline.is_some() {
        return Err(bad_request("the request needs either a target or 'undo'", USAGE));
    }
    require_repository(&api.store.state())?;
    let (term, mut cutover) = plan::plan(
        &dispatcher.context,
        Purpose::Restore(RestorePlan { pause: body.pause, ..RestorePlan::default() }),
        EXPECTED_PAUSE,
    )
    .map_err(coded_refusal)?;
    let proposal =
        calls::plan_restore(&dispatcher.backups, &cutover, body.clone()).await.map_err(coded_refusal)?;
    let mut summary = RestoreSummary {
        target: proposal.plan.describe(),
        backup: proposal.plan.backup.clone(),
        timeline: proposal.plan.history.timeline.0,
        database_bytes: proposal.bytes,
        members: cutover.participants().map(|member| member.node.clone()).collect(),
        notices: proposal.notices,
        operation: None,
    };
    if !body.dry_run {
        cutover.purpose = Purpose::Restore(proposal.plan);
        summary.operation =
            Some(plan::start(&dispatcher.context, term, cutover).await.map_err(coded_refusal)?);
    }
    Ok(summary)
}

pub(crate) async fn resume_restore(api: ApiState, request: Request<ResumeRestoreBody>) -> CommandResult {
    require_membership(&api)?;
    let state = api.store.read().await.map_err(submit_refusal)?;
    let id = request.required_body(r#"Send {"operation": ID}"#)?.operation;
    match state.running_operation(OperationKind::RestoreInPlace) {
        Some(running) if running.id == id && !running.needs_confirmation => {
            return Ok(unchanged(&state, "the restore is not paused".to_string()));
        }
        Some(running) if running.id == id && running.paused_copy().is_some() => {}
        _ => return Err(conflict("TAN1155", "that restore is not paused", "See 'tanist operation list'")),
    }
    let change = CutoverChange::Update { id, update: CutoverUpdate::Confirmed };
    let state = submit(&api, Change::Cutover(change)).await?;
    Ok(done(&state, "the restore continues", false))
}
