//! Keeps the repository complete across a major upgrade or a restore in place.

use std::fs::{self, File};
use std::sync::Arc;

use backup::Pgbackrest;
use cluster::ClusterState;
use cluster::backup::{Job, Outcome};
use os::durable;
use postgres::LocalServer;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;
use wal::control_file::ControlFile;
use wal::page::LONG_HEADER;

use super::server;
use super::service::{BackupError, BackupResult, BackupService};

/// Archives the WAL of a primary that has shut down for a restore in place, so that the restore can be undone.
pub(crate) async fn archive_remaining(local: &LocalServer, state: &ClusterState) -> postgres::Result<()> {
    let failed = |why: String| postgres::Error::Cutover {
        code: "TAN1154",
        why: format!("could not archive the WAL that an undo needs: {why}"),
    };
    // A server that archives completes its segment before the shutdown checkpoint.
    let control = ControlFile::read(&local.site().dir.pgdata())?;
    let has_switched = control.checkpoint.0 % u64::from(control.segment_bytes) == LONG_HEADER as u64;
    let Some(last) = state.backups.backup.last_success.as_ref().filter(|_| has_switched) else {
        return Err(failed("archiving was turned off, or the repository was changed".into()));
    };
    if let Some(why) = &state.backups.broken_chain {
        return Err(failed(why.clone()));
    }
    let (pgbackrest, files) = (stop_uploads(local, state).await?, local.archiver.unarchived_segments()?);
    check_tablespaces(local, &pgbackrest, &last.label).await.map_err(|why| failed(why.to_string()))?;
    pgbackrest.push_all(&files, &|_, pushed| pushed).await.map_err(|why| failed(why.to_string()))
}

/// Checks that the backup `label` has every tablespace, because an undo cannot replay `CREATE TABLESPACE`.
pub(super) async fn check_tablespaces(
    local: &LocalServer,
    pgbackrest: &Pgbackrest,
    label: &str,
) -> BackupResult<()> {
    let entries = fs::read_dir(local.site().dir.conf("pg_tblspc")).into_iter().flatten().flatten();
    let live: Vec<u32> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    let known = if live.is_empty() { Vec::new() } else { pgbackrest.tablespaces(label).await? };
    if live.iter().any(|oid| known.iter().all(|space| space.oid != *oid)) {
        return Err(BackupError::NoUndo("a tablespace was created after the last backup".into()));
    }
    Ok(())
}

/// Copies the unarchived WAL of a primary that has shut down for an upgrade, because `pg_upgrade` may remove it.
/// It is uploaded in the background, so that the repository cannot prolong the pause.
pub(crate) async fn keep_remaining(local: &LocalServer, state: &ClusterState) -> postgres::Result<()> {
    if !state.settings.backup.is_enabled() {
        return Ok(());
    }
    stop_uploads(local, state).await?;
    let (files, dir, owner) =
        (local.archiver.unarchived_segments()?, local.archiver.backlog_dir(), local.site().run_as);
    off_loop(move || {
        durable::make_dir(&dir, 0o700, owner)?;
        let bytes = files.iter().filter_map(|file| file.metadata().ok()).map(|found| found.len()).sum();
        if bytes > 0 && !postgres::cutover::has_room(&dir, bytes) {
            let why = format!(
                "{} has no room for the unarchived WAL. Let the archiver catch up, or free up space",
                dir.display()
            );
            return Err(postgres::Error::Cutover { code: "TAN1124", why });
        }
        for file in files {
            let (partial, name) = (dir.join("partial"), file.file_name().unwrap_or_default());
            let copy = || {
                fs::copy(&file, &partial)?;
                File::open(&partial)?.sync_all()?;
                fs::rename(&partial, dir.join(name))
            };
            owner.with_file_permissions(copy).map_err(os::Error::file("copy", &file))?;
        }
        Ok(dir.ancestors().take(2).try_for_each(durable::sync_dir)?)
    })
    .await
}

/// Checks that this host can archive the last WAL of the current version, and that of the new one in `trial`.
pub(crate) async fn check_upgrade(service: &Arc<BackupService>, trial: &Workspace) -> Result<(), String> {
    let checked = async {
        let pgbackrest = service.configured().await?;
        pgbackrest.try_archiving(&trial.pgdata(), &trial.scratch()).await?;
        if service.store.state().is_led_by(&service.me) {
            service.archive_now().await?;
        }
        Ok(())
    };
    match checked.await {
        Ok(()) | Err(BackupError::Off) => Ok(()),
        Err(why) => Err(why.to_string()),
    }
}

/// Waits for the full backup that the epoch has requested.
pub(crate) async fn wait_for_backup(service: &Arc<BackupService>) -> Result<(), String> {
    if let Some(run) = service.store.state().backups.backup.run.clone() {
        let has_ended = |state: &ClusterState| {
            let outcome = state.backups.outcome(Job::Backup, run.id, state.leadership.term);
            !matches!(outcome, Outcome::Waiting | Outcome::Running(_))
        };
        service.wait_until_stored(has_ended).await;
    }
    let failure = service.store.state().backups.backup.last_failure.clone();
    failure.map_or(Ok(()), |failure| Err(format!("the full backup failed: {}", failure.why)))
}

/// The uploads of the stopped server would otherwise continue, and their results would be taken for those of
/// the next epoch's files of the same name.
async fn stop_uploads(local: &LocalServer, state: &ClusterState) -> postgres::Result<Pgbackrest> {
    let pgbackrest = server::pgbackrest(local, state, &state.settings.backup);
    off_loop(move || {
        pgbackrest.stop_uploads();
        Ok(pgbackrest)
    })
    .await
}
