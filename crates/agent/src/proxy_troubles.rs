//! Makes a proxy's trouble known to every agent.
//!
//! A proxy that cannot reach the primary's host cannot reach that host's agent either. So each agent
//! passes on what its proxies report. Nothing is sent while all proxies are well.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use api::proxies::ProxyStatus;
use api::status::proxy_problem;
use cluster::NodeId;
use peers::Peers;
use tokio::time::timeout;

use crate::calls::{Call, ask};
use crate::chores::ROUND;
use crate::shared::Shared;

/// What an agent passed on is dropped after this long. It repeats it in every round.
const AGE_MAX: Duration = Duration::from_secs(4);
/// How long passing it on to one agent may take.
const CALL_LIMIT: Duration = Duration::from_secs(2);
/// Most proxies that are listed.
const PROXIES_MAX: usize = 32;

/// The proxies in trouble, by the agent that heard them.
#[derive(Debug, Default)]
pub(crate) struct ProxyTroubles(Mutex<BTreeMap<NodeId, (Vec<ProxyStatus>, Instant)>>);

impl ProxyTroubles {
    /// Replaces what the agent `from` has heard.
    pub fn set(&self, from: &NodeId, proxies: &[ProxyStatus]) {
        let proxies = proxies.iter().take(PROXIES_MAX).cloned().collect();
        self.lock().insert(from.clone(), (proxies, Instant::now()));
    }

    /// Each proxy once, by name.
    pub fn all(&self) -> Vec<ProxyStatus> {
        let mut heard = self.lock();
        heard.retain(|_, (proxies, at)| !proxies.is_empty() && at.elapsed() < AGE_MAX);
        let all = heard.values().flat_map(|(proxies, _)| proxies);
        let unique: BTreeMap<_, _> = all.map(|p| ((&p.name, &p.listens), p)).collect();
        unique.into_values().take(PROXIES_MAX).cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (Vec<ProxyStatus>, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tells the other agents about troubled proxies in every round, and once more when the trouble is over.
pub(crate) async fn share(me: NodeId, peers: Peers, shared: Arc<Shared>) {
    let mut was_troubled = false;
    loop {
        shared.chores.rest(ROUND).await;
        let mut proxies = shared.presences_of(|_| true);
        proxies.retain(|proxy| proxy_problem(proxy).is_some());
        proxies.truncate(PROXIES_MAX);
        if !std::mem::replace(&mut was_troubled, !proxies.is_empty()) && proxies.is_empty() {
            continue;
        }
        shared.proxy_troubles.set(&me, &proxies);
        let state = shared.picture().state.clone();
        for (_, member) in state.members.iter().filter(|(node, m)| **node != me && m.has_seat()) {
            let (peers, address) = (peers.clone(), member.addresses.peers.clone());
            let call = Call::TroubledProxies(proxies.clone());
            // An agent that misses this gets the next round's.
            tokio::spawn(async move { timeout(CALL_LIMIT, ask::<bool>(&peers, &address, &call)).await });
        }
    }
}
