//! Returns to the old data directory after an upgraded one was installed, but never promoted.
//!
//! A server that has only run as a standby, and has replayed nothing, leaves the shared table files as they were.

use cluster::epoch::{Epoch, Purpose};

use super::tasks::{CONVERTING, check_position};
use super::workspace::{Workspace, unusable};
use crate::error::Result;
use crate::instance::{Frozen, Retraction};
use crate::rebuild::Rebuilder;

impl Rebuilder {
    /// Stops the server, proves that it has written nothing in `epoch`, and reserves the directory for `attempt`.
    pub async fn retract(&self, attempt: u64, epoch: &Epoch) -> Result<()> {
        let Purpose::Upgrade(plan) = &epoch.plan.purpose else {
            return Err(unusable("it is not an upgrade"));
        };
        let (workspace, major) = (self.workspace(epoch.id).await, plan.to.to_string());
        self.lifecycle.kill_tree().await?;
        let retraction = Retraction { attempt, base: epoch.base.clone() };
        let frozen = Frozen { id: epoch.id, at: epoch.previous.clone(), retraction: Some(retraction) };
        let base = epoch.base.clone();
        let reserve = move || {
            // A directory that is still frozen has not been started.
            if !Frozen::is_for(&workspace.dir, frozen.id)? {
                check_position(&workspace.dir.pgdata(), &base)?;
                if !workspace.has_begun_install() {
                    return Err(unusable("the old files are missing"));
                }
            }
            workspace.check_volumes()?;
            // `thaw` then removes the new version's files from the tablespaces.
            workspace.mark(CONVERTING, major.as_bytes())?;
            frozen.write(&workspace.dir, workspace.owner)
        };
        self.lifecycle.change_data_dir(reserve).await
    }

    /// Moves the old files back into the directory that is retracted for `attempt`. It stays frozen until `thaw`.
    pub async fn uninstall(&self, attempt: u64) -> Result<()> {
        self.end_retraction(attempt, Workspace::uninstall).await
    }

    /// Leaves the directory frozen for its epoch, so that `install_staged` can be repeated.
    pub async fn cancel_retraction(&self, attempt: u64) -> Result<()> {
        self.end_retraction(attempt, |_| Ok(())).await
    }

    async fn end_retraction(&self, attempt: u64, change: fn(&Workspace) -> Result<()>) -> Result<()> {
        self.lifecycle.wait_for_data_dir().await;
        let frozen = Frozen::read(&self.pg.site.dir)?;
        let is_ours = |frozen: &Frozen| frozen.retraction.as_ref().is_some_and(|r| r.attempt == attempt);
        let Some(frozen) = frozen.filter(is_ours) else { return Ok(()) };
        let workspace = self.workspace(frozen.id).await;
        let end = move || {
            change(&workspace)?;
            Frozen { retraction: None, ..frozen }.write(&workspace.dir, workspace.owner)
        };
        self.lifecycle.change_data_dir(end).await
    }
}
