//! Lets the readers of the local standby finish before planned work stops it.
//!
//! The agent watches the server's own transactions, so this works with every router.

use std::time::Duration;

use cluster::report::ServerState;
use cluster::standby_cluster::FollowAction;
use cluster::state::Phase;
use cluster::{Action, ClusterState, NodeId};
use failover::replay::ROUTING_DELAY;
use postgres::{Draining, LocalServer};
use tokio::time::{Instant, sleep};

use crate::base::snapshot::SharedSnapshot;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether the action stops a server although nothing has failed that writes depend on.
pub(super) fn is_planned_stop(action: &Action, state: &ClusterState, me: &NodeId) -> bool {
    let member = state.members.get(me);
    match action {
        Action::Restart { .. } | Action::Stop => {
            state.leadership.phase == Phase::Open || state.standby().is_some()
        }
        Action::Clone { .. } => member.is_some_and(|member| member.reinit),
        Action::Track { method, .. } => *method != FollowAction::Stream,
        Action::Fence { .. } => {
            member.is_none_or(|member| member.state == cluster::command::MemberState::Removed)
        }
        _ => false,
    }
}

/// Sends new readers elsewhere, and waits up to the grace period for the running transactions. `report` must start a
/// probe. Readers return when the result is dropped.
pub(super) async fn drain(
    local: &LocalServer,
    shared: &SharedSnapshot,
    me: &NodeId,
    report: impl Future<Output = ()>,
) -> Option<Draining> {
    let snapshot = shared.snapshot();
    let (own, _) = snapshot.reports.get(me)?;
    if own.server.as_ref()?.state != ServerState::Standby {
        return None;
    }
    let draining = local.prober.drain();
    report.await;
    let routed_at = Instant::now() + ROUTING_DELAY;
    let end = routed_at + Duration::from_millis(snapshot.state.settings.switchover_grace_ms);
    loop {
        let (sessions, transactions) = local.prober.count_sessions().await;
        if sessions == 0 || transactions == 0 && Instant::now() >= routed_at {
            return Some(draining);
        }
        if Instant::now() >= end {
            tracing::warn!(transactions, "some readers did not finish within the grace period");
            return Some(draining);
        }
        sleep(POLL_INTERVAL).await;
    }
}
