//! Forwards proxy errors to all agents.
//!
//! A proxy that cannot reach the primary's host cannot report that to the primary's agent either. Nothing is
//! sent while all proxies are healthy.

use std::sync::Arc;
use std::time::Duration;

use api::proxies::ProxyStatus;
use assess::{LostProxies, is_proxy_troubled};
use cluster::NodeId;
use failover::forecast::ALIVE_MS;
use peers::{Peers, Principal, Subscribers};
use tokio::time::timeout;

use crate::base::clock;
use crate::base::failing_proxies::PROXIES_MAX;
use crate::base::periodic::ROUND;
use crate::base::snapshot::SharedSnapshot;
use crate::rpc::{PeerCall, call_agent};

const CALL_LIMIT: Duration = Duration::from_secs(2);

/// Periodically tells the other agents which proxies are failing, and sends an empty list once all have
/// recovered.
pub(crate) async fn share(me: NodeId, peers: Peers, shared: Arc<SharedSnapshot>) {
    let mut was_troubled = false;
    let mut lost = LostProxies::default();
    loop {
        shared.periodic.rest(ROUND).await;
        let mut proxies = shared.proxy_statuses_of(|_| true);
        let heard = watched(&me, &proxies, &shared);
        if is_isolated(&shared) {
            // It would miss a shutdown.
            lost = LostProxies::default();
        }
        proxies.retain(is_proxy_troubled);
        proxies.extend(lost.observe(&heard, clock::now()));
        proxies.truncate(PROXIES_MAX);
        if !std::mem::replace(&mut was_troubled, !proxies.is_empty()) && proxies.is_empty() {
            continue;
        }
        shared.inbox.failing_proxies.set(&me, &proxies);
        let state = shared.state();
        for (_, member) in state.members.iter().filter(|(node, m)| **node != me && m.has_membership()) {
            let (peers, address) = (peers.clone(), member.addresses.peers.clone());
            let call = PeerCall::TroubledProxies(proxies.clone());
            // Failures are ignored, because the list is sent again or expires.
            tokio::spawn(
                async move { timeout(CALL_LIMIT, call_agent::<bool>(&peers, &address, &call)).await },
            );
        }
    }
}

/// The proxies whose loss this agent reports: its own and the standalone ones. Includes those that have just left.
fn watched(me: &NodeId, present: &[ProxyStatus], shared: &SharedSnapshot) -> Vec<ProxyStatus> {
    let ended = shared.subscribers.get().map(Subscribers::take_ended).unwrap_or_default();
    let ended = ended.into_iter().filter_map(|subscriber| {
        let (Principal::Proxy(name) | Principal::Node(name)) = subscriber.who;
        ProxyStatus::from_bytes(name.as_str(), &subscriber.presence?.0)
    });
    let state = shared.state();
    let is_watched =
        |proxy: &ProxyStatus| state.members.keys().all(|node| node == me || node.as_str() != proxy.name);
    ended.chain(present.iter().cloned()).filter(is_watched).collect()
}

fn is_isolated(shared: &SharedSnapshot) -> bool {
    let snapshot = shared.aged();
    let heard = snapshot.reports.values().filter(|(_, age)| *age < ALIVE_MS).count();
    heard * 2 <= snapshot.state.members.values().filter(|member| member.votes()).count()
}
