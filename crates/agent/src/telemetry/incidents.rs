//! Records outages and lost standbys in the cluster history. `failover::incidents::Incidents` decides what to
//! record.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use assess::proxy_outage;
use cluster::NodeId;
use cluster::command::{Change, Command};
use failover::incidents::{IncidentInput, Incidents};
use failover::outage::OutageClock;
use store::Store;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::base::periodic::ROUND;
use crate::base::snapshot::SharedSnapshot;

/// Checks for incidents in every periodic round.
pub(crate) async fn record(me: NodeId, store: Store, shared: Arc<SharedSnapshot>) {
    let mut incidents = Incidents::default();
    let mut outages = OutageClock::default();
    let mut submitting: Option<JoinHandle<()>> = None;
    loop {
        shared.periodic.rest(ROUND).await;
        let snapshot = shared.aged();
        let proxy = snapshot.troubled_proxies.iter().find_map(proxy_outage);
        let seen = IncidentInput {
            snapshot: snapshot.forecast_input(),
            stalls: &snapshot.stalls,
            proxy_trouble: proxy.as_ref().map(|problem| problem.what.as_str()),
            now: clock::now(),
            wall_ms: clock::unix_ms(),
        };
        let free = submitting.as_ref().is_none_or(JoinHandle::is_finished);
        let before_ms = shared.inbox.writable_ms.load(Ordering::Relaxed);
        let writable_ms = outages.observe(seen.snapshot, seen.stalls, before_ms, seen.wall_ms);
        if writable_ms != before_ms {
            shared.inbox.writable_ms.store(writable_ms, Ordering::Relaxed);
        }
        *shared.inbox.outage.lock() = outages.outage().cloned().map(Box::new);
        let mut due = incidents.next(&me, seen);
        if due.is_none() && !incidents.follows_outage() {
            due = outages.unrecorded(&me, seen.snapshot, seen.wall_ms);
        }
        let Some(incident) = due.filter(|_| free) else { continue };
        let command = Command { at_ms: seen.wall_ms, by: me.clone(), change: Change::Record(incident) };
        let (store, term) = (store.clone(), snapshot.state.leadership.term);
        let submit = async move {
            // A partitioned primary must not record its own outage once it has been replaced.
            if store.read().await?.leadership.term == term {
                store.submit(command).await.map(drop)
            } else {
                Ok(())
            }
        };
        // Use a separate task, so that a store without a quorum does not delay the next check.
        submitting = Some(tokio::spawn(async move {
            if let Ok(Err(why)) = timeout(SUBMIT_LIMIT, submit).await {
                tracing::debug!(%why, "could not record an incident in the history");
            }
        }));
    }
}
