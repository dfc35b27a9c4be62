//! Keeps pgBackRest's configuration current, and checks the repository. The primary creates the stanza and
//! looks for gaps in the archived WAL. A standby checks that it can read the repository too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use backup::Scope;
use cluster::{ClusterState, Lsn};
use failover::backup::chain_change;
use tokio::time::{Instant, timeout};

use super::backlog::has_kept_wal;
use super::retention::EXPIRY_FAILED;
use super::service::{BackupError, BackupResult, BackupService, primary_lineage};
use crate::base::random::random_number;
use crate::base::snapshot::Snapshot;

/// How often the files with the credentials, the key and the options are read again.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between routine checks of the repository.
const CHECK_INTERVAL: Duration = Duration::from_secs(900);
const RETRY_INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
const UNUSABLE: &str = "TAN1077";
/// The code of the warning that the configuration could not be updated.
const MISCONFIGURED: &str = "TAN1082";
/// A member warns about the repository only once its retry interval reaches this value. Brief failures are
/// normal: a listing can fail while backups expire, and a network file system can show a new backup late.
const WARNING_RETRY_INTERVAL: Duration = Duration::from_secs(16);

/// Keeps pgBackRest's configuration current. It runs on standbys too, so that a new primary can archive at
/// once.
pub(super) async fn keep_configured(service: Arc<BackupService>) {
    let mut logged = None;
    loop {
        let settings = service.store.state().settings.backup.clone();
        log_error_if_changed(&mut logged, service.configured().await.err(), "could not configure pgBackRest");
        let warning = logged.as_ref().map(|why| {
            format!("pgBackRest could not be configured ({why}). Correct the file on that member")
        });
        service.local.archiver.set_warning(MISCONFIGURED, warning);
        tokio::select! {
            () = service.wait_until_stored(|state| state.settings.backup != settings) => {}
            () = service.shared.periodic.rest(CREDENTIALS_INTERVAL), if settings.is_enabled() => {}
        }
    }
}

/// On the primary, creates the stanza and checks the repository periodically. It does not wait for
/// `archive_mode`, so that the stanza exists before the first segment is archived.
pub(super) async fn watch_repository(service: Arc<BackupService>) {
    let (mut seen, mut logged, mut failed_test) = (None, None, None);
    let (mut due, mut retry) = (Instant::now(), RETRY_INTERVAL_MIN);
    loop {
        service.next_round().await;
        let snapshot = service.shared.snapshot();
        let Some(leading) = service.as_primary(&snapshot) else { continue };
        let state = &snapshot.state;
        // A change in any of these may mean that the stanza or archived WAL was lost or restored.
        let failing = leading.archiving.as_ref().is_some_and(|archiving| archiving.failing);
        let tests = &state.backups.verify;
        let tested = (
            tests.last_failure.as_ref().map(|failure| failure.run),
            tests.last_success.as_ref().map(|success| success.run),
        );
        let kept = snapshot.reports.values().any(|(report, _)| has_kept_wal(report));
        let occasion =
            Some((state.leadership.term, state.settings_since, failing, tested, kept, state.backups.repairs));
        let has_new_failure = tested.0 != std::mem::replace(&mut failed_test, tested.0);
        let is_in_doubt = service.chain_in_doubt.swap(false, Ordering::Relaxed) || has_new_failure;
        if seen != occasion {
            (seen, retry) = (occasion, RETRY_INTERVAL_MIN);
        } else if !is_in_doubt && Instant::now() < due {
            continue;
        }
        let checked = tokio::select! {
            checked = check(&service, state, is_in_doubt) => checked,
            () = service.wait_until_superseded(state) => continue,
        };
        (due, retry) = if matches!(checked, Ok(true)) && !failing {
            (Instant::now() + CHECK_INTERVAL, RETRY_INTERVAL_MIN)
        } else {
            (Instant::now() + retry, RETRY_INTERVAL_MAX.min(retry * 2))
        };
        log_error_if_changed(&mut logged, checked.err(), "could not check the backup repository");
        let fault = logged.as_ref().filter(|_| retry >= WARNING_RETRY_INTERVAL);
        set_repository_warning(
            &service,
            fault.map(|why| format!("the backup repository cannot be used ({why})")),
        );
    }
}

