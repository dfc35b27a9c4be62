//! Reads back the WAL that the undo of a restore in place would replay.

use std::time::{Duration, Instant};

use backup::Scope;
use cluster::{Lineage, Lsn};
use failover::backup::PlanError;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::backups::backlog::has_kept_wal;
use crate::backups::service::{BackupError, BackupResult, BackupService, primary_lineage};

/// A failure discards a copy that may have taken hours, so the repository and the archiver get this long to recover.
const STALL_LIMIT: Duration = Duration::from_secs(900);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// After an error, at most this many segments are read again.
const STEP_SEGMENTS: u64 = 64;

/// Each call continues where the last one ended.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct UndoCheck {
    verified: Lsn,
}

impl UndoCheck {
    /// Verifies the history of the running primary, whose archiver must work.
    pub async fn verify_current(&mut self, service: &BackupService) -> BackupResult<()> {
        let mut advanced = Instant::now();
        loop {
            let before = self.verified;
            let Err(why) = self.try_current(service).await else { return Ok(()) };
            if self.verified > before {
                advanced = Instant::now();
            }
            if matches!(why, BackupError::NoUndo(_) | BackupError::Off) || advanced.elapsed() > STALL_LIMIT {
                return Err(why);
            }
            tracing::warn!(%why, "could not verify the WAL that an undo needs yet");
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_current(&mut self, service: &BackupService) -> BackupResult<()> {
        tokio::select! {
            biased;
            () = service.wait_until_stored(|state| !state.is_led_by(&service.me)) => {}
            archived = service.archive_now() => drop(archived?),
        }
        let snapshot = service.shared.aged();
        let lineage =
            primary_lineage(&snapshot).ok_or(BackupError::Incomplete("the primary is not running"))?;
        for (node, (report, _)) in &snapshot.reports {
            // Until a former primary has uploaded its backlog, the archive seems to have a gap.
            if snapshot.forecast_input().alive(node).is_some_and(has_kept_wal) {
                return Err(BackupError::NotArchiving(node.clone(), "has unarchived WAL"));
            }
            let archiving = report.leading.as_ref().and_then(|leading| leading.archiving.as_ref());
            if snapshot.state.is_led_by(node) && archiving.is_none_or(|archiving| archiving.failing) {
                return Err(BackupError::NotArchiving(node.clone(), "does not archive WAL"));
            }
        }
        self.verify(service, &lineage).await
    }

    /// Verifies the archived WAL of `history` after its last backup.
    pub async fn verify(&mut self, service: &BackupService, history: &Lineage) -> BackupResult<()> {
        let pgbackrest = service.configured().await?;
        let mut catalog = service.catalog(&pgbackrest, history, Scope::All).await?;
        catalog.adopt_history(history, &service.store.state().epochs);
        // Invalid pages are part of the state to which an undo returns.
        catalog.backups.iter_mut().for_each(|backup| backup.has_invalid_pages = false);
        let coverage = catalog.coverage(history);
        if let Some(why) = coverage.broken_chain() {
            return Err(BackupError::NoUndo(why));
        }
        let (backup, window) =
            coverage.usable().next_back().zip(coverage.windows.last()).ok_or(PlanError::NoBackup)?;
        self.verified = self.verified.max(backup.start_lsn);
        while self.verified < window.to_lsn {
            let end = window.to_lsn.min(Lsn(self.verified.0 + STEP_SEGMENTS * catalog.segment_bytes));
            if let Some(file) = pgbackrest.damaged_segment(&catalog, history, self.verified..end).await? {
                let why = format!("WAL file {file} is damaged, or {} cannot unpack it", service.me);
                return Err(BackupError::NoUndo(why));
            }
            self.verified = end;
        }
        Ok(())
    }
}
