//! Notices that an endpoint's name has moved to another address. Open connections would stay with the former
//! instance, which keeps running after a blue/green switchover.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::sleep;

/// RDS gives its names a TTL of 5 s.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);

/// Returns once `address` (`host:port`) has none of the IP addresses that it had at the first successful lookup.
pub async fn wait_until_moved(address: String) {
    let mut known = BTreeSet::new();
    loop {
        let found: BTreeSet<SocketAddr> = lookup_host(&address).await.into_iter().flatten().collect();
        if !found.is_empty() {
            if !known.is_empty() && found.is_disjoint(&known) {
                return;
            }
            known = found;
        }
        sleep(LOOKUP_INTERVAL).await;
    }
}