/// Warns if this standby cannot read the repository. It may have joined after the repository was set, or lost
/// a mount or pgBackRest since.
pub(super) async fn watch_access(service: Arc<BackupService>) {
    loop {
        set_repository_warning(&service, None);
        service.local.archiver.set_warning(EXPIRY_FAILED, None);
        service.next_round().await;
        let state = service.store.state();
        if !state.settings.backup.is_enabled() {
            continue;
        }
        tokio::select! {
            () = warn_without_access(&service) => {}
            () = service.wait_until_superseded(&state) => {}
        }
    }
}

async fn warn_without_access(service: &BackupService) {
    let mut retry = RETRY_INTERVAL_MIN;
    loop {
        // Skip the primary, whose repository access is checked separately.
        service.wait_until_stored(|state| !state.is_led_by(&service.me)).await;
        let state = service.store.state();
        let fault = match sees_last_backup(service, &state).await {
            Ok(true) => None,
            Ok(false) => {
                Some("the backup repository lacks the last backup, so it may not be shared".to_string())
            }
            Err(why) => Some(format!("the backup repository cannot be read ({why})")),
        };
        let pause = if fault.is_some() { retry } else { CHECK_INTERVAL };
        retry = if fault.is_some() { RETRY_INTERVAL_MAX.min(retry * 2) } else { RETRY_INTERVAL_MIN };
        set_repository_warning(service, fault.filter(|_| pause >= WARNING_RETRY_INTERVAL));
        let next_backup = service
            .wait_until_stored(|now| now.backups.backup.last_success != state.backups.backup.last_success);
        let _ = timeout(pause, next_backup).await;
    }
}

fn set_repository_warning(service: &BackupService, fault: Option<String>) {
    let remedy = "Check pgBackRest, the mount or endpoint, and the credentials on that member.";
    service.local.archiver.set_warning(UNUSABLE, fault.map(|fault| format!("{fault}. {remedy}")));
}

/// Whether this member finds the last backup in the repository. Also true if no backup is expected.
async fn sees_last_backup(service: &BackupService, state: &ClusterState) -> BackupResult<bool> {
    if state.follows.is_some() {
        return Ok(true);
    }
    let pgbackrest = service.configured().await?;
    pgbackrest.check_version().await?;
    let last = state.backups.backup.last_success.as_ref().filter(|_| state.backups.broken_chain.is_none());
    let Some(last) = last else { return Ok(true) };
    Ok(pgbackrest.backups().await?.iter().any(|backup| backup.label == last.label))
}

/// Checks that the archived WAL has no gap, and records any change. Returns false if the check must be
/// repeated soon.
async fn check(service: &BackupService, state: &ClusterState, is_in_doubt: bool) -> BackupResult<bool> {
    let pgbackrest = service.prepared().await?;
    if state.backups.backup.last_success.is_none() {
        return Ok(true);
    }
    // The first WAL of an epoch is still being archived.
    let is_new_epoch = state.cutover.is_none() && state.cutover_operation().is_some();
    if is_new_epoch || has_inherited_backlog(service, &service.shared.snapshot()) != Some(false) {
        return Ok(false);
    }
    // Sampling can find a gap in the archived WAL, but cannot show that it was repaired.
    let is_suspect = is_in_doubt || state.backups.broken_chain.is_some() || service.local.archiver.has_gaps();
    let scope =
        if is_suspect { Scope::All } else { Scope::Sample(usize::try_from(random_number()).unwrap_or(0)) };
    let coverage = service.coverage(&pgbackrest, scope).await?;
    if is_suspect && coverage.broken_chain().is_none() {
        service.local.archiver.forget_gaps();
    }
    let Some(change) = chain_change(state, &coverage) else { return Ok(true) };
    Ok(service.record(change).await)
}

/// Whether WAL of a former primary still waits to be archived, which would look like a gap.
pub(super) fn has_inherited_backlog(service: &BackupService, snapshot: &Snapshot) -> Option<bool> {
    let leading = service.as_primary(snapshot)?;
    let switch = primary_lineage(snapshot)?.ancestors.last().map_or(Lsn::ZERO, |parent| parent.end);
    Some(leading.archiving.as_ref()?.pending_bytes > 0 && leading.archived.is_some_and(|lsn| lsn < switch))
}

fn log_error_if_changed(logged: &mut Option<String>, error: Option<BackupError>, what: &str) {
    let error = error.filter(|why| !matches!(why, BackupError::Off)).map(|why| why.to_string());
    if let Some(why) = error.as_ref().filter(|_| error != *logged) {
        tracing::warn!(%why, "{what}");
    }
    *logged = error;
}
