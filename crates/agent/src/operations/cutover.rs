//! The background work of a major upgrade or a restore in place, which runs while the cluster serves.
//!
//! `failover::cutover` decides everything between the steps `Prepare` and `Finish`. This task derives a member's job
//! from the cluster state, and abandons it as soon as the state calls for another.

use std::time::Duration;

use cluster::command::{Change, Command, MemberState};
use cluster::epoch::{Cutover, CutoverChange, CutoverUpdate, Epoch, Purpose};
use cluster::operation::Step;
use cluster::state::Phase;
use cluster::{ClusterState, CodedError, CommandRefusal, MemberId, NodeId, Term};
use futures_util::future::{BoxFuture, join_all};
use itertools::Itertools;
use os::sync::Mutex;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;
use postgres::upgrade_check::Scratch;
use store::SubmitError;
use tokio::time::sleep;

use super::{cutover_plan, restore, upgrade};
use crate::base::clock;
use crate::base::snapshot::Snapshot;
use crate::dispatch::calls::Dispatcher;
use crate::rpc::{CallResult, CutoverCall, PeerCall, SLOW_CALL_LIMIT, to_answer};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for asking a member for its progress. It is short, because progress is optional.
const PROGRESS_LIMIT: Duration = Duration::from_millis(250);
/// How long the step `Finish` waits for standbys. One that takes longer is being re-cloned.
const STANDBYS_LIMIT: Duration = Duration::from_secs(60);

/// What this member's job is doing.
static PROGRESS: Mutex<Option<String>> = Mutex::new(None);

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
        match (running.step, &state.cutover, state.member_id(node)) {
            (Step::Prepare, Some(cutover), Some(me))
                if cutover.plan.includes(&me) && !cutover.ready.contains(&me) =>
            {
                Self::Prepare { id: running.id, me }
            }
            (Step::Stop, Some(cutover), Some(me))
                if cutover.plan.purpose.is_upgrade() && cutover.plan.partners.contains(&me) =>
            {
                Self::Flush
            }
            (Step::Finish, ..) if is_primary => Self::Finish { id: running.id, term: state.leadership.term },
            _ => Self::Idle,
        }
    }
}

/// Does a data member's jobs until the store stops.
pub(crate) async fn run(dispatcher: Dispatcher) {
    // An earlier agent may have died during the checks of an upgrade.
    Scratch::remove_leftovers(&dispatcher.local.pg).await;
    let (me, mut states) = (&dispatcher.certificates.config.name, dispatcher.store.watch());
    loop {
        let job = Job::of(&states.borrow_and_update(), me);
        let working = async {
            perform(&dispatcher, &job).await;
            std::future::pending::<bool>().await
        };
        let superseded = async { states.wait_for(|state| Job::of(state, me) != job).await.is_ok() };
        let store_runs = tokio::select! {
            biased;
            store_runs = superseded => store_runs,
            never = working => never,
        };
        *PROGRESS.lock() = None;
        if !store_runs {
            return;
        }
    }
}

/// Answers the calls that the dispatcher passes up to this layer.
pub(crate) fn answer(dispatcher: Dispatcher, call: CutoverCall) -> BoxFuture<'static, CallResult> {
    Box::pin(async move {
        match call {
            CutoverCall::Progress => to_answer(PROGRESS.lock().clone()),
            CutoverCall::RemoveOld { up_to } => {
                to_answer(discard(&dispatcher, move |old| old.id() <= up_to && old.is_installed()).await?)
            }
            CutoverCall::Upgrade(call) => upgrade::answer(&dispatcher, call).await,
        }
    })
}

/// Asks the members that have a job what they are doing.
pub(crate) async fn progress(dispatcher: &Dispatcher, state: &ClusterState) -> Option<String> {
    let is_busy = |node: &&NodeId| matches!(Job::of(state, node), Job::Prepare { .. } | Job::Finish { .. });
    let busy: Vec<NodeId> = state.members.keys().filter(is_busy).cloned().collect();
    let asked = busy.into_iter().map(|node| async move {
        let call = PeerCall::Cutover(CutoverCall::Progress);
        let doing: String = dispatcher.call_member_within(state, &node, &call, PROGRESS_LIMIT).await.ok()?;
        Some(format!("{node}: {doing}"))
    });
    Some(join_all(asked).await.into_iter().flatten().join("; ")).filter(|all| !all.is_empty())
}

/// Removes the data directories of earlier epochs. Returns the members that had one.
pub(crate) async fn remove_old_files(dispatcher: &Dispatcher) -> Result<Vec<String>, CodedError> {
    let failed = |why: String| {
        let remedy = "Repeat the command when 'tanist status' shows all members running";
        CodedError::new("TAN1133", format!("could not remove all old files: {why}. {remedy}"))
    };
    let state = &*dispatcher.store.read().await.map_err(|why| failed(why.to_string()))?;
    if let Some(operation) = state.cutover_operation() {
        return Err(cutover_plan::refused(&CommandRefusal::OperationRunning(operation.kind)));
    }
    let Some(epoch) = state.epochs.last() else { return Ok(Vec::new()) };
    let call = &PeerCall::Cutover(CutoverCall::RemoveOld { up_to: epoch.id });
    let members = state.members.iter().filter(|(_, member)| member.is_data_member());
    let nodes: Vec<NodeId> = members.map(|(node, _)| node.clone()).collect();
    let asked = nodes.into_iter().map(|node| async move {
        match dispatcher.call_member_within::<bool>(state, &node, call, SLOW_CALL_LIMIT).await {
            Ok(had_files) => Ok(had_files.then(|| node.to_string())),
            Err(why) => Err(format!("{node}: {why}")),
        }
    });
    let (removed, failures): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().partition_result();
    if failures.is_empty() {
        Ok(removed.into_iter().flatten().collect())
    } else {
        Err(failed(failures.join("; ")))
    }
}

