//! What this agent keeps in memory about major upgrades and restores in place.

use std::sync::Arc;

use os::sync::Mutex;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;

use super::upgrade::UpgradeService;
use crate::backups::service::BackupService;
use crate::backups::way_back::UndoCheck;
use crate::base::context::AgentContext;

pub(crate) struct CutoverService {
    pub(super) context: Arc<AgentContext>,
    pub(super) backups: Arc<BackupService>,
    pub(super) upgrades: UpgradeService,
    /// What this member's job is doing.
    pub(super) progress: Mutex<Option<String>>,
    /// How far the undo of the restore with this ID has been verified.
    pub(super) undo: Mutex<(u64, UndoCheck)>,
}

impl CutoverService {
    pub fn new(context: Arc<AgentContext>, backups: Arc<BackupService>) -> Self {
        let upgrades = UpgradeService::new(context.clone(), backups.clone());
        Self { context, backups, upgrades, progress: Mutex::default(), undo: Mutex::default() }
    }

    pub(super) fn show(&self, doing: String) {
        *self.progress.lock() = Some(doing);
    }

    /// Returns whether there was a workspace to discard.
    pub(super) async fn discard(
        &self,
        chosen: impl Fn(&Workspace) -> bool + Send + 'static,
    ) -> Result<bool, String> {
        let local = self.context.local.clone();
        let discarding = off_loop(move || {
            let mut all = Workspace::all(&local.site().dir, local.site().run_as);
            all.retain(chosen);
            all.iter().try_for_each(|workspace| workspace.discard()).map(|()| !all.is_empty())
        });
        discarding.await.map_err(|why| why.to_string())
    }
}
