//! Fetches the primary's logical slots. A standby of PostgreSQL 11 to 16 keeps copies of them, and a newer
//! one reports which slots it lacks.
//!
//! Nothing is fetched unless logical decoding is enabled.

use std::sync::Arc;
use std::time::Duration;

use cluster::NodeId;
use cluster::state::Phase;
use peers::Peers;
use postgres::LocalServer;
use tokio::time::timeout;

use crate::base::snapshot::{SharedSnapshot, Snapshot};
use crate::rpc::{PeerCall, call_agent};

/// The interval between fetches. After a failover, a subscriber may receive about one interval's changes
/// twice.
pub(crate) const SLOT_FETCH_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn synchronize(
    local: Arc<LocalServer>,
    peers: Peers,
    shared: Arc<SharedSnapshot>,
    me: NodeId,
) {
    let mut logged = None;
    loop {
        shared.periodic.rest(SLOT_FETCH_INTERVAL).await;
        let error = follow(&local, &peers, &shared.snapshot(), &me).await.err();
        if let Some(why) = error.as_ref().filter(|_| error != logged) {
            tracing::warn!(%why, "could not synchronize logical replication slots");
        }
        logged = error;
    }
}

/// Fetches the primary's slots again before a restart, in case the restart is meant to load a slot that was
/// just created.
pub(crate) async fn before_restart(local: &LocalServer, peers: &Peers, snapshot: &Snapshot, me: &NodeId) {
    // On failure, the previously fetched slots are used.
    let _ = timeout(SLOT_FETCH_INTERVAL, follow(local, peers, snapshot, me)).await;
}

async fn follow(local: &LocalServer, peers: &Peers, snapshot: &Snapshot, me: &NodeId) -> Result<(), String> {
    let state = &snapshot.state;
    let streams = snapshot.reports.get(me).and_then(|(report, _)| report.server.as_ref()?.streaming);
    let follows = state.leadership.phase == Phase::Open && streams == Some(state.leadership.term);
    let features = local.site().programs.differences;
    let has_slots = || {
        features.decodes_on_demand
            || local.pg.is_logical().unwrap_or(true)
            || local.site().dir.shared_slots().next().is_some()
    };
    let Some(leader) =
        state.leadership.leader.as_ref().and_then(|l| state.member(l)).filter(|_| follows && has_slots())
    else {
        local.slot_copies.forget_uncopied_slots();
        if state.is_led_by(me) || !has_slots() {
            local.failover_slots.forget_unsynced_slots();
        }
        return Ok(());
    };
    if features.decodes_on_demand
        && !local.failover_slots.is_decoding_enabled().await.map_err(|e| e.to_string())?
    {
        local.failover_slots.forget_unsynced_slots();
        return local.failover_slots.sync_on_demand(false).await.map_err(|e| e.to_string());
    }
    if features.failover_slots {
        let originals: Vec<String> =
            call_agent(peers, &leader.addresses.peers, &PeerCall::FailoverSlots).await?;
        return local.failover_slots.keep_failover_slots(&originals).await.map_err(|e| e.to_string());
    }
    let originals = if local.pg.config().may_copy_slots() {
        call_agent(peers, &leader.addresses.peers, &PeerCall::LogicalSlots).await?
    } else {
        Vec::new()
    };
    local.slot_copies.keep_slot_copies(&originals).await.map_err(|e| e.to_string())
}
