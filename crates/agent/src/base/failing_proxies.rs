//! The proxies that any agent has recently reported as unable to serve their clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::proxies::ProxyStatus;
use cluster::NodeId;
use os::sync::Mutex;

/// What an agent passed on is dropped after this long. It repeats it in every round.
const AGE_MAX: Duration = Duration::from_secs(4);
/// Most proxies that are listed.
pub(crate) const PROXIES_MAX: usize = 32;

/// The proxies in trouble, by the agent that heard them.
#[derive(Debug, Default)]
pub(crate) struct FailingProxies(Mutex<BTreeMap<NodeId, (Vec<ProxyStatus>, Instant)>>);

impl FailingProxies {
    /// Replaces what the agent `from` has heard.
    pub fn set(&self, from: &NodeId, proxies: &[ProxyStatus]) {
        let proxies = proxies.iter().take(PROXIES_MAX).cloned().collect();
        self.0.lock().insert(from.clone(), (proxies, Instant::now()));
    }

    /// Each proxy once, by name.
    pub fn all(&self) -> Vec<ProxyStatus> {
        let mut heard = self.0.lock();
        heard.retain(|_, (proxies, at)| !proxies.is_empty() && at.elapsed() < AGE_MAX);
        let all = heard.values().flat_map(|(proxies, _)| proxies);
        let unique: BTreeMap<_, _> = all.map(|p| ((&p.name, &p.listens), p)).collect();
        unique.into_values().take(PROXIES_MAX).cloned().collect()
    }
}
