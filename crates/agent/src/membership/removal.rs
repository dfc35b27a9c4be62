//! Detects that this member was removed or replaced, and makes it join again.
//!
//! The other members no longer replicate to a removed member's store, so it would wait forever, even after an
//! operator adds it again. It therefore sets its store aside and joins like a host with an empty disk.
//!
//! Lost contact alone never counts as removal. The removal must appear in the local cluster state or in one
//! that is known to be newer.

use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterState, StoreId};
use failover::forecast::REACHABLE_MS;
use host_config::HostConfig;
use peers::Peers;
use store::Store;

use super::join::{self, JoinRequest, JoinResponse, is_gone};
use super::retired_store::{RetiredStore, retire};
use crate::base::restart::restart_agent;
use crate::base::snapshot::SharedSnapshot;
use crate::base::{build, paths};

pub const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Watches for this member's removal from the cluster. It then moves the state store aside and exits, so that
/// the guard starts a new agent.
pub async fn watch_membership(config: HostConfig, peers: Peers, store: Store, shared: Arc<SharedSnapshot>) {
    let in_etcd = config.etcd().is_some();
    let mut before = false;
    loop {
        shared.periodic.rest(POLL_INTERVAL).await;
        if !in_etcd && has_diverged(&store, &shared).await {
            tracing::error!(
                "TAN0214: this member's state store has diverged from the cluster's; rejoining as a \
                 new member"
            );
            match RetiredStore::retire_for_rejoin(&config, &store.state()) {
                Ok(()) => restart_agent(),
                Err(why) => tracing::error!(%why, "could not move the diverged state store aside"),
            }
        }
        let health = store.health();
        let known = is_gone(&store.watch().borrow(), &config.name, health.id);
        let lonely = health.leader == 0;
        // Removing this member from the Raft group can require its own vote, so stay until it is no longer a
        // voter or has no Raft leader.
        let let_go = lonely || !health.voters.contains(&health.id);
        let ours = store.watch().borrow().store;
        let gone =
            (known && let_go) || (lonely && is_removal_reported(&config, &peers, health.id, ours).await);
        // Require two consecutive checks, because one may coincide with a Raft election.
        if !std::mem::replace(&mut before, gone) || !gone {
            continue;
        }
        if config.agents_to_ask().is_empty() && !in_etcd {
            continue; // There is no address at which to rejoin, so the operator must stop this host.
        }
        tracing::warn!("this member was removed from the cluster; requesting to rejoin");
        // With etcd, even the cluster's first member gets here. It has no configured join addresses, so save
        // the addresses from the cluster state.
        let aside = if in_etcd {
            RetiredStore::retire_for_rejoin(&config, &store.state())
        } else {
            retire(&paths::store_dir(&config)).map_err(|e| e.to_string())
        };
        match aside {
            Ok(()) => restart_agent(),
            Err(why) => tracing::error!(%why, "could not move the removed member's state store aside"),
        }
    }
}

/// Whether this member's store has diverged from the other members' stores: a primary reports a term that is
/// not open in this store, even after a linearizable read.
///
/// Stores diverge if an operator accepted the loss of Raft log entries that only this member had. This
/// function catches the cases that the store does not detect from its log.
async fn has_diverged(store: &Store, shared: &SharedSnapshot) -> bool {
    let snapshot = shared.snapshot();
    let fresh = snapshot.reports.values().filter(|(_, age_ms)| *age_ms < REACHABLE_MS);
    let primaries = fresh.filter_map(|(r, _)| Some((r.leading.as_ref()?, &r.member)));
    // A primary takes its first checkpoint only after its term has opened.
    let newest =
        primaries.filter(|(l, _)| l.writable && l.checkpointed).map(|(l, member)| (l.term, member)).max();
    let Some((term, primary)) = newest else { return false };
    let lacks = |s: &ClusterState| {
        let opened = s.election().is_some_and(|e| e.leader == *primary && e.opened.is_some());
        s.leadership.term < term || (s.leadership.term == term && s.standby().is_none() && !opened)
    };
    lacks(&store.state()) && store.read().await.is_ok_and(|state| lacks(&state))
}

async fn is_removal_reported(config: &HostConfig, peers: &Peers, raft_id: u64, store: StoreId) -> bool {
    let (cluster, addresses) = (config.cluster.clone(), config.addresses());
    let level = build::level();
    let request = JoinRequest { cluster, addresses, nonce: 0, raft_id, level, store, incarnation: 0 };
    for address in &config.agents_to_ask() {
        if let Ok(JoinResponse::Removed) = join::ask(peers, address, &request).await {
            return true;
        }
    }
    false
}
