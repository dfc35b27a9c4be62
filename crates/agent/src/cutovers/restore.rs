//! The work of a restore in place before and after its pause.

use std::time::Duration;

use backup::{Recovery, Report};
use cluster::ClusterState;
use cluster::epoch::{Cutover, CutoverUpdate, Epoch, RestorePlan, ShutdownPoint};
use cluster::operation::{INSPECTION_LEVEL, RestoredCopy};
use cluster::report::Progress;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;
use tokio::time::timeout;

use super::service::CutoverService;
use crate::backups::service::{BackupError, BackupResult};
use crate::base::context::AgentContext;
use crate::cutovers::restore_stage::{self, Recovered};
use crate::cutovers::undo::UndoCheck;
use crate::rpc::{CutoverCall, PeerCall, SLOW_CALL_LIMIT, call_other_member};
use crate::wal_transfer::staged;

/// A paused restore keeps backups from expiring and blocks other operations, so a forgotten one is rolled back.
const PAUSE_HOURS: u64 = 24;

/// The source restores the backup, and the partners then copy its result.
pub(super) async fn prepare(
    service: &CutoverService,
    cutover: &Cutover,
    plan: &RestorePlan,
) -> Result<Option<ShutdownPoint>, String> {
    let report = |step: Progress| {
        service.show(
            step.percent.map_or(step.detail.clone(), |percent| format!("{} ({percent}%)", step.detail)),
        );
    };
    let host = &service.context;
    if cutover.plan.source.node == host.config.name {
        return Box::pin(restore(service, cutover, plan, &report))
            .await
            .map(Some)
            .map_err(|why| why.to_string());
    }
    let mut states = service.context.store.watch();
    let is_restored = |now: &Cutover| now.id == cutover.id && now.base.is_some();
    let waiting = states.wait_for(|state| state.cutover.as_deref().is_some_and(is_restored));
    let state = waiting.await.map(|state| state.clone()).map_err(|why| why.to_string())?;
    let copied = staged::copy(&host.peers, &service.context.local, &state, report).await;
    copied.map_err(|why| why.to_string())?;
    // The source has verified only the WAL from before the copy.
    service.show("verifying the WAL that an undo needs".into());
    let call = PeerCall::Cutover(CutoverCall::UndoCheck(cutover.id));
    let mut undo: UndoCheck =
        call_other_member(host, &cutover.plan.source.node, &call, SLOW_CALL_LIMIT).await.unwrap_or_default();
    undo.verify_current(&service.backups).await.map_err(|why| why.to_string())?;
    Ok(None)
}

async fn restore(
    service: &CutoverService,
    cutover: &Cutover,
    plan: &RestorePlan,
    report: Report<'_>,
) -> BackupResult<ShutdownPoint> {
    let site = service.context.local.site();
    let workspace = Workspace::new(&site.dir, site.run_as, cutover.id);
    if let Some(base) = workspace.completed() {
        return Ok(base);
    }
    let mut undo = UndoCheck::default();
    let staging = async {
        let recovered =
            restore_stage::stage(service.backups.clone(), cutover.clone(), plan.clone(), report).await?;
        present(service, &workspace, recovered).await?;
        service.show("verifying the WAL that an undo needs".into());
        Ok(())
    };
    tokio::try_join!(staging, undo.verify_current(&service.backups))?;
    // Hours may have passed. An archiver that has failed since must be found before the primary stops.
    undo.verify_current(&service.backups).await?;
    *service.undo.lock() = (cutover.id, undo);
    Ok(off_loop(move || workspace.mark_complete()).await?)
}

/// Records what was restored and, in a paused restore, serves the copy until the operator confirms it.
async fn present(service: &CutoverService, workspace: &Workspace, recovered: Recovered) -> BackupResult<()> {
    let AgentContext { config, store, local, .. } = &*service.context;
    if store.state().level < INSPECTION_LEVEL {
        return Ok(());
    }
    let site = local.site();
    let mut server =
        Recovery::new(workspace.scratch().join("paused"), workspace.pgdata(), &site.programs, site.run_as);
    server.end_inspection().await?;
    let is_confirmed =
        |state: &ClusterState| state.cutover_operation().is_some_and(|it| !it.needs_confirmation);
    let mut copy = RestoredCopy {
        member: config.name.clone(),
        last_commit: recovered.reached.last_commit,
        backup_ended: recovered.backup_ended,
        host: None,
    };
    if !is_confirmed(&store.state()) {
        server.begin_inspection().await?;
        copy.host = Some(server.sockets().display().to_string());
        service.show(format!("a read-only server listens in {}", server.sockets().display()));
    }
    service.submit(workspace.id(), CutoverUpdate::Restored(copy)).await;
    let waited =
        timeout(Duration::from_secs(PAUSE_HOURS * 3600), service.backups.wait_until_stored(is_confirmed))
            .await;
    server.end_inspection().await?;
    waited.map_err(|_| BackupError::NotConfirmed(PAUSE_HOURS))
}

/// Archives the first WAL of the epoch, after which every restore follows the new history. The full backup is not
/// waited for: the older backups remain usable, and an undo may be urgent.
pub(super) async fn finish(service: &CutoverService, epoch: &Epoch) -> Result<(), String> {
    service.show("archiving the new timeline".into());
    let mut problems = Vec::new();
    if let Err(why) = service.backups.archive_now().await {
        problems.push(why.to_string());
    }
    service.show("verifying the last WAL that an undo needs".into());
    match service.undo_check(epoch.id).verify(&service.backups, &epoch.previous.lineage).await {
        Ok(()) => {}
        Err(BackupError::NoUndo(why)) => {
            problems.push(format!("The restore cannot be undone, because {why}."))
        }
        Err(why) => problems.push(format!("The WAL that an undo needs was not verified: {why}.")),
    }
    if let Some(recovered) = restore_stage::recovered(&service.backups, epoch.id) {
        problems.extend(recovered.reached.notices);
    }
    if problems.is_empty() { Ok(()) } else { Err(problems.join(" ")) }
}
