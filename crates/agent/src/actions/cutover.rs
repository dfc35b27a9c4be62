//! The actions of a major upgrade or a restore in place, and what an epoch changes about other actions.

use cluster::election_state::RebuildMethod;
use cluster::epoch::{CutoverPlan, CutoverTask, Epoch, Purpose, ShutdownPoint};
use cluster::operation::CutoverStep;
use cluster::postgres_version::Version;
use cluster::{Action, ClusterState, MemberId};
use failover::ActionOutcome;
use postgres::Result;
use postgres::upgrade_check::script;
use wal::control_file::ControlFile;

use super::context::{ActionContext, cancelled_error};
use crate::backups::epoch::{archive_remaining, keep_remaining};
use crate::wal_transfer::staged;

impl ActionContext {
    pub(super) async fn cut_over(&self, id: u64, task: &CutoverTask) -> Result<ActionOutcome> {
        let _alone = self.cutover_turn.lock().await;
        let (state, rebuilder) = (self.view.state(), &self.local.rebuilder);
        match (task, recorded(&state, id)) {
            (CutoverTask::Archive, _) => archive_remaining(&self.local, &state).await?,
            (CutoverTask::Thaw, _) => {
                rebuilder.cancel_retraction(id).await?;
                rebuilder.thaw(id, state.last_upgrade()).await?;
            }
            (CutoverTask::Retract, _) => {
                let is_current = state.cutover_operation().is_some_and(|running| running.step_revision == id);
                let epoch = state.epoch().filter(|_| is_current);
                rebuilder.retract(id, epoch.ok_or_else(|| cancelled_error("that step has ended"))?).await?;
            }
            (CutoverTask::Uninstall, _) => rebuilder.uninstall(id).await?,
            (CutoverTask::Freeze, Some((plan, previous, _))) => {
                rebuilder.freeze(id, previous, plan.purpose.is_upgrade()).await?;
            }
            (CutoverTask::Convert, Some((CutoverPlan { purpose: Purpose::Upgrade(plan), .. }, ..))) => {
                // A repeated task may find that `pg_upgrade` has renamed the control file.
                if self.local_sysid() == Some(state.sysid) {
                    keep_remaining(&self.local, &state).await?;
                }
                return rebuilder.convert(id, plan).await.map(ActionOutcome::Converted);
            }
            (CutoverTask::Receive { from }, Some((_, _, Some(base)))) => {
                let workspace = rebuilder.clear_for_catalogs(id).await?;
                if workspace.completed().is_none() {
                    staged::fetch_catalogs(&self.peers, &state, from, &workspace).await?;
                    tracing::info!("received the catalogs of the new version");
                    rebuilder.link_upgraded(workspace, base.clone()).await?;
                }
            }
            (CutoverTask::Install, _) => {
                self.local.archiver.follow_archiving(None, None).await?;
                rebuilder.install_staged(id, state.last_upgrade()).await?;
            }
            (CutoverTask::Freeze | CutoverTask::Convert | CutoverTask::Receive { .. }, _) => {
                return Err(cancelled_error("that step has ended"));
            }
        }
        Ok(ActionOutcome::Done)
    }

    /// Creates the slots that a new epoch's directory lacks. The partners need theirs to acknowledge the first
    /// commit, and the others keep the WAL from the start of the epoch. It runs in the background,
    /// after the start and again before the promotion, in case the agent was restarted in between.
    pub(super) fn create_first_slots(&self) {
        let state = self.view.state();
        if state.cutover_step() != Some(CutoverStep::Start) || !state.is_led_by(&self.view.me()) {
            return;
        }
        let (local, slots) = (self.local.clone(), self.view.slots());
        self.runtime.spawn(async move {
            if let Err(why) = local.keep_slots(&slots).await {
                tracing::warn!(%why, "could not create the replication slots yet");
            }
        });
    }

    /// Runs the operator's SQL if the `next` action could open the first term of the new version.
    pub(super) async fn run_upgrade_sql(&self, next: &Action) {
        if !matches!(next, Action::Barrier { .. } | Action::ChangeRule { .. }) {
            return;
        }
        let state = self.view.state();
        let Some(Epoch { id, plan, .. }) = state.epoch() else { return };
        if !state.is_starting_epoch() || !matches!(&plan.purpose, Purpose::Upgrade(plan) if plan.runs_sql) {
            return;
        }
        // The task outlasts an action that is preempted, and the next action waits for it.
        let turn = self.cutover_turn.clone().lock_owned().await;
        let local = self.local.clone();
        let id = *id;
        let running = self.runtime.spawn(async move {
            script::run_once(&local.pg, id).await;
            drop(turn);
        });
        let _ = running.await;
    }

    /// Switches to the programs of the primary's version, and removes staged files that are in the way.
    pub(super) async fn prepare_rebuild(&self, leader: &MemberId, how: RebuildMethod) -> Result<()> {
        let (state, snapshot, site) = (self.view.state(), self.shared.snapshot(), self.local.site());
        let server = snapshot.reports.get(&leader.node).and_then(|(report, _)| report.server.as_ref());
        let reported =
            server.filter(|s| s.sysid == state.sysid && s.version != 0).map(|s| Version(s.version).major());
        let upgrade = state.last_upgrade();
        if let Some(major) = reported.or(upgrade.map(|plan| plan.to)) {
            site.programs.select(major, upgrade.and_then(|plan| plan.pg_bin.as_deref()), site.run_as).await?;
        }
        self.local
            .rebuilder
            .discard_workspaces(state.epoch().map(|epoch| epoch.id), how == RebuildMethod::Rewind)
            .await
    }

    pub(super) fn local_sysid(&self) -> Option<u64> {
        ControlFile::read(&self.local.site().dir.pgdata()).ok().map(|control| control.sysid)
    }
}

/// The plan of cutover `id`, the old database and, once it is staged, the new one.
fn recorded(state: &ClusterState, id: u64) -> Option<(&CutoverPlan, &ShutdownPoint, Option<&ShutdownPoint>)> {
    match (state.cutover.as_deref(), state.epoch()) {
        (Some(cutover), _) if cutover.id == id => {
            Some((&cutover.plan, cutover.previous.as_ref()?, cutover.base.as_ref()))
        }
        (_, Some(epoch)) if epoch.id == id => Some((&epoch.plan, &epoch.previous, Some(&epoch.base))),
        _ => None,
    }
}
