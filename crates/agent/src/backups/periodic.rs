//! Keeps pgBackRest's configuration current, and checks the repository: the primary creates the stanza and checks
//! the chain, and a standby checks that it could take over.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::{ClusterState, Lsn};
use failover::backup::chain_change;
use tokio::time::{Instant, timeout};

use super::service::{BackupError, BackupResult, BackupService, primary_lineage};
use crate::base::snapshot::Snapshot;

/// How often the credentials file is read again.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(5);
/// How often a member reads the repository without a particular reason.
const CHECK_INTERVAL: Duration = Duration::from_secs(900);
const RETRY_INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// A standby warns once its retry interval has grown to this. A listing can fail during an expiry, and a network
/// file system can show a new backup late.
const WARNING_RETRY_INTERVAL: Duration = Duration::from_secs(16);

/// Runs on standbys too, so that a new primary can archive at once.
pub(super) async fn keep_configured(service: Arc<BackupService>) {
    let mut logged = None;
    loop {
        let settings = service.store.state().settings.backup.clone();
        log_new(&mut logged, service.configured().await.err(), "could not configure pgBackRest");
        tokio::select! {
            () = service.wait_until_stored(|state| state.settings.backup != settings) => {}
            () = service.shared.periodic.rest(CREDENTIALS_INTERVAL), if settings.is_enabled() => {}
        }
    }
}

/// Does not wait for `archive_mode`, so that the stanza exists before the first segment is archived.
pub(super) async fn watch_repository(service: Arc<BackupService>) {
    let (mut seen, mut logged) = (None, None);
    let (mut due, mut retry) = (Instant::now(), RETRY_INTERVAL_MIN);
    loop {
        service.next_round().await;
        let snapshot = service.shared.snapshot();
        let Some(leading) = service.as_primary(&snapshot) else { continue };
        let state = &snapshot.state;
        // Each of these may mean that the stanza or a part of the chain is missing.
        let failing = leading.archiving.as_ref().is_some_and(|archiving| archiving.failing);
        let failed_test = state.backups.verify.last_failure.as_ref().map(|failure| failure.run);
        let occasion = Some((state.ctl.term, state.settings_since, failing, failed_test));
        if seen != occasion {
            (seen, retry) = (occasion, RETRY_INTERVAL_MIN);
        } else if !service.chain_in_doubt.swap(false, Ordering::Relaxed) && Instant::now() < due {
            continue;
        }
        let checked = tokio::select! {
            checked = check(&service, state) => checked,
            () = service.wait_until_superseded(state) => continue,
        };
        (due, retry) = if matches!(checked, Ok(true)) && !failing {
            (Instant::now() + CHECK_INTERVAL, RETRY_INTERVAL_MIN)
        } else {
            (Instant::now() + retry, RETRY_INTERVAL_MAX.min(retry * 2))
        };
        log_new(&mut logged, checked.err(), "could not check the backup repository");
    }
}

/// Covers members that joined after the repository was set, and those that have lost a mount or pgBackRest since.
pub(super) async fn watch_access(service: Arc<BackupService>) {
    loop {
        service.local.archiver.set_repository_warning(None);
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
        let warning = fault.filter(|_| pause >= WARNING_RETRY_INTERVAL).map(|fault| {
            format!("TAN1077: {fault}. Check pgBackRest, the mount or endpoint, and the credentials on that member.")
        });
        service.local.archiver.set_repository_warning(warning);
        let next_backup = service
            .wait_until_stored(|now| now.backups.backup.last_success != state.backups.backup.last_success);
        let _ = timeout(pause, next_backup).await;
    }
}

/// True also on the primary, which has its own check, and where there is no backup to expect.
async fn sees_last_backup(service: &BackupService, state: &ClusterState) -> BackupResult<bool> {
    if state.is_led_by(&service.me) || state.follows.is_some() {
        return Ok(true);
    }
    let pgbackrest = service.configured().await?;
    pgbackrest.check_version().await?;
    let last = state.backups.backup.last_success.as_ref().filter(|_| state.backups.broken_chain.is_none());
    let Some(last) = last else { return Ok(true) };
    Ok(pgbackrest.backups().await?.iter().any(|backup| backup.label == last.label))
}

/// Returns false if the check must be repeated soon.
async fn check(service: &BackupService, state: &ClusterState) -> BackupResult<bool> {
    let pgbackrest = service.prepared().await?;
    if state.backups.backup.last_success.is_none() {
        return Ok(true);
    }
    if has_inherited_backlog(service, &service.shared.snapshot()) != Some(false) {
        return Ok(false);
    }
    let Some(change) = chain_change(state, &service.coverage(&pgbackrest).await?) else { return Ok(true) };
    Ok(service.record(change).await)
}

/// Whether WAL of a former primary still waits to be archived, which would look like a gap.
pub(super) fn has_inherited_backlog(service: &BackupService, snapshot: &Snapshot) -> Option<bool> {
    let leading = service.as_primary(snapshot)?;
    let switch = primary_lineage(snapshot)?.ancestors.last().map_or(Lsn::ZERO, |parent| parent.end);
    Some(leading.archiving.as_ref()?.pending_bytes > 0 && leading.archived.is_some_and(|lsn| lsn < switch))
}

fn log_new(logged: &mut Option<String>, error: Option<BackupError>, what: &str) {
    let error = error.filter(|why| !matches!(why, BackupError::Off)).map(|why| why.to_string());
    if let Some(why) = error.as_ref().filter(|_| error != *logged) {
        tracing::warn!(%why, "{what}");
    }
    *logged = error;
}
