//! Holds a request back for a moment, until this agent knows enough to answer it truly.
//!
//! Say a script reads from db1 that all is well and then asks db3, whose agent began 20 ms ago or has not
//! heard of the last change yet: db3 would refuse for a reason that is not so.
//!
//! Never refuses: when its time is up, an agent that is cut off answers by what it knows.

use std::time::Duration;

use api::endpoints::AccessRole;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use cluster::NodeId;
use cluster::command::Kind;
use tokio::time::timeout;

use super::ApiState;
use crate::base::snapshot::Snapshot;

/// After so long an agent has heard whoever is there.
const STARTUP_PERIOD: Duration = Duration::from_millis(1500);
/// Longest that a verb waits for the newest state: without a majority there is none to be had.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(500);

/// The layer before what people and scripts ask. Health checks and metrics don't pass it: they must not wait.
pub(super) async fn wait(State(api): State<ApiState>, request: Request, next: Next) -> Response {
    let young = STARTUP_PERIOD.saturating_sub(api.began.elapsed());
    if !young.is_zero() {
        api.shared.wait_for(young, |p| has_all_reports(p, &api.config.name)).await;
    }
    // Strangers cause no reads of the store.
    if !request.method().is_safe() && request.extensions().get() == Some(&AccessRole::Admin) {
        let _ = timeout(CATCH_UP_LIMIT, catch_up(&api)).await;
    }
    next.run(request).await
}

/// Returns when the snapshot shows all that was agreed before now.
async fn catch_up(api: &ApiState) {
    if let Ok(agreed) = api.store.read().await {
        api.shared.wait_for(CATCH_UP_LIMIT, |p| p.state.revision >= agreed.revision).await;
    }
}

/// Whether every member has told of its server, `me` too, and none knows a newer state.
fn has_all_reports(snapshot: &Snapshot, me: &NodeId) -> bool {
    let mut members = snapshot.state.members.iter().filter(|(_, m)| m.has_membership());
    snapshot.reports.contains_key(me)
        && members.all(|(node, member)| {
            snapshot.reports.get(node).is_some_and(|(report, _)| {
                let told = member.kind == Kind::Witness || report.server.is_some();
                // A leader's new agent proves the commit rule again, and calls it unwritable until then.
                let proven = report.leading.as_ref().is_none_or(|leading| leading.writable);
                told && proven && report.revision_seen <= snapshot.state.revision
            })
        })
}
