//! Records the cluster's compatibility level in a file, so that a replacement binary can check it while the
//! agent runs. The store cannot be used for that, because it is locked or in etcd.

use std::path::PathBuf;

use cluster::command::{Change, Command};
use cluster::state::FIRST_LEVEL;
use host_config::HostConfig;
use os::durable;
use postgres::RunAs;
use store::Store;

use super::{build, clock};

fn file(config: &HostConfig) -> PathBuf {
    config.data_dir.join("level")
}

/// The recorded compatibility level, or `FIRST_LEVEL` if the file is missing.
pub fn recorded(config: &HostConfig) -> u32 {
    let text = std::fs::read_to_string(file(config)).unwrap_or_default();
    text.trim().parse().unwrap_or(FIRST_LEVEL)
}

/// Raises a new cluster to this build's compatibility level at once, because it has no older member to wait
/// for.
pub(crate) async fn raise_new_cluster(config: &HostConfig, store: &Store) {
    let change = Change::Raise { level: build::level() };
    let command = Command { at_ms: clock::unix_ms(), by: config.name.clone(), change };
    if let Err(why) = store.submit(command).await {
        tracing::info!(%why, "could not raise the compatibility level; the primary will raise it later");
    }
}

/// Writes `level` to the level file unless it equals `known`, the last level seen. A failed write is retried
/// when the agent next starts.
pub(crate) async fn record(config: &HostConfig, known: &mut u32, level: u32) {
    let level = level.max(FIRST_LEVEL);
    if std::mem::replace(known, level) == level {
        return;
    }
    let (file, text) = (file(config), format!("{level}\n"));
    let written =
        postgres::blocking::off_loop(move || Ok(durable::replace(&file, text.as_bytes(), RunAs::current())?));
    if let Err(why) = written.await {
        tracing::warn!(%why, "could not record the compatibility level; a reload will not reject an older version");
    }
}
