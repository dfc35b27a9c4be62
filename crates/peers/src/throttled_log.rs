//! Warnings that would come many times a second: each is given once a minute.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use os::sync::Mutex;

use crate::error::PeersError;

/// Between two warnings about the same peer.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// Peers that are remembered; with more, all are told again.
const PEERS_MAX: usize = 256;

static LAST_WARNED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Logs that `peer` is not believed, unless that was said lately.
pub(crate) fn warn_untrusted(peer: &str, why: &PeersError) {
    let mut last_warned = LAST_WARNED.lock();
    if last_warned.get(peer).is_some_and(|at| at.elapsed() < WARN_INTERVAL) {
        return;
    }
    if last_warned.len() >= PEERS_MAX {
        last_warned.clear();
    }
    last_warned.insert(peer.to_string(), Instant::now());
    tracing::warn!(%peer, %why, "certificate verification failed");
}
