//! Renews the guard's lease on the virtual IPs, and makes a primary that is stepping down wait until they are
//! removed.
//!
//! The guard adds and removes the addresses, because it outlives the agent.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use guard::client::Client as Guard;
use guard::protocol::VipLease;
use guard::vip::is_here;
use host_config::HostConfig;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const RENEW_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long to wait for the virtual IPs to be removed after the server stops. By then the kernel has expired
/// any address that the guard added.
const GONE_LIMIT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct VipLeaseSender {
    all: Arc<[IpAddr]>,
    hold: watch::Sender<Option<VipLease>>,
}

impl VipLeaseSender {
    #[must_use]
    pub fn begin(config: &HostConfig, guard: &Guard) -> Self {
        let all: Arc<[IpAddr]> = config.virtual_ips().into();
        let hold = watch::Sender::new(None);
        if !all.is_empty() {
            tokio::spawn(renew_lease(guard.clone(), hold.subscribe()));
        }
        Self { all, hold }
    }

    #[must_use]
    pub fn exist(&self) -> bool {
        !self.all.is_empty()
    }

    /// Sets the lease to send to the guard. `None` lets the previous lease expire.
    pub fn hold(&self, hold: Option<VipLease>) {
        self.hold.send_replace(hold);
    }

    /// Waits until the virtual IPs are gone from this host. Call it before reporting that this primary has
    /// stepped down, because the next primary then assumes that they are free.
    pub async fn wait_until_gone(&self) {
        let began = Instant::now();
        while let Some(ip) = self.all.iter().find(|ip| is_here(**ip)) {
            if began.elapsed() > GONE_LIMIT {
                tracing::error!(%ip, "TAN0670: the virtual IP is still assigned to this host; another program probably \
                     added it");
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Sends the current lease to the guard periodically, until the sender is dropped.
async fn renew_lease(guard: Guard, mut leases: watch::Receiver<Option<VipLease>>) {
    let mut refused = None;
    while let Some(hold) = leases.wait_for(Option::is_some).await.ok().and_then(|hold| *hold) {
        let error = guard.hold(hold).await.map_err(|why| why.to_string()).err();
        if let Some(why) = error.as_ref().filter(|_| error != refused) {
            tracing::warn!(%why, "the guard could not hold the virtual IP");
        }
        refused = error;
        // Clients may be waiting for the addresses, or the guard's lease may be about to expire.
        let is_better = |new: VipLease| new.are_free && !hold.are_free || new.until_ms > hold.until_ms;
        let _ = timeout(RENEW_INTERVAL, leases.wait_for(|new| new.is_some_and(is_better))).await.map(drop);
    }
}
