//! `/v1/backups`: the contents of the repository, and requests for backups and restore tests.

use std::time::{Duration, Instant};

use api::backups::{BackupBody, BackupHold, BackupList, BackupRun, RunState};
use api::endpoints::AccessRole;
use axum::http::StatusCode;
use cluster::backup::{BackupChange, EXTENDED_LEVEL, Job};
use cluster::{ClusterState, CommandRefusal};
use tokio::time::timeout;

use crate::ApiState;
use crate::reply::{HttpResult, Request, bad_request, conflict, problem, refuse, require_membership, submit};
use agent::backups::calls;
use agent::base::clock::SUBMIT_LIMIT;
use agent::base::snapshot::Snapshot;

/// How long the primary may take to report an `archive_command` that was just set.
const RELOAD_LIMIT: Duration = Duration::from_secs(2);
/// How many repository listings all clients without a token can request in one burst. The quota refills by
/// one every `ANONYMOUS_LISTING_INTERVAL`. A listing is expensive: it reads the index of the whole archive
/// and downloads WAL.
const ANONYMOUS_LISTINGS_MAX: u32 = 10;
const ANONYMOUS_LISTING_INTERVAL: Duration = Duration::from_secs(300);
const USE_RETURNED_ID: &str = "Use the ID that the request for the run returned";

pub(crate) async fn list_backups(api: ApiState, request: Request) -> HttpResult<BackupList> {
    require_membership(&api)?;
    require_repository(&api.store.state())?;
    let has_token = request.head.extensions.get::<AccessRole>() >= Some(&AccessRole::Reader);
    if !has_token && !admit_listing(&mut api.dispatcher.backups.listings_regained.lock(), Instant::now()) {
        let what = "too many requests without a token have read the backup repository";
        return Err(problem(
            StatusCode::TOO_MANY_REQUESTS,
            "TAN1046",
            what,
            "Send a token, or retry in 5 minutes",
        ));
    }
    calls::list(&api.dispatcher.backups).await.map_err(|why| {
        let advice = "'tanist backup list --repository' reads the repository without an agent";
        problem(StatusCode::SERVICE_UNAVAILABLE, why.code().unwrap_or("TAN1042"), why.message(), advice)
    })
}

pub(crate) async fn start_backup(api: ApiState, request: Request<BackupBody>) -> HttpResult<BackupRun> {
    let full = request.body()?.full;
    request_run(&api, Job::Backup, full).await
}

pub(crate) async fn start_restore_test(api: ApiState, _: Request) -> HttpResult<BackupRun> {
    request_run(&api, Job::Verify, false).await
}

pub(crate) async fn show_backup_run(api: ApiState, id: String, _: Request) -> HttpResult<BackupRun> {
    show_run(&api, Job::Backup, &id).await
}

pub(crate) async fn show_restore_test(api: ApiState, id: String, _: Request) -> HttpResult<BackupRun> {
    show_run(&api, Job::Verify, &id).await
}

pub(crate) async fn hold_backup(api: ApiState, label: String, _: Request) -> HttpResult<BackupHold> {
    set_hold(&api, label, true).await
}

pub(crate) async fn release_backup(api: ApiState, label: String, _: Request) -> HttpResult<BackupHold> {
    set_hold(&api, label, false).await
}

async fn set_hold(api: &ApiState, label: String, held: bool) -> HttpResult<BackupHold> {
    require_membership(api)?;
    require_repository(&api.store.state())?;
    // A primary that runs an older Tanist version would ignore the hold and expire the backup.
    if api.store.state().level < EXTENDED_LEVEL {
        let what = format!("holding a backup requires compatibility level {EXTENDED_LEVEL}");
        return Err(conflict("TAN0130", &what, "Upgrade every member first"));
    }
    calls::set_hold(&api.dispatcher.backups, label.clone(), held).await.map_err(|why| {
        conflict(
            why.code().unwrap_or("TAN1042"),
            why.message(),
            "'tanist backup list' shows the held backups",
        )
    })?;
    Ok(BackupHold { label, held })
}

async fn request_run(api: &ApiState, job: Job, full: bool) -> HttpResult<BackupRun> {
    require_membership(api)?;
    let state = api.store.state();
    if state.follows.is_some() {
        let what = format!("a standby cluster cannot run a {job}");
        return Err(refuse("TAN1041", &what, "Run it in the source cluster"));
    }
    require_repository(&state)?;
    let snapshot = api.shared.wait_for(RELOAD_LIMIT, |snapshot| !lacks_archiving(snapshot)).await;
    if lacks_archiving(&snapshot) {
        let what = "the primary does not archive WAL to the backup repository";
        return Err(refuse("TAN1040", what, "Run 'tanist restart' to apply archive_mode"));
    }
    let state = submit(api, BackupChange::Request { job, full }.into()).await?;
    let id = state.backups.job(job).newest_run().map_or(state.backups.last_run, |run| run.id);
    Ok(BackupRun::new(&state, job, id))
}

async fn show_run(api: &ApiState, job: Job, id: &str) -> HttpResult<BackupRun> {
    require_membership(api)?;
    let id = id.parse::<u64>().ok().filter(|id| *id > 0);
    let id = id.ok_or_else(|| bad_request("the run ID must be a positive integer", USE_RETURNED_ID))?;
    let state = api.store.state();
    // This member may lag, so only a linearizable read proves that the run does not exist.
    if id > state.backups.last_run
        && let Ok(Ok(current)) = timeout(SUBMIT_LIMIT, api.store.read()).await
        && id > current.backups.last_run
    {
        require_repository(&current)?;
        return Err(problem(
            StatusCode::NOT_FOUND,
            "TAN1045",
            &format!("run {id} does not exist"),
            USE_RETURNED_ID,
        ));
    }
    let mut run = BackupRun::new(&state, job, id);
    if let (RunState::Running, Some(runner)) = (run.state, run.runner.clone())
        && let Some(progress) = calls::progress(&api.dispatcher.backups, &runner, job).await
    {
        (run.step, run.percent) = (Some(progress.detail), progress.percent);
    }
    Ok(run)
}

fn admit_listing(regained: &mut Instant, now: Instant) -> bool {
    let next = now.max(*regained) + ANONYMOUS_LISTING_INTERVAL;
    let is_admitted = next <= now + ANONYMOUS_LISTING_INTERVAL * ANONYMOUS_LISTINGS_MAX;
    if is_admitted {
        *regained = next;
    }
    is_admitted
}

pub(super) fn require_repository(state: &ClusterState) -> HttpResult<()> {
    if state.settings.backup.is_enabled() {
        return Ok(());
    }
    let off = CommandRefusal::BackupsOff;
    Err(conflict(off.code(), &off.to_string(), "Nothing was changed"))
}

/// Whether the primary reports that it does not archive WAL. False if there is no primary, so that a
/// requested job is accepted and waits for the next primary.
fn lacks_archiving(snapshot: &Snapshot) -> bool {
    let report =
        snapshot.state.leadership.leader.as_ref().and_then(|leader| snapshot.reports.get(&leader.node));
    report.and_then(|(report, _)| report.leading.as_ref()).is_some_and(|leading| leading.archiving.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_listings_are_rate_limited() {
        let start = Instant::now();
        let mut regained = start;
        let admitted = [0, 1, 100].map(|intervals: u32| {
            let now = start + ANONYMOUS_LISTING_INTERVAL * intervals;
            (0..50).filter(|_| admit_listing(&mut regained, now)).count()
        });
        assert_eq!(admitted, [10, 1, 10]);
    }
}
