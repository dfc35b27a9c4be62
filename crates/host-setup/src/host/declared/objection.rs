//! Tells the seed hosts that the cluster still exists, so that they do not create a new, empty one if they
//! all lose their disks.

use std::sync::Arc;
use std::time::Duration;

use host_config::HostConfig;
use tokio::time::{sleep, timeout};

use agent::base::snapshot::{SharedSnapshot, Snapshot};
use agent::membership::admit::shared_secret::SeedRequest;
use agent::membership::join::{REACHABLE_MS, is_reachable};

/// How long the first seed waits before proposing a new cluster, so that members of an existing cluster can
/// object. A member needs this long to notice that the seeds are gone and to contact one.
pub(super) const OBJECTION_PERIOD: Duration = Duration::from_millis(REACHABLE_MS + 2_000);
const SEND_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for sending one objection. It also limits the number of requests in progress.
const SEND_LIMIT: Duration = Duration::from_secs(3);

/// While no seed host is a reachable member, keeps telling the seeds that the cluster already exists. Does
/// nothing on a seed, because the other seeds query it directly.
pub async fn run(config: HostConfig, shared: Arc<SharedSnapshot>) {
    if !config.is_declared() || config.seed_position().is_some() || !config.kind.keeps_wal() {
        return;
    }
    loop {
        if !hears_a_seed(&config, &shared.aged()) {
            for seed in &config.seeds {
                tokio::spawn(timeout(SEND_LIMIT, send(config.clone(), seed.clone())));
            }
        }
        sleep(SEND_INTERVAL).await;
    }
}

fn hears_a_seed(config: &HostConfig, snapshot: &Snapshot) -> bool {
    let mut members = snapshot.state.members.iter();
    members.any(|(name, member)| {
        config.is_seed(name.as_str(), &member.addresses.peers) && is_reachable(snapshot, name)
    })
}

async fn send(config: HostConfig, seed: String) {
    let request = SeedRequest::Objection { cluster: config.cluster.clone(), name: config.name.clone() };
    if let Err(why) = request.send::<serde::de::IgnoredAny>(&config, &seed).await {
        tracing::debug!(%seed, %why, "could not tell a seed that the cluster exists");
    }
}
