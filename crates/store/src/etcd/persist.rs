//! Writes down what is agreed, after it was told: a member of a Raft group, too, does not know at its start
//! which of its last entries were agreed. Some seconds later etcd hears how far the disk has come.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::keeper::Keeper;
use super::local::{self, Reached};

/// Between the last of some changes and a word to etcd: not every change is worth one.
const SETTLED: Duration = Duration::from_secs(3);
/// Between two tries to write the copy.
const WRITE_AGAIN: Duration = Duration::from_secs(1);

/// Until the store ends.
pub(super) async fn run(keeper: Arc<Keeper>, dir: PathBuf) {
    let (mut state, mut seat) = (keeper.state.subscribe(), keeper.seat.subscribe());
    let at = Reached::by(&keeper.seat.borrow(), &keeper.known());
    let mut untold = Some(at).filter(|at| at.revision > 0);
    loop {
        let changed = tokio::select! {
            changed = state.changed() => changed,
            changed = seat.changed() => changed,
            () = sleep(SETTLED), if untold.is_some() => {
                if let Some(at) = untold && keeper.tell(at).await {
                    untold = None;
                }
                continue;
            }
        };
        if changed.is_err() {
            return;
        }
        seat.mark_unchanged();
        state.mark_unchanged();
        match copy(&keeper, &dir).await {
            Some(at) => untold = Some(at),
            None => return,
        }
    }
}

/// Tries until it is written; how far the disk has come then.
async fn copy(keeper: &Keeper, dir: &Path) -> Option<Reached> {
    loop {
        let (seat, value) = (keeper.seat.borrow().clone(), keeper.known());
        let at = Reached::by(&seat, &value);
        let (dir, scribe) = (dir.to_owned(), keeper.scribe);
        let written = tokio::task::spawn_blocking(move || local::write(&dir, &seat, &value, scribe)).await;
        match written.ok()? {
            Ok(()) => return Some(at),
            Err(why) => tracing::error!(%why, "TAN0205: the copy of what is agreed can't be written"),
        }
        sleep(WRITE_AGAIN).await;
    }
}
