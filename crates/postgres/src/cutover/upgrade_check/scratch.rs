//! The workspace of the checks, which is removed however they end.

use tokio::sync::{Mutex, MutexGuard};

use crate::blocking::off_loop;
use crate::cutover::Workspace;
use crate::error::Result;
use crate::instance::Instance;

/// Held from the creation of the workspace until it has been removed.
static IN_USE: Mutex<()> = Mutex::const_new(());

pub struct Scratch {
    pub workspace: Workspace,
    turn: Option<MutexGuard<'static, ()>>,
}

impl Scratch {
    /// The ID of the workspace, which no cutover has.
    pub const ID: u64 = 0;

    pub async fn remove_leftovers(pg: &Instance) {
        drop(Self::reserve(pg).await);
    }

    pub(super) async fn create(pg: &Instance) -> Result<Self> {
        let scratch = Self::reserve(pg).await;
        off_loop(move || scratch.workspace.create().map(|()| scratch)).await
    }

    async fn reserve(pg: &Instance) -> Self {
        Self {
            turn: Some(IN_USE.lock().await),
            workspace: Workspace::new(&pg.site.dir, pg.site.run_as, Self::ID),
        }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let (workspace, turn) = (self.workspace.clone(), self.turn.take());
        std::thread::spawn(move || {
            if let Err(why) = workspace.discard() {
                tracing::warn!(%why, "could not remove the files of an upgrade check");
            }
            drop(turn);
        });
    }
}
