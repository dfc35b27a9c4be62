//! What this agent keeps in memory about major upgrades and restores in place.

use std::sync::Arc;
use std::time::Duration;

use cluster::command::{Change, Command};
use cluster::epoch::{CutoverChange, CutoverUpdate};
use os::sync::Mutex;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;
use store::SubmitError;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::upgrade::UpgradeService;
use crate::backups::service::BackupService;
use crate::base::clock;
use crate::base::context::AgentContext;
use crate::cutovers::undo::UndoCheck;

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub struct CutoverService {
    pub(super) context: Arc<AgentContext>,
    pub(super) backups: Arc<BackupService>,
    pub(super) upgrades: UpgradeService,
    /// How far the undo of the restore with this ID has been verified.
    pub(super) undo: Mutex<(u64, UndoCheck)>,
    /// Notified when a command has removed old files or updated an extension.
    pub(super) tidied: Notify,
    /// Held while old files are being removed.
    pub(super) removal: tokio::sync::Mutex<()>,
}

impl CutoverService {
    pub fn new(context: Arc<AgentContext>, backups: Arc<BackupService>) -> Self {
        let upgrades = UpgradeService::new(context.clone(), backups.clone());
        Self {
            context,
            backups,
            upgrades,
            undo: Mutex::default(),
            tidied: Notify::new(),
            removal: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn undo_check(&self, id: u64) -> UndoCheck {
        let (known, check) = *self.undo.lock();
        if known == id { check } else { UndoCheck::default() }
    }

    pub(super) fn show(&self, doing: String) {
        *self.context.shared.inbox.jobs.cutover.lock() = Some(doing);
    }

    /// Repeats `update` until the store accepts or refuses it, or the job is abandoned.
    pub(super) async fn submit(&self, id: u64, update: CutoverUpdate) {
        let change = Change::Cutover(CutoverChange::Update { id, update });
        let command = Command { at_ms: clock::unix_ms(), by: self.context.config.name.clone(), change };
        while !matches!(
            self.context.store.submit(command.clone()).await,
            Ok(_) | Err(SubmitError::Refused(_))
        ) {
            sleep(RETRY_INTERVAL).await;
        }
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
