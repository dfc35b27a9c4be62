//! Runs on the primary: expires old backups, and sets the holds that exempt a backup from expiry.

use std::time::Duration;

use backup::Scope;
use cluster::ClusterState;
use failover::backup::{PlanError, is_expiry_suspended};
use tokio::time::timeout;

use super::service::{BackupError, BackupResult, BackupService};
use super::way_back;
use crate::base::clock::{self, SUBMIT_LIMIT};

/// The code of the primary's warning about a failed expiry.
pub(super) const EXPIRY_FAILED: &str = "TAN1081";
/// How long `set_hold` waits for a running backup or expiry to end.
const HOLD_WAIT: Duration = Duration::from_secs(40);

/// The backup that the last successful restore test used. It is exempt from expiry as long as another test is
/// expected.
fn last_tested_backup(state: &ClusterState) -> Option<&str> {
    let tests = &state.backups.verify;
    let is_kept = state.settings.backup.verify_interval_s > 0 || tests.last_failure.is_some();
    tests.last_success.as_ref().filter(|_| is_kept).map(|success| success.label.as_str())
}

/// Removes expired backups if the backup run with ID `run` is recorded as successful. `state` is the cluster
/// state at the start of that run.
pub(super) async fn expire(service: &BackupService, state: &ClusterState, run: u64) {
    if service.store.state().backups.backup.last_success.as_ref().is_none_or(|success| success.run != run) {
        return;
    }
    let result = tokio::select! {
            biased;
            () = service.wait_until_superseded(state) => Ok(()),
            result = remove_expired(service, state) => result,
    };
    let warning = result.err().map(|why| {
        tracing::warn!(%why, "could not remove expired backups; retrying after the next backup");
        format!("expiry failed or had warnings ({why}). Fix that error, then run 'tanist backup now'")
    });
    service.local.archiver.set_warning(EXPIRY_FAILED, warning);
}

async fn remove_expired(service: &BackupService, state: &ClusterState) -> BackupResult<()> {
    let _turn = service.changing.lock().await;
    let pgbackrest = service.configured().await?;
    let coverage = service.coverage(&pgbackrest, Scope::All).await?;
    let ways_back = way_back::after_upgrades(&pgbackrest, state).await?;
    // Confirm that this member is still the primary. pgBackRest's locks are local to a host, so a former
    // primary could remove the backup that its successor is taking.
    let now = timeout(SUBMIT_LIMIT, service.store.read()).await.ok().and_then(Result::ok);
    let now = now
        .filter(|now| now.leadership.term == state.leadership.term)
        .ok_or(BackupError::Incomplete("the state store did not confirm this primary"))?;
    // The older backups may be the only ones without the damage.
    let copy = service.shared.inbox.ledger.lock().condition(&service.me, &now.settings.accepted_problems);
    if copy.is_in_doubt || is_expiry_suspended(&now, clock::unix_ms()) {
        return Ok(());
    }
    let mut expiry = coverage.expiry(&now.settings.backup, last_tested_backup(&now), clock::unix_ms());
    expiry.ways_back = ways_back.iter().map(|(way, _)| way.backup.set().to_string()).collect();
    Ok(pgbackrest.expire(&coverage, &expiry).await?)
}

pub(super) async fn set_hold(service: &BackupService, label: &str, is_held: bool) -> BackupResult<()> {
    let _turn = timeout(HOLD_WAIT, service.changing.lock()).await.map_err(|_| BackupError::Busy)?;
    let pgbackrest = service.configured().await?;
    if !pgbackrest.has_backup(label).await? {
        return Err(PlanError::NoSuchBackup(label.escape_debug().to_string()).into());
    }
    Ok(pgbackrest.set_hold(label, is_held).await?)
}
