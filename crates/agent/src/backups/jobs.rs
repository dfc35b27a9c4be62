//! On the primary, assigns due backups and restore tests to members. On every data member, runs the assigned
//! jobs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::times::millis;
use backup::{Interrupted, Report, Scope, WARNING};
use cluster::ClusterState;
use cluster::backup::{BackupChange, Details, EXTENDED_LEVEL, Job, Marker, Run, Success};
use cluster::report::Progress;
use failover::backup::{BackupStep, Due, backup_step};
use os::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::periodic::has_inherited_backlog;
use super::restore_test::{RestoreTest, remove_scratch};
use super::retention::expire;
use super::service::{BackupError, BackupResult, BackupService};
use crate::base::clock;
use crate::base::periodic::ROUND;
use crate::base::snapshot::Snapshot;

/// The timeout for standbys to acknowledge, for a former primary's unarchived WAL to be archived, or for a
/// change of primary.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);

/// A backup fails once the archiver has been failing for this long.
const ARCHIVER_OUTAGE_LIMIT: Duration = Duration::from_secs(600);
/// Limits on the number and length of the warnings that the cluster state stores for each run.
const WARNINGS_MAX: usize = 3;
const WARNING_CHARS_MAX: usize = 300;

pub(super) async fn run(service: Arc<BackupService>, job: Job) {
    if job == Job::Verify {
        remove_scratch(&service, &service.store.state()).await;
    }
    loop {
        service.next_round().await;
        let failure = claim(&service, job).await;
        work(&service, job, failure).await;
    }
}

/// Assigns an attempt at `job` to a member if one is due. Returns the error if a restore test's target marker
/// could not be written to the WAL.
async fn claim(service: &BackupService, job: Job) -> Option<BackupError> {
    let state = service.shared.state();
    let first = due(service, job)?;
    if job == Job::Backup {
        service.record(first.claim(None)).await;
        return None;
    }
    let marker = tokio::select! {
        marker = write_marker(service) => marker,
        () = service.wait_until_superseded(&state) => return None,
    };
    // Choose the member again, because the first choice may have failed while the restore test's target was
    // being archived.
    let change = due(service, job).unwrap_or(first).claim(marker.as_ref().ok().cloned());
    service.record(change).await;
    marker.err()
}

fn due(service: &BackupService, job: Job) -> Option<Due> {
    let snapshot = service.shared.aged();
    service.as_primary(&snapshot)?;
    service.scheduler(&snapshot).due(job)
}

async fn write_marker(service: &BackupService) -> BackupResult<Marker> {
    let marker = service.write_marker().await?;
    // Wait for any running expiry, which could remove files that the test needs.
    drop(service.changing.lock().await);
    Ok(marker)
}

/// Runs the assigned attempt, if there is one, for as long as it stays assigned.
async fn work(service: &BackupService, job: Job, failure: Option<BackupError>) {
    let snapshot = service.shared.snapshot();
    let Some((run, claim)) = service.scheduler(&snapshot).assigned(job) else { return };
    let (state, id, attempt) = (&snapshot.state, run.id, run.attempt);
    tracing::info!(run = id, attempt, "{job} started");
    let warnings = Mutex::new(Vec::new());
    let report = &|progress: Progress| {
        if progress.what != WARNING {
            return *service.progress(job).lock() = Some(progress);
        }
        tracing::warn!(run = id, "{job}: {}", progress.detail);
        let mut warnings = warnings.lock();
        if warnings.len() < WARNINGS_MAX {
            warnings.push(progress.detail.chars().take(WARNING_CHARS_MAX).collect());
        }
    };
    let working = Box::pin(async {
        match (job, &claim.marker) {
            (Job::Backup, _) => back_up(service, state, run, report).await,
            (Job::Verify, Some(marker)) => {
                RestoreTest { service, state, run, marker, report }.attempt().await
            }
            (Job::Verify, None) => Err(failure.unwrap_or(BackupError::Incomplete("no marker was written"))),
        }
    });
    let is_void = |now: &Snapshot| {
        service.scheduler(now).assigned(job).is_none_or(|(run, _)| (run.id, run.attempt) != (id, attempt))
    };
    let result = tokio::select! {
        result = working => Some(result),
        () = service.wait_until(is_void) => None,
    };
    *service.progress(job).lock() = None;
    match result {
        Some(Ok(mut success)) => {
            let details = success.details.filter(|_| state.level >= EXTENDED_LEVEL);
            success.details = details.map(|details| Details { warnings: warnings.lock().clone(), ..details });
            tracing::info!(run = id, label = %success.label, "{job} completed");
            service.record(BackupChange::Finish { job, attempt, success }).await;
        }
        Some(Err(why)) => {
            tracing::warn!(run = id, attempt, %why, "{job} failed");
            service.record(BackupChange::Fail { job, run: id, attempt, why: why.to_string() }).await;
        }
        None => tracing::info!(run = id, attempt, "{job} interrupted"),
    }
    match job {
        Job::Backup => expire(service, state, id).await,
        Job::Verify => remove_scratch(service, state).await,
    }
}

