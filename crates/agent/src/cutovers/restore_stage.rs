//! Runs on the source of a restore in place: builds the new data directory while the member serves.

use std::sync::Arc;
use std::time::Duration;

use backup::{InPlace, Reached, Report, Scope};
use cluster::epoch::{Cutover, RestorePlan};
use cluster::report::Progress;
use failover::backup::{SearchScope, Target, Timestamp};
use os::durable;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::backups::service::{BackupError, BackupResult, BackupService, runtime};

/// Holds the `Recovered` record.
const RECOVERED: &str = "recovered.json";
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Records that the copy is at its target and shut down.
#[derive(Serialize, Deserialize)]
pub(crate) struct Recovered {
    pub reached: Reached,
    pub backup_ended: String,
}

/// Works on the backup thread. Dropping the future ends the work, and a repetition keeps a complete directory.
pub(crate) async fn stage(
    service: Arc<BackupService>,
    cutover: Cutover,
    plan: RestorePlan,
    report: Report<'_>,
) -> BackupResult<Recovered> {
    let ((sender, steps), mut task) = (watch::channel(None), JoinSet::new());
    let building = async move {
        let send = |step: Progress| drop(sender.send_replace(Some(step)));
        Box::pin(build(&service, &cutover, &plan, &send)).await
    };
    task.spawn_on(building, runtime().handle());
    loop {
        if let Ok(ended) = timeout(REPORT_INTERVAL, task.join_next()).await {
            return ended
                .and_then(Result::ok)
                .ok_or(BackupError::Incomplete("the restore was interrupted"))?;
        }
        steps.borrow().clone().into_iter().for_each(report);
    }
}

/// The copy that this member has restored for the cutover `id`.
pub(crate) fn recovered(service: &BackupService, id: u64) -> Option<Recovered> {
    let site = service.local.site();
    let file = Workspace::new(&site.dir, site.run_as, id).scratch().join(RECOVERED);
    serde_json::from_str(&site.run_as.with_file_permissions(|| durable::text_if_exists(&file)).ok()?).ok()
}

async fn build(
    service: &BackupService,
    cutover: &Cutover,
    plan: &RestorePlan,
    report: Report<'_>,
) -> BackupResult<Recovered> {
    let site = service.local.site();
    let workspace = Workspace::new(&site.dir, site.run_as, cutover.id);
    if let Some(copy) = recovered(service, cutover.id) {
        return Ok(copy);
    }
    let pgbackrest = service.configured().await?;
    let mut catalog = pgbackrest.catalog(Scope::Settled).await?;
    catalog.adopt_history(&plan.history, &service.store.state().epochs);
    let label = Some(plan.backup.as_str());
    let scope = if plan.needs_search { SearchScope::Everything } else { SearchScope::After(&plan.backup) };
    let found = match plan.target.parse()? {
        Target::Name(name) => {
            pgbackrest.plan_restore_point(&catalog, &plan.history, &name, scope, report).await?
        }
        Target::Latest => catalog.plan(&plan.history, &Target::Latest, label)?,
        // The target was checked when the operation started, so only the timeline and the window are needed.
        target => {
            let known = catalog.plan(&plan.history, &Target::Backup(plan.backup.clone()), label)?;
            failover::backup::RestorePlan { target, ..known }
        }
    };
    let (mut tablespaces, own) = (pgbackrest.tablespaces(&found.backup.label).await?, workspace.clone());
    let creating = off_loop(move || {
        own.create()?;
        for space in &mut tablespaces {
            space.destination = own.tablespace(&space.oid.to_string(), &space.destination)?;
        }
        Ok(tablespaces)
    });
    let job = InPlace {
        tablespaces: creating.await?,
        plan: &found,
        history: &plan.history,
        timeline: cutover.timeline,
        live: site.dir.pgdata(),
        pgdata: workspace.pgdata(),
        scratch: workspace.scratch(),
        programs: &site.programs,
        secrets: site.secrets.used(),
        resets_superuser: plan.keeps_superuser_password,
    };
    let reached = pgbackrest.restore_beside(&job, report).await?;
    tracing::info!(lsn = %reached.lsn, last_commit = ?reached.last_commit, "the restore has reached its target");
    let copy = Recovered { reached, backup_ended: Timestamp::from_ms(found.backup.stopped_ms).to_string() };
    let record = serde_json::to_vec(&copy).expect("the record has only plain values");
    durable::replace(&workspace.scratch().join(RECOVERED), &record, site.run_as)
        .map_err(backup::Error::from)?;
    Ok(copy)
}