async fn perform(dispatcher: &Dispatcher, job: &Job) {
    if *job == Job::Idle {
        return;
    }
    // A restarted agent may see an old state, and a frozen directory still depends on its workspace.
    let state = loop {
        if is_thawed(dispatcher)
            && let Ok(state) = dispatcher.store.read().await
            && Job::of(&state, &dispatcher.certificates.config.name) == *job
        {
            break state;
        }
        sleep(RETRY_INTERVAL).await;
    };
    clean_up(dispatcher, &state).await;
    match (job, state.cutover.as_deref(), state.epochs.last()) {
        (Job::Prepare { id, me }, Some(cutover), _) => {
            submit(dispatcher, *id, prepare(dispatcher, cutover, me).await).await
        }
        // A standby ignores the request until it has replayed another of the primary's checkpoints.
        (Job::Flush, ..) => loop {
            let _ = dispatcher.local.pg.checkpoint().await;
            sleep(RETRY_INTERVAL).await;
        },
        (Job::Finish { id, .. }, _, Some(epoch)) => {
            submit(dispatcher, *id, finish(dispatcher, epoch).await).await
        }
        _ => {}
    }
}

fn is_thawed(dispatcher: &Dispatcher) -> bool {
    let snapshot = dispatcher.certificates.shared.snapshot();
    let own = snapshot.reports.get(&dispatcher.certificates.config.name);
    own.and_then(|(report, _)| report.server.as_ref()).is_some_and(|server| server.frozen.is_none())
}

fn show(doing: String) {
    *PROGRESS.lock() = Some(doing);
}

async fn prepare(dispatcher: &Dispatcher, cutover: &Cutover, me: &MemberId) -> CutoverUpdate {
    let prepared = match &cutover.plan.purpose {
        Purpose::Upgrade(plan) => upgrade::prepare(dispatcher, cutover, plan).await.map(|()| None),
        Purpose::Restore(plan) => restore::prepare(dispatcher, cutover, plan, &show).await,
    };
    match prepared {
        Ok(base) => CutoverUpdate::Prepared { member: me.clone(), base },
        Err(why) => {
            tracing::warn!(%why, "could not prepare the {}", cutover.plan.purpose);
            CutoverUpdate::RollBack { why: format!("{}: {why}", me.node) }
        }
    }
}

async fn finish(dispatcher: &Dispatcher, epoch: &Epoch) -> CutoverUpdate {
    let finished = match &epoch.plan.purpose {
        Purpose::Upgrade(_) => upgrade::finish(dispatcher, &show).await,
        Purpose::Restore(_) => restore::finish(dispatcher, epoch, &show).await,
    };
    show("waiting for the standbys".into());
    let have_followed = |now: &Snapshot| {
        let mut members =
            now.state.members.iter().filter(|(node, _)| now.forecast_input().alive(node).is_some());
        now.state.leadership.term >= epoch.term
            // A delayed standby may not connect until its delay has passed.
            && members.all(|(_, member)| member.state != MemberState::Clone || member.tags.delay_s > 0)
    };
    dispatcher.certificates.shared.wait_for(STANDBYS_LIMIT, have_followed).await;
    CutoverUpdate::Finished { problem: finished.err() }
}

/// Repeats `update` until the store accepts or refuses it, or the job is abandoned.
async fn submit(dispatcher: &Dispatcher, id: u64, update: CutoverUpdate) {
    let change = Change::Cutover(CutoverChange::Update { id, update });
    let command =
        Command { at_ms: clock::unix_ms(), by: dispatcher.certificates.config.name.clone(), change };
    while !matches!(dispatcher.store.submit(command.clone()).await, Ok(_) | Err(SubmitError::Refused(_))) {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Discards the workspaces of cutovers that `state` shows to have ended without effect.
async fn clean_up(dispatcher: &Dispatcher, state: &ClusterState) {
    let current = [state.cutover.as_ref().map(|cutover| cutover.id), state.epoch().map(|epoch| epoch.id)];
    let known = Scratch::ID + 1..=state.revision;
    let is_unused = move |it: &Workspace| {
        known.contains(&it.id()) && !current.contains(&Some(it.id())) && !it.is_installed()
    };
    if let Err(why) = discard(dispatcher, is_unused).await {
        tracing::warn!(%why, "could not remove a staged data directory");
    }
}

/// Returns whether there was a workspace to discard.
async fn discard(
    dispatcher: &Dispatcher,
    chosen: impl Fn(&Workspace) -> bool + Send + 'static,
) -> Result<bool, String> {
    let local = dispatcher.local.clone();
    let discarding = off_loop(move || {
        let mut all = Workspace::all(&local.site().dir, local.site().run_as);
        all.retain(chosen);
        all.iter().try_for_each(|workspace| workspace.discard()).map(|()| !all.is_empty())
    });
    discarding.await.map_err(|why| why.to_string())
}
