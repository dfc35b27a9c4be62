//! `/v1/operations`: lists and cancels cluster-wide operations of every kind.

use api::operations::{OperationList, OperationStatus};
use cluster::CommandRefusal;
use cluster::command::Change;
use cluster::operation::{Operation, OperationChange, OperationKind, RestoredCopy};

use super::operations::cancel_restart;
use super::switchover::cancel_switchover;
use super::verification::cancel_verification;
use crate::ApiState;
use crate::idempotent::unchanged;
use crate::reply::{
    CommandResult, HttpResult, Request, bad_request, done, require_membership, submit, submit_refusal,
};

pub(crate) async fn list_operations(api: ApiState, _: Request) -> HttpResult<OperationList> {
    require_membership(&api)?;
    let state = api.store.state();
    let running = assess::running_operations(&state, &api.shared.aged().reports);
    let status = |kind: OperationKind| {
        let progress = match kind {
            OperationKind::Verification => agent::verification::calls::progress(&api.dispatcher.context)?,
            _ => state.progress(kind)?,
        };
        Some(OperationStatus {
            kind,
            id: state.operations.get(&kind).map(|operation| operation.id),
            detail: running
                .iter()
                .find(|one| one.kind == kind.to_string())
                .and_then(|one| one.detail.clone()),
            step: progress.step,
            outcome: progress.outcome,
            error: progress.error,
            at_ms: progress.at_ms,
            restored: state.operations.get(&kind).and_then(restored_copy),
        })
    };
    let operations = OperationKind::ALL.into_iter().filter_map(status).collect();
    Ok(OperationList { revision: state.revision, operations })
}

fn restored_copy(operation: &Operation) -> Option<RestoredCopy> {
    let host = operation.paused_copy().and_then(|copy| copy.host.clone());
    Some(RestoredCopy { host, ..operation.restored.clone()? })
}

pub(crate) async fn cancel_operation(api: ApiState, kind: String, request: Request) -> CommandResult {
    use OperationKind::*;
    require_membership(&api)?;
    let kind = OperationKind::ALL.into_iter().find(|known| known.to_string() == kind);
    let kind = kind.ok_or_else(|| {
        bad_request("unknown kind of operation", "'tanist operation list' shows the operations")
    })?;
    let state = api.store.read().await.map_err(submit_refusal)?;
    if state.current_step(kind).is_none() && kind != Verification {
        return Ok(unchanged(&state, format!("no {kind} is running")));
    }
    match kind {
        Switchover => cancel_switchover(api, request).await,
        Verification => cancel_verification(api, request).await,
        Restart => cancel_restart(api, request).await,
        SiteDemotion | SitePromotion | Backup | RestoreTest => {
            Err(submit_refusal(store::SubmitError::Refused(CommandRefusal::CannotCancel(kind))))
        }
        CertificateRenewal | CaRotation | PasswordRotation | MajorUpgrade | RestoreInPlace => {
            let state = submit(&api, Change::Operation(kind, OperationChange::Cancel)).await?;
            Ok(done(&state, format!("canceling the {kind}"), false))
        }
    }
}
