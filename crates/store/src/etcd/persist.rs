//! Writes down what is agreed, after it was told: a member of a Raft group, too, does not know at its start
//! which of its last entries were agreed. Some seconds later etcd hears how far the disk has come.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::local::{self, PersistedRevision};
use super::sync::EtcdSync;

/// Between the last of some changes and a word to etcd: not every change is worth one.
const SETTLED: Duration = Duration::from_secs(3);
/// Between two tries to write the copy.
const WRITE_AGAIN: Duration = Duration::from_secs(1);

/// Until the store ends.
pub(super) async fn run(sync: Arc<EtcdSync>, dir: PathBuf) {
    let (mut state, mut membership) = (sync.state.subscribe(), sync.membership.subscribe());
    let at = PersistedRevision::by(&sync.membership.borrow(), &sync.known());
    let mut untold = Some(at).filter(|at| at.revision > 0);
    loop {
        let changed = tokio::select! {
            changed = state.changed() => changed,
            changed = membership.changed() => changed,
            () = sleep(SETTLED), if untold.is_some() => {
                if let Some(at) = untold && sync.publish_persisted(at).await {
                    untold = None;
                }
                continue;
            }
        };
        if changed.is_err() {
            return;
        }
        membership.mark_unchanged();
        state.mark_unchanged();
        match copy(&sync, &dir).await {
            Some(at) => untold = Some(at),
            None => return,
        }
    }
}

/// Tries until it is written; how far the disk has come then.
async fn copy(sync: &EtcdSync, dir: &Path) -> Option<PersistedRevision> {
    loop {
        let (membership, value) = (sync.membership.borrow().clone(), sync.known());
        let at = PersistedRevision::by(&membership, &value);
        let (dir, codec) = (dir.to_owned(), sync.codec);
        let written =
            tokio::task::spawn_blocking(move || local::write(&dir, &membership, &value, codec)).await;
        match written.ok()? {
            Ok(()) => return Some(at),
            Err(why) => tracing::error!(%why, "TAN0205: could not write the local copy of the cluster state"),
        }
        sleep(WRITE_AGAIN).await;
    }
}
