//! Sends and answers the calls between agents about a major upgrade or a restore in place.

use std::sync::Arc;
use std::time::Duration;

use cluster::{CodedError, CommandRefusal, NodeId};
use futures_util::future::join_all;
use itertools::Itertools;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::plan;
use super::service::CutoverService;
use crate::rpc::{
    CallResult, CutoverCall, PeerCall, SLOW_CALL_LIMIT, UpgradeCall, call_other_member, to_answer,
};

/// How long a call waits for the removal of old files, which grows with the database.
const REMOVAL_WAIT: Duration = Duration::from_secs(50);
const STILL_REMOVING: &str = "the old files are still being removed";

/// Answers outside the heartbeat thread, and completes the work even if the caller disconnects.
pub(crate) async fn answer(service: Arc<CutoverService>, call: CutoverCall) -> CallResult {
    let runtime = service.context.runtime.clone();
    let removes = matches!(call, CutoverCall::RemoveOld { .. });
    let answering = async move {
        let tidies = removes || matches!(call, CutoverCall::Upgrade(UpgradeCall::UpdateExtension { .. }));
        let answer = match call {
            // Release 0.2.0 asks for this. Later ones read it from the reports.
            CutoverCall::Progress => to_answer(service.context.shared.inbox.jobs.cutover.lock().clone()),
            CutoverCall::RemoveOld { up_to } => {
                let was_removing = service.removal.try_lock().is_err();
                let _alone = service.removal.lock().await;
                let had_files = service.discard(move |old| old.id() <= up_to && old.is_installed()).await?;
                to_answer(had_files || was_removing)
            }
            CutoverCall::UndoCheck(id) => to_answer(service.undo_check(id)),
            CutoverCall::Upgrade(call) => service.upgrades.answer(call).await,
        };
        if tidies {
            service.tidied.notify_one();
        }
        answer
    };
    let task = runtime.spawn(answering);
    let ended =
        if removes { timeout(REMOVAL_WAIT, task).await.map_err(|_| STILL_REMOVING)? } else { task.await };
    ended.map_err(|why| why.to_string())?
}

/// Calls a member, which may be this one.
pub async fn ask<T: DeserializeOwned>(
    service: &Arc<CutoverService>,
    node: &NodeId,
    call: CutoverCall,
    limit: Duration,
) -> Result<T, String> {
    if *node != service.context.config.name {
        return call_other_member(&service.context, node, &PeerCall::Cutover(call), limit).await;
    }
    let late = |_| format!("the request timed out after {limit:?}, and may still be running");
    let value = timeout(limit, answer(service.clone(), call)).await.map_err(late)??;
    serde_json::from_value(value).map_err(|why| why.to_string())
}

/// Removes the data directories of earlier epochs. Returns the members that had one.
pub async fn remove_old_files(service: &Arc<CutoverService>) -> Result<Vec<String>, CodedError> {
    let failed = |why: String| {
        let remedy = "Repeat the command when 'tanist status' shows all members running";
        CodedError::new("TAN1133", format!("could not remove all old files: {why}. {remedy}"))
    };
    let state = &*service.context.store.read().await.map_err(|why| failed(why.to_string()))?;
    if let Some(operation) = state.cutover_operation() {
        return Err(plan::refused(&CommandRefusal::OperationRunning(operation.kind)));
    }
    let Some(epoch) = state.epochs.last() else { return Ok(Vec::new()) };
    let members = state.members.iter().filter(|(_, member)| member.is_data_member());
    let nodes: Vec<NodeId> = members.map(|(node, _)| node.clone()).collect();
    let asked = nodes.into_iter().map(|node| async move {
        match ask::<bool>(service, &node, CutoverCall::RemoveOld { up_to: epoch.id }, SLOW_CALL_LIMIT).await {
            Ok(had_files) => Ok(had_files.then(|| node.to_string())),
            Err(why) => Err(format!("{node}: {why}")),
        }
    });
    let (removed, failures): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().partition_result();
    if failures.is_empty() {
        Ok(removed.into_iter().flatten().collect())
    } else if failures.iter().all(|why| why.ends_with(STILL_REMOVING)) {
        Err(CodedError::new("TAN1137", format!("{}. Repeat the request", failures.join("; "))))
    } else {
        Err(failed(failures.join("; ")))
    }
}
