//! Claims backups and restore tests on the primary, and runs those that are assigned to this member.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::times::millis;
use cluster::ClusterState;
use cluster::backup::{BackupChange, Job, Marker, Run, Success};
use cluster::report::Progress;
use failover::backup::{BackupStep, Coverage, Due, Target, backup_step};
use tokio::time::{sleep, timeout};

use super::periodic::has_inherited_backlog;
use super::service::{BackupError, BackupResult, BackupService};
use crate::base::clock;
use crate::base::periodic::ROUND;
use crate::base::random::random_number;
use crate::base::snapshot::Snapshot;

/// Longest wait for the standbys, for inherited WAL to be archived, or for a change of primary.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);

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

/// Claims an attempt if one is due. Returns why the marker of a restore test could not be written.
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
    // The chosen standby may have failed while the marker was being archived.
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
    // An unreachable repository fails here, long before the wait for the archiver would end.
    service.prepared().await?;
    let (name, port) = (format!("tanist-test-{:016x}", random_number()), service.local.pg.config().port);
    Ok(backup::write_marker(&service.local.site().dir, port, &name).await?)
}

/// Runs the assigned attempt, if there is one, for as long as it stays assigned.
async fn work(service: &BackupService, job: Job, failure: Option<BackupError>) {
    let snapshot = service.shared.snapshot();
    let Some((run, claim)) = service.scheduler(&snapshot).assigned(job) else { return };
    let (state, id, attempt) = (&snapshot.state, run.id, run.attempt);
    tracing::info!(run = id, attempt, "{job} started");
    let mut coverage = None;
    let working = Box::pin(async {
        match (job, &claim.marker) {
            (Job::Backup, _) => {
                let (success, current) = back_up(service, state, run).await?;
                coverage = Some(current);
                Ok(success)
            }
            (Job::Verify, Some(marker)) => test_restore(service, state, id, marker).await,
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
        Some(Ok(success)) => {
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
        Job::Backup => expire(service, state, id, coverage).await,
        Job::Verify => remove_scratch(service, state).await,
    }
}

async fn back_up(
    service: &BackupService,
    state: &ClusterState,
    run: &Run,
) -> BackupResult<(Success, Coverage)> {
    let result = take_backup(service, state, run).await;
    if result.is_err() {
        // If the next probe finds the server gone, the term is about to end. That is an interruption, not a failure.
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
) -> BackupResult<(Success, Coverage)> {
    let (local, pgbackrest) = (&service.local, service.prepared().await?);
    let _ =
        timeout(SETTLE_LIMIT, service.wait_until(|now| has_inherited_backlog(service, now) == Some(false)))
            .await;
    let (began, mut coverage) = (Instant::now(), service.coverage(&pgbackrest).await?);
    let step = backup_step(&coverage, run, &state.settings.backup, clock::unix_ms());
    let (label, at_ms, duration_ms) = if let BackupStep::Record(done) = step {
        (done.label.clone(), done.stopped_ms, done.stopped_ms.saturating_sub(done.started_ms))
    } else {
        let report = |progress: Progress| *service.progress(Job::Backup).lock() = Some(progress);
        let (port, full) = (local.pg.config().port, step == BackupStep::Full);
        pgbackrest.backup(&local.site().dir, port, full, run.id, &report).await?;
        coverage = service.coverage(&pgbackrest).await?;
        let taken = coverage.usable().rfind(|backup| backup.run == Some(run.id));
        let taken =
            taken.ok_or(BackupError::Incomplete("the repository lacks WAL that the new backup needs"))?;
        (taken.label.clone(), clock::unix_ms(), millis(began.elapsed()))
    };
    // Once the synchronous standbys have the end of the backup, no failover can abandon it.
    let rule = service.shared.state().newest_rule().map(|newest| newest.rule.clone());
    if let Some(rule) = rule {
        local.sync.barrier(&rule, SETTLE_LIMIT).await?;
    }
    Ok((Success { run: run.id, runner: service.me.clone(), label, at_ms, duration_ms }, coverage))
}

/// Applies the retention if `run`, which began in `state`, is recorded as successful. `known` was read after
/// the backup.
async fn expire(service: &BackupService, state: &ClusterState, run: u64, known: Option<Coverage>) {
    let now = service.store.state();
    if now.backups.backup.last_success.as_ref().is_none_or(|success| success.run != run) {
        return;
    }
    let expiring = async {
        let pgbackrest = service.configured().await?;
        // pgBackRest expires by count, and a former primary may have completed a backup since.
        let backups = pgbackrest.backups().await?;
        let coverage = match known.filter(|known| known.lists_exactly(&backups)) {
            Some(known) => known,
            None => service.coverage(&pgbackrest).await?,
        };
        pgbackrest.expire(&coverage, now.settings.backup.keep_full).await.map_err(BackupError::from)
    };
    tokio::select! {
        biased;
        () = service.wait_until_superseded(state) => {}
        expired = expiring => if let Err(why) = expired {
            tracing::warn!(%why, "could not remove expired backups; retrying after the next backup");
        },
    }
}

async fn test_restore(
    service: &BackupService,
    state: &ClusterState,
    run: u64,
    marker: &Marker,
) -> BackupResult<Success> {
    let (began, pgbackrest) = (Instant::now(), service.configured().await?);
    pgbackrest.check_version().await?;
    let catalog = pgbackrest.catalog().await?;
    // Like a real restore, the test knows only the history that the repository has.
    let planned = catalog.plan(&catalog.lineage(Some(marker.timeline)), &Target::Lsn(marker.lsn), None);
    let mut plan = planned.map_err(|why| BackupError::Plan(Box::new(why)))?;
    plan.target = Target::Name(marker.name.clone());
    let report = |progress: Progress| *service.progress(Job::Verify).lock() = Some(progress);
    let (scratch, programs) = (scratch(service, state), &service.local.site().programs);
    let tested = pgbackrest.restore_test(&plan, marker.xid, &scratch, programs, &report).await;
    if matches!(tested, Err(backup::Error::ReplayedTablespace(_))) && state.settings.backup.interval_s > 0 {
        // The next attempt waits for this backup, which contains the new tablespace.
        service.record(BackupChange::Request { job: Job::Backup, full: false }).await;
    }
    tested?;
    let (at_ms, duration_ms) = (clock::unix_ms(), millis(began.elapsed()));
    Ok(Success { run, runner: service.me.clone(), label: plan.backup.label, at_ms, duration_ms })
}

/// Several members and clusters may share `backup.verify_dir`.
fn scratch(service: &BackupService, state: &ClusterState) -> PathBuf {
    match state.settings.backup.verify_dir.as_str() {
        "" => service.local.site().dir.dir().join("tanist-restore-test"),
        dir => Path::new(dir).join(format!("tanist-restore-test-{}-{}", state.backup_stanza(), service.me)),
    }
}

async fn remove_scratch(service: &BackupService, state: &ClusterState) {
    if let Err(why) = backup::remove_scratch(&scratch(service, state), service.local.site().run_as).await {
        tracing::warn!(%why, "could not remove the files of a restore test");
    }
}
