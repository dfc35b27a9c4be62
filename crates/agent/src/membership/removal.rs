//! Notices that this node was removed from the cluster, and makes it join again.
//!
//! Who was taken out, or was away while its disk was thought lost and another
//! took its seat, has a store that no majority talks to any more. It would wait
//! for ever, also after an operator lets it in again. So it sets that store
//! aside and asks like a node with an empty disk, which is what it is to the
//! others: somebody who promises nothing of old.
//!
//! Never judges by silence alone: either the own state says so, or a member's
//! that is certainly newer.

use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterState, StoreId};
use failover::forecast::REACHABLE_MS;
use host_config::HostConfig;
use peers::Peers;
use store::Store;

use super::join::{self, JoinRequest, JoinResponse, is_gone};
use super::retired_store::{RetiredStore, retire};
use crate::base::snapshot::SharedSnapshot;
use crate::base::{build, paths};

/// Between two looks at the own seat.
pub const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Looks after the own seat; once it is gone, sets the store aside and ends the
/// agent, which the guard starts anew.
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
                Ok(()) => std::process::exit(0),
                Err(why) => tracing::error!(%why, "could not move the diverged state store aside"),
            }
        }
        let health = store.health();
        let known = is_gone(&store.watch().borrow(), &config.name, health.id);
        let lonely = health.leader == 0;
        // The group may need our vote to let us go, so we go when it has, or hears us no more.
        let let_go = lonely || !health.voters.contains(&health.id);
        let ours = store.watch().borrow().store;
        let gone =
            (known && let_go) || (lonely && is_removal_reported(&config, &peers, health.id, ours).await);
        // Two looks in a row, against an election at that moment.
        if !std::mem::replace(&mut before, gone) || !gone {
            continue;
        }
        if config.agents_to_ask().is_empty() && !in_etcd {
            continue; // Nobody to ask for another: the operator who took it out stops it too.
        }
        tracing::warn!("this member was removed from the cluster; requesting to rejoin");
        // Where an etcd tells of it, whoever made the cluster hears of it too, and knows the others from there.
        let aside = if in_etcd {
            RetiredStore::retire_for_rejoin(&config, &store.state())
        } else {
            retire(&paths::store_dir(&config)).map_err(|e| e.to_string())
        };
        match aside {
            Ok(()) => std::process::exit(0),
            Err(why) => tracing::error!(%why, "could not move the removed member's state store aside"),
        }
    }
}

/// Whether another member is the primary of a term whose opening a linearizable read here does
/// not show. That happens when an operator accepted the loss of log entries which only we had,
/// and the store did not notice it from the entries themselves.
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
        s.ctl.term < term || (s.ctl.term == term && s.standby().is_none() && !opened)
    };
    lacks(&store.state()) && store.read().await.is_ok_and(|state| lacks(&state))
}

async fn is_removal_reported(config: &HostConfig, peers: &Peers, had: u64, store: StoreId) -> bool {
    let (cluster, addresses) = (config.cluster.clone(), config.addresses());
    let level = build::level();
    let request = JoinRequest { cluster, addresses, nonce: 0, had, level, store, life: 0 };
    for address in &config.agents_to_ask() {
        if let Ok(JoinResponse::Gone) = join::ask(peers, address, &request).await {
            return true;
        }
    }
    false
}
