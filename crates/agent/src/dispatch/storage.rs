//! Answers calls about the data that this member stores.

use std::sync::Arc;
use std::time::Duration;

use host_config::HostConfig;
use postgres::{LocalServer, restartpoint, unlogged};
use serde_json::json;
use tokio::runtime::Handle;

use crate::actions::archive;
use crate::rpc::{CallResult, StorageCall};

/// The time limit of a search for unlogged tables. The client of a dry run is waiting for it.
const UNLOGGED_LIMIT: Duration = Duration::from_secs(2);

/// Answers on the runtime of the actions, where waiting for a disk delays no heartbeat.
pub(super) async fn answer(
    call: StorageCall,
    local: Arc<LocalServer>,
    config: &HostConfig,
    runtime: &Handle,
) -> CallResult {
    let replica = archive::replica_methods(&config.replica);
    let answer = runtime.spawn(async move {
        postgres::Result::Ok(match call {
            StorageCall::Archived => json!(local.archiver.archived().await),
            StorageCall::CheckCopy { primary, may_discard } => {
                let obstacle = local.rebuilder.copy_obstacle(&primary, &replica, may_discard).await?;
                json!(obstacle.map(|why| why.to_string()))
            }
            StorageCall::LoadPages(batch) => json!(local.page_loader.run(batch).await?),
            StorageCall::PrefetchPages(request) => json!(local.prefetcher.run(request).await?),
            StorageCall::Restartpoint(lsn) => json!(restartpoint::complete(&local.pg, lsn).await?),
            StorageCall::UnloggedTables => {
                json!(unlogged::find(&local.site().dir, local.pg.config().port, UNLOGGED_LIMIT).await?)
            }
        })
    });
    answer.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}
