//! The virtual addresses: the guard is told until when they are ours, and nobody is told that we
//! resigned before they are gone.
//!
//! Puts none on an interface and takes none off: the guard does, which outlives us.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use guard::client::Client as Guard;
use guard::protocol::VipLease;
use guard::vip::is_here;
use host_config::HostConfig;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Between two words to the guard.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// Between two looks at whether an address is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Longest that an address may outlive its server: the kernel has taken it off by then, where it was
/// the guard that put it there.
const GONE_LIMIT: Duration = Duration::from_secs(5);

/// Those that this host has while it leads.
#[derive(Clone, Debug)]
pub struct VipLeaseSender {
    all: Arc<[IpAddr]>,
    hold: watch::Sender<Option<VipLease>>,
}

impl VipLeaseSender {
    /// As the host's configuration has them; most have none.
    #[must_use]
    pub fn begin(config: &HostConfig, guard: &Guard) -> Self {
        let all: Arc<[IpAddr]> =
            config.virtual_ip.iter().flat_map(|v| v.addresses.iter().map(|net| net.0.addr())).collect();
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

    /// They are ours for so long; `None`: no longer than was said before.
    pub fn hold(&self, hold: Option<VipLease>) {
        self.hold.send_replace(hold);
    }

    /// Whoever says that it resigned has none of them any more: the next leader counts on that.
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

/// Tells the guard, until nobody is left who could say more.
async fn renew_lease(guard: Guard, mut ours: watch::Receiver<Option<VipLease>>) {
    let free = |hold: &Option<VipLease>| hold.is_some_and(|h| h.are_free);
    let mut refused = None;
    while let Some(hold) = ours.wait_for(Option::is_some).await.ok().and_then(|hold| *hold) {
        let said = guard.hold(hold).await.map_err(|why| why.to_string()).err();
        if let Some(why) = said.as_ref().filter(|_| said != refused) {
            tracing::warn!(%why, "the guard could not hold the virtual IP");
        }
        refused = said;
        // Clients wait for the moment in which they become free.
        let news = ours.wait_for(|now| free(now) && !hold.are_free);
        let _ = timeout(RENEW_INTERVAL, news).await.map(drop);
    }
}
