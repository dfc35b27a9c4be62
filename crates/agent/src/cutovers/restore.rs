//! The work of a restore in place before and after its pause.

use cluster::epoch::{Cutover, Epoch, RestorePlan, ShutdownPoint};
use cluster::report::Progress;

use super::service::CutoverService;
use crate::backups::restore_stage;
use crate::backups::way_back::UndoCheck;
use crate::wal_transfer::staged;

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
        let staging = restore_stage::stage(service.backups.clone(), cutover.clone(), plan.clone(), &report);
        let mut undo = UndoCheck::default();
        let (base, ()) = tokio::try_join!(staging, undo.verify_current(&service.backups))
            .map_err(|why| why.to_string())?;
        *service.undo.lock() = (cutover.id, undo);
        return Ok(Some(base));
    }
    let mut states = service.context.store.watch();
    let is_restored = |now: &Cutover| now.id == cutover.id && now.base.is_some();
    let waiting = states.wait_for(|state| state.cutover.as_deref().is_some_and(is_restored));
    let state = waiting.await.map(|state| state.clone()).map_err(|why| why.to_string())?;
    let copied = staged::copy(&host.peers, &service.context.local, &state, report).await;
    copied.map(|()| None).map_err(|why| why.to_string())
}

/// Archives the first WAL of the epoch, after which every restore follows the new history. The full backup is not
/// waited for: the older backups remain usable, and an undo may be urgent.
pub(super) async fn finish(service: &CutoverService, epoch: &Epoch) -> Result<(), String> {
    service.show("archiving the new timeline".into());
    let failure = service.backups.archive_now().await.err().map(|why| why.to_string());
    let problems: Vec<String> =
        restore_stage::notices(&service.backups, epoch.id).into_iter().chain(failure).collect();
    if problems.is_empty() { Ok(()) } else { Err(problems.join(" ")) }
}
