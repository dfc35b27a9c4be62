//! Runs on the source of a restore in place: builds the new data directory while the member serves.

use std::sync::Arc;
use std::time::Duration;

use backup::{InPlace, Report, Scope};
use cluster::epoch::{Cutover, RestorePlan, ShutdownPoint};
use cluster::report::Progress;
use failover::backup::Target;
use os::durable;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::service::{BackupError, BackupResult, BackupService, runtime};

const NOTICES: &str = "notices";
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Works on the backup thread. Dropping the future ends the work, and a repetition keeps a complete directory.
pub(crate) async fn stage(
    service: Arc<BackupService>,
    cutover: Cutover,
    plan: RestorePlan,
    report: Report<'_>,
) -> BackupResult<ShutdownPoint> {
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

/// What the operator must know about the database that this member has restored for the cutover `id`.
pub(crate) fn notices(service: &BackupService, id: u64) -> Option<String> {
    let site = service.local.site();
    let file = Workspace::new(&site.dir, site.run_as, id).scratch().join(NOTICES);
    site.run_as.with_file_permissions(|| durable::text_if_exists(&file)).ok().filter(|text| !text.is_empty())
}

async fn build(
    service: &BackupService,
    cutover: &Cutover,
    plan: &RestorePlan,
    report: Report<'_>,
) -> BackupResult<ShutdownPoint> {
    let site = service.local.site();
    let workspace = Workspace::new(&site.dir, site.run_as, cutover.id);
    if let Some(base) = workspace.completed() {
        return Ok(base);
    }
    let pgbackrest = service.configured().await?;
    let mut catalog = pgbackrest.catalog(Scope::Settled).await?;
    catalog.adopt_history(&plan.history, &service.store.state().epochs);
    // The target was checked when the operation started, so only the timeline and the window are needed.
    let target: Target = plan.target.parse()?;
    let known = if target == Target::Latest { Target::Latest } else { Target::Backup(plan.backup.clone()) };
    let found =
        failover::backup::RestorePlan { target, ..catalog.plan(&plan.history, &known, Some(&plan.backup))? };
    let (mut tablespaces, own) = (pgbackrest.tablespaces(&plan.backup).await?, workspace.clone());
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
    let notices = reached.notices.join(" ");
    durable::replace(&workspace.scratch().join(NOTICES), notices.as_bytes(), site.run_as)
        .map_err(backup::Error::from)?;
    Ok(off_loop(move || workspace.mark_complete()).await?)
}
