//! Briefly delays a request until this agent's view of the cluster is current.
//!
//! Otherwise, an agent that has just started or has not applied the last change could refuse a valid request.
//! The delay is bounded: an isolated agent then answers from its own view.

use std::time::Duration;

use api::endpoints::AccessRole;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use cluster::NodeId;
use cluster::command::Kind;
use tokio::time::timeout;

use super::ApiState;
use agent::base::snapshot::Snapshot;

/// By this time after its start, an agent has reports from all reachable members.
const STARTUP_PERIOD: Duration = Duration::from_millis(1500);
/// How long a mutating request waits for the newest state, which is unavailable without a quorum.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(500);

/// Middleware that briefly delays a request until the agent's view of the cluster is current. Health checks
/// and metrics bypass it, because they must not wait.
pub(super) async fn wait(State(api): State<ApiState>, request: Request, next: Next) -> Response {
    let young = STARTUP_PERIOD.saturating_sub(api.began.elapsed());
    if !young.is_zero() {
        api.shared.wait_for(young, |p| has_all_reports(p, &api.config.name)).await;
    }
    // Unauthenticated clients must not cause store reads.
    if !request.method().is_safe() && request.extensions().get() >= Some(&AccessRole::Operator) {
        let _ = timeout(CATCH_UP_LIMIT, catch_up(&api)).await;
    }
    next.run(request).await
}

/// Returns when the snapshot includes every change that was committed before this call.
async fn catch_up(api: &ApiState) {
    if let Ok(agreed) = api.store.read().await {
        api.shared.wait_for(CATCH_UP_LIMIT, |p| p.state.revision >= agreed.revision).await;
    }
}

/// Whether every member, including `me`, has reported its server, and none has seen a newer cluster state.
fn has_all_reports(snapshot: &Snapshot, me: &NodeId) -> bool {
    let mut members = snapshot.state.members.iter().filter(|(_, m)| m.has_membership());
    snapshot.reports.contains_key(me)
        && members.all(|(node, member)| {
            snapshot.reports.get(node).is_some_and(|(report, _)| {
                let told = member.kind == Kind::Witness || report.server.is_some();
                // After an agent restart, a primary is reported as unwritable until its synchronous standbys
                // are verified again.
                let proven = report.leading.as_ref().is_none_or(|leading| leading.writable);
                told && proven && report.revision_seen <= snapshot.state.revision
            })
        })
}
