//! Blocks client commits in a new cluster created from `seeds`, until it has the configured durability.
//!
//! The first primary starts before any standby has been cloned. A file on that host records how many standbys
//! are expected. It is removed once the cluster reaches that durability.

use std::path::PathBuf;
use std::sync::Arc;

use failover::founding::acks_awaited;
use host_config::HostConfig;
use os::durable;
use postgres::LocalServer;
use store::Store;
use tokio::runtime::Handle;

pub fn file(config: &HostConfig) -> PathBuf {
    config.data_dir.join("awaited-standbys")
}

/// How many standbys the new cluster still expects; 0 if the `awaited-standbys` file is missing.
pub(crate) fn awaited_standbys(config: &HostConfig) -> u32 {
    std::fs::read_to_string(file(config)).map_or(0, |text| text.trim().parse().unwrap_or(1))
}

/// Makes commits wait for the expected standbys until the new cluster reaches its configured durability. Must
/// be called before the controller's first action.
pub(crate) fn hold(config: &HostConfig, local: Arc<LocalServer>, store: &Store, runtime: &Handle) {
    let (standbys, file, mut state) = (awaited_standbys(config), file(config), store.watch());
    if standbys == 0 {
        return;
    }
    local.sync.require_acks(acks_awaited(&store.state(), standbys));
    runtime.spawn(async move {
        loop {
            let acks = acks_awaited(&state.borrow_and_update(), standbys);
            local.sync.require_acks(acks);
            if acks == 0 {
                break;
            }
            if state.changed().await.is_err() {
                return;
            }
        }
        tracing::info!("the new cluster has reached its declared durability");
        if let Err(why) = durable::remove(&file) {
            tracing::warn!(%why, "commits will wait for a standby again after the next restart");
        }
    });
}
