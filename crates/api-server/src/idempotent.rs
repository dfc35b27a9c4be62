//! Answers `changed: false` to an idempotent request for the state that the cluster is already in.
//!
//! A client opts in with a query parameter. Other clients, and the Patroni API, still get status 409.

use std::sync::Arc;

use api::endpoints::IDEMPOTENT;
use api::requests::CommandOutcome;
use axum::http::StatusCode;
use axum::http::request::Parts;
use cluster::ClusterState;
use cluster::goal::Goal;

use super::ApiState;
use super::reply::{CommandResult, HttpResult, done, problem, require_membership};

/// Runs `change`, unless the request is idempotent and `goal` is met.
pub(super) async fn ensure(
    api: &ApiState,
    head: &Parts,
    goal: Goal<'_>,
    change: impl Future<Output = CommandResult>,
) -> CommandResult {
    ensure_with(api, head, goal, change, unchanged).await
}

/// As [`ensure`], with a function that builds the reply for a goal that is met.
pub(super) async fn ensure_with<T>(
    api: &ApiState,
    head: &Parts,
    goal: Goal<'_>,
    change: impl Future<Output = HttpResult<T>>,
    reply: impl FnOnce(&ClusterState, String) -> T,
) -> HttpResult<T> {
    if !head.uri.query().unwrap_or_default().split('&').any(|pair| pair == IDEMPOTENT) {
        return change.await;
    }
    if let Some((state, said)) = confirm(api, goal).await? {
        return Ok(reply(&state, said));
    }
    let refusal = match change.await {
        Err(refusal) if refusal.status() == StatusCode::CONFLICT => refusal,
        result => return result,
    };
    // Check the goal again: the conflict may mean that another member has just applied the same request.
    confirm(api, goal).await?.map(|(state, said)| reply(&state, said)).ok_or(refusal)
}

pub(super) fn unchanged(state: &ClusterState, said: String) -> CommandOutcome {
    CommandOutcome { changed: false, ..done(state, said, false) }
}

/// Returns the cluster state and a message if `goal` is already met. A linearizable read confirms this,
/// because the local state may be stale.
async fn confirm(api: &ApiState, goal: Goal<'_>) -> HttpResult<Option<(Arc<ClusterState>, String)>> {
    if goal.met_by(&api.store.state()).is_none() {
        return Ok(None);
    }
    require_membership(api)?;
    let state = api.store.read().await.map_err(|_| {
        let what = "the state store did not confirm that the cluster is already in the requested state";
        let advice = "Nothing was changed; check 'tanist status', or select another member with --api URL";
        problem(StatusCode::SERVICE_UNAVAILABLE, "TAN0080", what, advice)
    })?;
    Ok(goal.met_by(&state).map(|said| (state, said)))
}
