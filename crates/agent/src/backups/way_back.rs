//! Checks that the repository can restore the state that a major upgrade or a restore in place replaces.

use api::backups::EarlierWindow;
use backup::{Pgbackrest, Scope};
use cluster::{ClusterState, Lineage, Lsn};
use failover::backup::{PlanError, WayBack, kept_until_ms, recent_upgrades};

use super::service::{BackupError, BackupResult, BackupService, primary_lineage};
use crate::base::clock;

/// The label of the backup from which the current state can be restored, or why there is none.
pub(crate) async fn before_upgrade(service: &BackupService) -> Result<String, String> {
    let state = service.store.state();
    if !state.settings.backup.is_enabled() {
        return Err("Tanist takes no backups of this cluster".into());
    }
    let read = async { service.coverage(&service.configured().await?, Scope::All).await };
    let coverage = read.await.map_err(|why| why.to_string())?;
    let backup = coverage.usable().next_back().ok_or("the repository has no usable backup")?;
    match coverage.broken_chain().or(state.backups.broken_chain.clone()) {
        Some(why) => Err(why),
        None => Ok(backup.label.clone()),
    }
}

/// The ways back from the recent upgrades, each with its description for the API.
pub(super) async fn after_upgrades(
    pgbackrest: &Pgbackrest,
    state: &ClusterState,
) -> BackupResult<Vec<(WayBack, EarlierWindow)>> {
    let upgrades: Vec<_> = recent_upgrades(&state.epochs, clock::unix_ms()).collect();
    let mut all = Vec::new();
    for (major, epoch) in upgrades {
        let Some(way) = pgbackrest.catalog_of(Some(major), Scope::All).await?.way_back(epoch) else {
            continue;
        };
        let window = EarlierWindow {
            postgres_major: major,
            backup: way.backup.label.clone(),
            from_ms: way.backup.stopped_ms,
            upgraded_ms: epoch.at_ms,
            complete: way.is_complete,
            kept_until_ms: kept_until_ms(epoch),
            restore_arguments: restore_arguments(state, &pgbackrest.stanza, &way.backup.label),
        };
        all.push((way, window));
    }
    Ok(all)
}

fn restore_arguments(state: &ClusterState, stanza: &str, label: &str) -> Vec<String> {
    let settings = &state.settings.backup;
    let options = [
        ("--repository", settings.repository.as_str()),
        ("--credentials-file", &settings.credentials_file),
        ("--key-file", &settings.key_file),
        ("--options-file", &settings.options_file),
        ("--stanza", stanza),
        ("--backup", label),
        ("--to", "latest"),
        ("--cluster", &state.cluster),
    ];
    let given = options.into_iter().filter(|(_, value)| !value.is_empty());
    given.flat_map(|(name, value)| [name.to_string(), value.to_string()]).collect()
}

/// Reads back the WAL that the undo of a restore in place would replay. Each call continues where the last one ended.
#[derive(Clone, Copy, Default)]
pub(crate) struct UndoCheck {
    verified: Lsn,
}

impl UndoCheck {
    /// Verifies what the running primary has archived.
    pub async fn verify_current(&mut self, service: &BackupService) -> BackupResult<()> {
        loop {
            if let Some(lineage) = primary_lineage(&service.shared.snapshot()) {
                return self.verify(service, &lineage).await;
            }
            service.wait_until(|now| primary_lineage(now).is_some()).await;
        }
    }

    /// Archives the current WAL first, for as long as this member is the primary.
    pub async fn archive_and_verify(&mut self, service: &BackupService) -> BackupResult<()> {
        tokio::select! {
            biased;
            () = service.wait_until_stored(|state| !state.is_led_by(&service.me)) => {}
            archived = service.archive_now() => drop(archived?),
        }
        self.verify_current(service).await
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
        let range = backup.start_lsn.max(self.verified)..window.to_lsn;
        if let Some(file) = pgbackrest.damaged_segment(&catalog, history, range).await? {
            return Err(BackupError::NoUndo(format!("WAL file {file} is damaged in the repository")));
        }
        self.verified = window.to_lsn;
        Ok(())
    }
}
