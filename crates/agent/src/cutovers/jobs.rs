//! The background work of a major upgrade or a restore in place, which runs while the cluster serves.
//!
//! `failover::cutover` decides everything between the steps `Prepare` and `Finish`. This task derives a member's job
//! from the cluster state, and abandons it as soon as the state calls for another.

use std::sync::Arc;
use std::time::Duration;

use cluster::command::MemberState;
use cluster::epoch::{Cutover, CutoverUpdate, Epoch, Purpose};
use cluster::operation::CutoverStep;
use cluster::state::Phase;
use cluster::{ClusterState, MemberId, NodeId, Term};
use postgres::cutover::Workspace;
use postgres::upgrade_check::{Scratch, script};
use tokio::time::sleep;

use super::restore;
use super::service::{CutoverService, RETRY_INTERVAL};
use crate::base::snapshot::Snapshot;

/// How long the step `Finish` waits for standbys. One that takes longer is being re-cloned.
const STANDBYS_LIMIT: Duration = Duration::from_secs(60);
/// The longest interval between two attempts to remove staged files.
const CLEAN_UP_INTERVAL_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Job {
    Idle,
    Prepare {
        id: u64,
        me: MemberId,
    },
    /// Writes a partner's dirty buffers before the pause, which would otherwise wait for its shutdown.
    Flush,
    Finish {
        id: u64,
        term: Term,
    },
    /// Discards what was staged in vain, by the operation `last` or an earlier one.
    CleanUp {
        last: u64,
    },
}

impl Job {
    fn of(state: &ClusterState, node: &NodeId) -> Self {
        let Some(running) = state.cutover_operation() else {
            let ended = state.operations.values().filter(|operation| operation.kind.is_cutover());
            return ended
                .map(|operation| operation.id)
                .max()
                .map_or(Self::Idle, |last| Self::CleanUp { last });
        };
        let is_primary = state.is_led_by(node) && state.leadership.phase == Phase::Open;
        match (running.cutover_step(), &state.cutover, state.member_id(node)) {
            (Some(CutoverStep::Prepare), Some(cutover), Some(me))
                if cutover.plan.includes(&me) && !cutover.ready.contains(&me) =>
            {
                Self::Prepare { id: running.id, me }
            }
            (Some(CutoverStep::Stop), Some(cutover), Some(me))
                if cutover.plan.purpose.is_upgrade() && cutover.plan.partners.contains(&me) =>
            {
                Self::Flush
            }
            (Some(CutoverStep::Finish), ..) if is_primary => {
                Self::Finish { id: running.id, term: state.leadership.term }
            }
            _ => Self::Idle,
        }
    }
}

/// Does a data member's jobs until the store stops.
pub(crate) async fn run(service: Arc<CutoverService>) {
    // An earlier agent may have died during the checks of an upgrade.
    Scratch::remove_leftovers(&service.context.local.pg).await;
    let (me, mut states) = (&service.context.config.name, service.context.store.watch());
    loop {
        let job = Job::of(&states.borrow_and_update(), me);
        let working = async {
            perform(&service, &job).await;
            std::future::pending::<bool>().await
        };
        let superseded = async { states.wait_for(|state| Job::of(state, me) != job).await.is_ok() };
        let store_runs = tokio::select! {
            biased;
            store_runs = superseded => store_runs,
            never = working => never,
        };
        *service.context.shared.inbox.jobs.cutover.lock() = None;
        if !store_runs {
            return;
        }
    }
}

async fn perform(service: &CutoverService, job: &Job) {
    if *job == Job::Idle {
        return;
    }
    // A restarted agent may see an old state, and a frozen directory still depends on its workspace.
    let state = loop {
        if is_thawed(service)
            && let Ok(state) = service.context.store.read().await
            && Job::of(&state, &service.context.config.name) == *job
        {
            break state;
        }
        sleep(RETRY_INTERVAL).await;
    };
    let mut is_clean = clean_up(service, &state).await;
    match (job, state.cutover.as_deref(), state.epochs.last()) {
        (Job::Prepare { id, me }, Some(cutover), _) => {
            service.submit(*id, prepare(service, cutover, me).await).await
        }
        // A standby ignores the request until it has replayed another of the primary's checkpoints.
        (Job::Flush, ..) => loop {
            let _ = service.context.local.pg.checkpoint().await;
            sleep(RETRY_INTERVAL).await;
        },
        (Job::Finish { id, .. }, _, Some(epoch)) => service.submit(*id, finish(service, epoch).await).await,
        (Job::CleanUp { .. }, ..) => {
            if let Err(why) = script::remove(&service.context.local.pg) {
                tracing::warn!(%why, "could not remove the SQL of an upgrade");
            }
            // The files can be as large as the database, and no other job may follow. An attempt fails, for
            // example, if a restarted agent has just frozen the directory because of an old state.
            let mut interval = RETRY_INTERVAL;
            while !is_clean {
                sleep(interval).await;
                interval = CLEAN_UP_INTERVAL_MAX.min(interval * 2);
                is_clean = clean_up(service, &state).await;
            }
        }
        _ => {}
    }
}

fn is_thawed(service: &CutoverService) -> bool {
    let snapshot = service.context.shared.snapshot();
    let own = snapshot.reports.get(&service.context.config.name);
    own.and_then(|(report, _)| report.server.as_ref()).is_some_and(|server| server.frozen.is_none())
}

async fn prepare(service: &CutoverService, cutover: &Cutover, me: &MemberId) -> CutoverUpdate {
    let prepared = match &cutover.plan.purpose {
        Purpose::Upgrade(plan) => service.upgrades.prepare(cutover, plan).await.map(|()| None),
        Purpose::Restore(plan) => restore::prepare(service, cutover, plan).await,
    };
    match prepared {
        Ok(base) => CutoverUpdate::Prepared { member: me.clone(), base },
        Err(why) => {
            tracing::warn!(%why, "could not prepare the {}", cutover.plan.purpose);
            CutoverUpdate::RollBack { why: format!("{}: {why}", me.node) }
        }
    }
}

async fn finish(service: &CutoverService, epoch: &Epoch) -> CutoverUpdate {
    let finished = match &epoch.plan.purpose {
        Purpose::Upgrade(plan) => service.upgrades.finish(epoch.id, plan, &|doing| service.show(doing)).await,
        Purpose::Restore(_) => restore::finish(service, epoch).await,
    };
    service.show("waiting for the standbys".into());
    let have_followed = |now: &Snapshot| {
        let mut members =
            now.state.members.iter().filter(|(node, _)| now.forecast_input().alive(node).is_some());
        now.state.leadership.term >= epoch.term
            // A delayed standby may not connect until its delay has passed.
            && members.all(|(_, member)| member.state != MemberState::Clone || member.tags.delay_s > 0)
    };
    service.context.shared.wait_for(STANDBYS_LIMIT, have_followed).await;
    CutoverUpdate::Finished { problem: finished.err() }
}

/// Discards the workspaces of cutovers that `state` shows to have ended without effect. Returns whether all are gone.
async fn clean_up(service: &CutoverService, state: &ClusterState) -> bool {
    let current = [state.cutover.as_ref().map(|cutover| cutover.id), state.epoch().map(|epoch| epoch.id)];
    let known = Scratch::ID + 1..=state.revision;
    let is_unused = move |it: &Workspace| {
        known.contains(&it.id()) && !current.contains(&Some(it.id())) && !it.is_installed()
    };
    if let Err(why) = service.discard(is_unused).await {
        tracing::warn!(%why, "could not remove a staged data directory");
        return false;
    }
    true
}
