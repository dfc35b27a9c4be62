//! The proxies that any agent has recently reported as unable to serve their clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::proxies::ProxyStatus;
use cluster::NodeId;
use os::sync::Mutex;

/// An agent's list expires after this long. Agents resend their lists in every periodic round.
const AGE_MAX: Duration = Duration::from_secs(4);
pub(crate) const PROXIES_MAX: usize = 32;

/// The failing proxies, keyed by the agent that reported them.
#[derive(Debug, Default)]
pub(crate) struct FailingProxies(Mutex<BTreeMap<NodeId, (Vec<ProxyStatus>, Instant)>>);

impl FailingProxies {
    /// Replaces the list that the agent `from` reported.
    pub fn set(&self, from: &NodeId, proxies: &[ProxyStatus]) {
        let proxies = proxies.iter().take(PROXIES_MAX).cloned().collect();
        self.0.lock().insert(from.clone(), (proxies, Instant::now()));
    }

    /// The failing proxies without duplicates, sorted by name. A lost proxy can have the name of a running one.
    pub fn all(&self) -> Vec<ProxyStatus> {
        let mut heard = self.0.lock();
        heard.retain(|_, (proxies, at)| !proxies.is_empty() && at.elapsed() < AGE_MAX);
        let all = heard.values().flat_map(|(proxies, _)| proxies);
        let unique: BTreeMap<_, _> = all.map(|p| ((&p.name, &p.listens, p.loss.is_some()), p)).collect();
        unique.into_values().take(PROXIES_MAX).cloned().collect()
    }
}
