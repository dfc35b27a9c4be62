//! Limits the backlog of unarchived WAL, and archives what is left of it after a primary steps down.

use std::sync::Arc;
use std::time::Duration;

use cluster::Report;
use cluster::backup::{BackupChange, NO_ROOM_FOR_BACKLOG};
use cluster::report::ArchiveReport;
use failover::backup::must_discard_wal;
use postgres::blocking::off_loop;
use tokio::time::{sleep, timeout};

use super::server;
use super::service::{BackupService, KEPT_WAL, has_warning};
use crate::base::clock::SUBMIT_LIMIT;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Whether a member has unarchived WAL that no other member has.
pub fn has_kept_wal(report: &Report) -> bool {
    has_warning(report, KEPT_WAL)
}

/// Whether a primary lacks the disk space to keep its unarchived WAL after stepping down.
pub fn lacks_room_for_backlog(report: &Report) -> bool {
    has_warning(report, NO_ROOM_FOR_BACKLOG)
}

/// Applies `backup.max_pending_wal_mb`. pgBackRest's own limit has no effect while an upload hangs, and
/// discards WAL silently.
pub(super) async fn limit(service: Arc<BackupService>) {
    loop {
        service.next_round().await;
        let snapshot = service.shared.snapshot();
        let (state, archiving) =
            (&snapshot.state, service.as_primary(&snapshot).and_then(|leading| leading.archiving.as_ref()));
        let must_keep = state.settings.backup.is_enabled() && state.settings.backup.max_pending_wal_mb == 0;
        check_room(&service, archiving.filter(|_| must_keep).map(Box::as_ref)).await;
        let is_excessive = |bytes| must_discard_wal(&state.settings.backup, bytes);
        if !archiving.is_some_and(|report| is_excessive(report.pending_bytes)) {
            continue;
        }
        match service.local.archiver.discard_backlog(is_excessive).await {
            Ok(Some((first, last))) => {
                let why = format!(
                    "WAL files {first} to {last} were discarded, because they exceeded backup.max_pending_wal_mb"
                );
                tracing::error!("TAN1075: {why}");
                service.discarded.notify_waiters();
                let Some(success) = &state.backups.backup.last_success else { continue };
                let change = BackupChange::Chain {
                    term: state.leadership.term,
                    after_run: success.run,
                    broken: Some(why),
                };
                // Ignore failures, so that the WAL backlog stays limited while the store is down. The
                // periodic check also finds the archive gap.
                let _ = timeout(SUBMIT_LIMIT, service.record(change)).await;
            }
            Ok(None) => {}
            Err(why) => tracing::warn!(%why, "could not discard unarchived WAL"),
        }
    }
}

/// Warns if archiving is failing and `data_dir` has no room to keep the unarchived WAL after a change of
/// primary.
async fn check_room(service: &BackupService, archiving: Option<&ArchiveReport>) {
    let archiver = service.local.archiver.clone();
    let fits = match archiving.filter(|report| report.failing).map(|report| report.pending_bytes) {
        Some(bytes) => off_loop(move || Ok(archiver.can_keep_backlog(bytes))).await.unwrap_or(false),
        None => true,
    };
    let warning = "data_dir has no room for the unarchived WAL, so a change of primary could leave a gap in the \
                   archive. Repair the backup repository";
    service.local.archiver.set_warning(NO_ROOM_FOR_BACKLOG, (!fits).then(|| warning.into()));
}

/// Stops this member's WAL uploads when it is no longer the primary, since its successor archives the same
/// files, or when the repository changes.
pub(super) async fn stop_uploads(service: Arc<BackupService>) {
    loop {
        service
            .wait_until_stored(|state| state.is_led_by(&service.me) && state.settings.backup.is_enabled())
            .await;
        let state = service.store.state();
        service
            .wait_until_stored(|now| {
                !now.is_led_by(&service.me) || now.backups.since_ms != state.backups.since_ms
            })
            .await;
        // The archiver's next attempt must find the new configuration.
        let _ = service.configured().await;
        let pgbackrest = server::pgbackrest(&service.local, &state, &state.settings.backup);
        let _ = off_loop(move || {
            pgbackrest.stop_uploads();
            Ok(())
        })
        .await;
    }
}

/// Archives the segments that this member kept when it stepped down, because its successor lacked them.
pub(super) async fn archive_kept(service: Arc<BackupService>) {
    let (dir, mut cause) = (service.local.archiver.backlog_dir(), String::new());
    loop {
        let files = service.kept_segments();
        let warning = (!files.is_empty()).then(|| format!(
            "{} unarchived WAL segments exist only on this member{cause}. Repair the backup repository, or remove {} \
             to discard them", files.len(), dir.display()));
        service.local.archiver.set_warning(KEPT_WAL, warning);
        if files.is_empty() {
            cause.clear();
            service.next_round().await;
        } else if let Err(why) = service.upload_kept().await {
            cause = format!(" ({why})");
            sleep(RETRY_INTERVAL).await;
        }
    }
}