async fn back_up(
    service: &BackupService,
    state: &ClusterState,
    run: &Run,
    report: Report<'_>,
) -> BackupResult<Success> {
    let result = tokio::select! {
        result = take_backup(service, state, run, report) => result,
        why = until_archiving_fails(service) => Err(why),
    };
    if result.is_err() {
        // Wait for the next probe before returning the error. If the server is down, the term will end, and
        // the backup counts as interrupted rather than failed.
        sleep(ROUND).await;
        let _ =
            timeout(SETTLE_LIMIT, service.wait_until(|now| service.scheduler(now).is_archiving_primary()))
                .await;
    }
    result
}

async fn take_backup(
    service: &BackupService,
    state: &ClusterState,
    run: &Run,
    report: Report<'_>,
) -> BackupResult<Success> {
    let (local, pgbackrest) = (&service.local, service.prepared().await?);
    let _ =
        timeout(SETTLE_LIMIT, service.wait_until(|now| has_inherited_backlog(service, now) == Some(false)))
            .await;
    let _turn = service.changing.lock().await;
    // Verify the manifests of the last backup and its full backup, because the new backup can be based on
    // either.
    if let Some(last) = pgbackrest.backups().await?.last() {
        for label in [last.set(), &last.label] {
            pgbackrest.verify_manifest(label, run.id).await?;
        }
    }
    let (began, coverage) = (Instant::now(), service.coverage(&pgbackrest, Scope::All).await?);
    let step = backup_step(&coverage, run, &state.settings.backup, clock::unix_ms());
    let (taken, at_ms, duration_ms) = if let BackupStep::Record(done) = step {
        (done.clone(), done.stopped_ms, done.stopped_ms.saturating_sub(done.started_ms))
    } else {
        let may_resume = service.scheduler(&service.shared.aged()).may_resume(run);
        let interrupted = if may_resume { Interrupted::Resume } else { Interrupted::Discard };
        pgbackrest
            .backup(&local.site().dir, local.pg.config().port, step, run.id, interrupted, report)
            .await?;
        let coverage = service.coverage(&pgbackrest, Scope::All).await?;
        let taken = coverage.complete().rfind(|backup| backup.run == Some(run.id));
        let taken =
            taken.ok_or(BackupError::Incomplete("the repository lacks WAL that the new backup needs"))?;
        if !pgbackrest.verify_manifest(&taken.label, run.id).await? {
            return Err(backup::Error::Manifest(taken.label.clone()).into());
        }
        (taken.clone(), clock::unix_ms(), millis(began.elapsed()))
    };
    // Wait until the synchronous standbys have the backup's last WAL, so that no failover can discard that
    // WAL.
    let rule = service.shared.state().newest_rule().map(|newest| newest.rule.clone());
    if let Some(rule) = rule {
        local.sync.barrier(&rule, SETTLE_LIMIT).await?;
    }
    let damage = taken.has_invalid_pages.then(|| {
        format!("backup {} has pages with invalid checksums, copied from {}", taken.label, service.me)
    });
    let details = Some(Details { damage, ..Details::default() });
    Ok(Success { run: run.id, runner: service.me.clone(), label: taken.label, at_ms, duration_ms, details })
}

/// Waits until WAL archiving has failed for too long or WAL has been discarded, and returns the error that
/// ends the backup.
async fn until_archiving_fails(service: &BackupService) -> BackupError {
    let is_failing = |now: &Snapshot| {
        service
            .as_primary(now)
            .and_then(|leading| leading.archiving.as_ref())
            .is_some_and(|report| report.failing)
    };
    let outage = async {
        loop {
            service.wait_until(is_failing).await;
            if timeout(ARCHIVER_OUTAGE_LIMIT, service.wait_until(|now| !is_failing(now))).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = outage => BackupError::Incomplete("WAL archiving is failing"),
        () = service.discarded.notified() => BackupError::Incomplete("WAL that the backup needs was discarded"),
    }
}
