//! Each member's part in a major upgrade or a restore in place.
//!
//! ```text
//!             Prepare        Stop                 Stage              │ Start                Finish
//!   source    (background)   shut down, Archive   Freeze, Convert    │ Install, promote
//!   partner   (background)                        Freeze, Receive    │ Install, follow
//!   others    ──────────────────── serve reads ──────────────────────│ Freeze               Receive, Install
//!                                                            the epoch begins
//! ```
//!
//! `Archive` belongs to a restore, which stages its directory in the step `Prepare`. `Convert` and `Receive` belong to
//! an upgrade. A member that cannot stage the new directory is rewound or re-cloned like any diverged standby.

mod revert;
mod tasks;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::{Change, Kind, MemberState};
use cluster::epoch::{Cutover, CutoverTask, CutoverUpdate, Epoch, ShutdownPoint};
use cluster::mutant::{Mutant, on};
use cluster::operation::CutoverStep;
use cluster::report::{ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{Action, MemberId};

use self::tasks::{frozen_for, is_available, perform, promise, silence, update};
use crate::election::switchover;
use crate::state::retry::ActionKind;
use crate::state::{ClusterSnapshot, View, retry};
use crate::verdict::{Decision, WaitReason};

/// How long the operation waits for an unreachable or lagging participant while the cluster still serves.
const READY_LIMIT: Duration = Duration::from_secs(60);
/// How long an upgrade waits for a lagging standby that is no participant.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(10);
/// After this many failed tasks, a member gives up on the staged directory and is rebuilt.
const FAILURES_MAX: u32 = 6;
/// Replaces `FAILURES_MAX` until `Freeze` has succeeded. Its usual fault, missing WAL, is permanent.
const FREEZE_FAILURES_MAX: u32 = 3;
/// How long the other members leave the opening of an epoch to participants that are reachable.
const DEFERRAL_LIMIT: Duration = Duration::from_secs(30);

/// Chooses the standbys that stage the new directory together with the primary. They are as few as can acknowledge a
/// commit, so that the others keep serving reads. If commits wait for none, one is chosen anyway, because only
/// a partner can replace a source that fails.
#[must_use]
pub fn partners(snapshot: ClusterSnapshot<'_>) -> BTreeSet<MemberId> {
    let state = snapshot.state;
    let Some(active) = state.newest_rule() else { return BTreeSet::new() };
    let streams = |id: &MemberId| {
        let server = snapshot.alive(&id.node).and_then(|report| report.server.as_ref());
        server.is_some_and(|server| server.streaming == Some(active.term) && !server.replay_paused)
    };
    let able = state
        .member_ids()
        .filter(|(id, m)| m.is_data_voter() && !m.reinit && m.tags.delay_s == 0 && streams(id));
    let mut able: Vec<_> = able
        .filter(|(id, m)| *id != active.leader && (m.tags.upstream.is_none() || active.rule.names(id)))
        .collect();
    able.sort_by_key(|(id, m)| core::cmp::Reverse((active.rule.names(id), m.leads(), m.tags.priority)));
    let count = (active.rule.acks() as usize).max(1);
    able.into_iter().take(count).map(|(id, _)| id).collect()
}

/// On a running primary: checkpoints and shuts down once the partners are ready.
pub(crate) fn shut_down(view: &View<'_>) -> Option<Decision> {
    let cutover =
        view.state.cutover.as_deref().filter(|_| view.state.cutover_step() == Some(CutoverStep::Stop))?;
    if obstacle(view, cutover).is_some() || awaits_other_standby(view, cutover) || overdue(view).is_some() {
        return None;
    }
    let term = view.term();
    Some(Decision::act(
        view,
        if view.me.prepared < term { Action::Prepare { term } } else { Action::HandOver { term } },
    ))
}

/// On a running primary: rolls back an operation that cannot proceed.
pub(crate) fn overdue(view: &View<'_>) -> Option<Change> {
    let cutover = view.state.cutover.as_deref()?;
    let is_stopping = matches!(
        view.running,
        Some(Action::Checkpoint { .. } | Action::Prepare { .. } | Action::HandOver { .. })
    );
    let is_late = view.state.is_cutting_over()
        && !is_stopping
        && view.now.since(view.me.cutover.step_since.max(view.timers.phase_since)) >= READY_LIMIT;
    let why = if cutover.plan.purpose.is_upgrade() && view.my_id().as_ref() != Some(&cutover.plan.source) {
        "another member became the primary".into()
    } else {
        let failure = || {
            [ActionKind::Prepare, ActionKind::HandOver]
                .iter()
                .find_map(|kind| Some(view.me.failures.get(kind)?.why.clone()))
        };
        let cause = || {
            obstacle(view, cutover)
                .or_else(failure)
                .unwrap_or_else(|| "the primary was not ready to shut down in time".into())
        };
        lost_participant(view, cutover, READY_LIMIT).or_else(|| is_late.then(cause))?
    };
    Some(update(cutover.id, CutoverUpdate::RollBack { why }))
}

/// Why the primary must not shut down yet.
fn obstacle(view: &View<'_>, cutover: &Cutover) -> Option<String> {
    if view.state.leadership.target.is_some() {
        return Some("a switchover is scheduled".into());
    }
    let mut others = cutover.plan.participants().filter(|member| member.node != view.me.node);
    others
        .find(|member| !switchover::is_ready(view, &member.node))
        .map(|member| switchover::obstacle(view, &member.node))
}

/// Whether to let a reachable standby catch up. If it missed the last checkpoint, it would have to be re-cloned.
fn awaits_other_standby(view: &View<'_>, cutover: &Cutover) -> bool {
    let lags = |id: &MemberId| {
        view.fresh(id, view.timing().suspicion_ms).is_some() && !switchover::is_ready(view, &id.node)
    };
    let mut direct = view.data_voters().filter(|(_, m)| m.tags.delay_s == 0 && m.tags.upstream.is_none());
    cutover.plan.purpose.is_upgrade()
        && view.now.since(view.me.cutover.step_since) < CATCH_UP_LIMIT
        && direct.any(|(id, _)| id.node != view.me.node && lags(&id))
}

/// Describes a participant that is being rebuilt or removed, or has been silent for `limit`.
fn lost_participant(view: &View<'_>, cutover: &Cutover, limit: Duration) -> Option<String> {
    cutover.plan.participants().filter(|member| member.node != view.me.node).find_map(|member| {
        if silence(view, member) >= limit {
            return Some(format!("{} became unreachable", member.node));
        }
        // A former primary is rewound after a failover, which need not end a long restore.
        let stays = view.state.member(member).is_some_and(|m| m.has_membership() && !m.leaving);
        (!stays).then(|| format!("{} was removed or has lost its data", member.node))
    })
}

/// How long the other members leave the term to a primary that has resigned, if it did so for a cutover.
pub(crate) fn pause_limit(view: &View<'_>) -> Option<Duration> {
    let cutover = view.state.cutover.as_deref()?;
    // The primary's report can arrive before the state that made it shut down.
    view.fresh(view.other_leader()?, view.timing().patience_ms)
        .filter(|report| view.state.is_cutting_over() || report.revision_seen > view.state.revision)
        .filter(|report| report.promises.resigned_clean)?;
    Some(Duration::from_millis(cutover.plan.pause_limit_ms).saturating_add(switchover::TAKE_OVER_LIMIT))
}

/// The decision of a member whose server is, or must be, stopped for a cutover or because of an epoch.
pub(crate) fn decide(view: &View<'_>) -> Option<Decision> {
    let (server, me) = (view.server()?, view.my_id().filter(|_| view.me.kind == Kind::Data)?);
    if let Some(Action::Cutover { task, .. }) = view.running
        && matches!(task, CutoverTask::Install | CutoverTask::Uninstall | CutoverTask::Thaw)
    {
        return Some(Decision::default());
    }
    // A restarted agent may see a state from before the cutover started or ended. Revisions are compared only within
    // a term, because `force-new-store` can set them back.
    let frozen = frozen_for(view);
    let is_outdated = (view.me.promises.promise, frozen.unwrap_or(0)) > (view.term(), view.state.revision);
    let is_staging = view.state.cutover_step() == Some(CutoverStep::Stage);
    if is_outdated && (frozen.is_some() || is_staging || view.state.is_starting_epoch()) {
        return Some(Decision::wait(WaitReason::NewerState));
    }
    if let Some(decision) = revert::decide(view, &me, server) {
        return Some(decision);
    }
    let (cutover, epoch) = (view.state.cutover.as_deref(), view.state.epoch());
    match (frozen, cutover, epoch) {
        (Some(id), _, Some(epoch)) if id == epoch.id => enter_epoch(view, epoch, &me, server),
        (Some(id), _, _) if cutover.is_none_or(|cutover| cutover.id != id) => {
            Some(perform(view, id, CutoverTask::Thaw))
        }
        (Some(_), _, _) if !is_staging => Some(Decision::wait(WaitReason::NewerState)),
        (None, _, Some(epoch)) if is_superseded(view, epoch, server) => enter_epoch(view, epoch, &me, server),
        (_, Some(cutover), _) if is_staging => {
            Some(supervise(view, cutover).unwrap_or_else(|| stage(view, cutover, &me)))
        }
        (_, Some(cutover), _) if view.state.is_cutting_over() && !is_outdated => {
            report_shutdown(view, cutover)
        }
        _ => None,
    }
}

/// Rolls the operation back if a local task has failed or, on the stopped primary, if the pause lasts too long.
fn supervise(view: &View<'_>, cutover: &Cutover) -> Option<Decision> {
    let limit = Duration::from_millis(cutover.plan.pause_limit_ms);
    let is_late = view.timers.resigned_since.is_some_and(|since| view.now.since(since) >= limit);
    let late = is_late.then(|| format!("writes were paused for more than {} s", limit.as_secs()));
    let stalled = lost_participant(view, cutover, view.failure_timeout()).or(late).filter(|_| view.i_lead());
    let why =
        view.me.cutover.of(cutover.id).error.map(|why| format!("{}: {why}", view.me.node)).or(stalled)?;
    Some(Decision::ask(update(cutover.id, CutoverUpdate::RollBack { why })))
}

/// Ends the step `Stop` on a primary that has shut down cleanly. After any other end, an election follows.
fn report_shutdown(view: &View<'_>, cutover: &Cutover) -> Option<Decision> {
    let (term, durable) = (view.term(), &view.me.promises);
    let is_clean = view.i_lead() && durable.resigned == term && durable.resigned_clean;
    let end = durable.resigned_at.filter(|_| is_clean && view.state.leadership.target.is_none())?.lsn;
    let at = ShutdownPoint { sysid: view.state.sysid, lineage: durable.resigned_lineage.clone()?, end };
    supervise(view, cutover).or_else(|| {
        Some(if cutover.plan.purpose.is_upgrade() || view.me.cutover.of(cutover.id).has_archived {
            Decision::ask(update(cutover.id, CutoverUpdate::Stopped { term, at }))
        } else {
            perform(view, cutover.id, CutoverTask::Archive)
        })
    })
}

fn stage(view: &View<'_>, cutover: &Cutover, me: &MemberId) -> Decision {
    let (id, plan, done) = (cutover.id, &cutover.plan, view.me.cutover.of(cutover.id));
    if !plan.includes(me) || cutover.ready.contains(me) {
        Decision::wait(WaitReason::Cutover)
    } else if view.me.promises.promise < view.term() {
        promise(view.term())
    } else if !done.has_frozen || frozen_for(view).is_none() {
        perform(view, id, CutoverTask::Freeze)
    } else if done.has_staged || !plan.purpose.is_upgrade() {
        Decision::ask(update(id, CutoverUpdate::Staged { member: me.clone(), base: done.base }))
    } else if *me == plan.source {
        perform(view, id, CutoverTask::Convert)
    } else if cutover.base.is_some() {
        perform(view, id, CutoverTask::Receive { from: plan.source.clone() })
    } else {
        Decision::wait(WaitReason::Cutover)
    }
}

/// Whether the local directory belongs to an earlier epoch, and no rewind or re-clone has begun to replace it.
fn is_superseded(view: &View<'_>, epoch: &Epoch, server: &ServerReport) -> bool {
    let is_rebuilt = view.me.promises.rebuilding.is_some()
        || view.running.is_some_and(retry::is_rebuild)
        || view.me.rebuilt >= epoch.term;
    !is_rebuilt && view.state.is_superseded(server)
}

/// Replaces a directory of an earlier epoch. Returns `None` once it is stopped and must be rewound or re-cloned.
fn enter_epoch(view: &View<'_>, epoch: &Epoch, me: &MemberId, server: &ServerReport) -> Option<Decision> {
    if view.me.promises.promise < epoch.term && !on(Mutant::EpochUnpromised) {
        // After a restart, this promise shows that a state from before the epoch is outdated.
        return Some(promise(epoch.term));
    }
    let (id, done, is_frozen) = (epoch.id, view.me.cutover.of(epoch.id), frozen_for(view).is_some());
    let record = view.my_member()?;
    let may_try = done.failures < if done.has_frozen { FAILURES_MAX } else { FREEZE_FAILURES_MAX };
    // Until another member runs as the primary, the staged directory may be the only copy of the database.
    let is_dispensable = view.leader_is_up() || on(Mutant::InstallAbandoned);
    if is_frozen && (may_try || !is_dispensable) && (epoch.plan.includes(me) || done.has_staged) {
        return Some(perform(view, id, CutoverTask::Install));
    }
    if view.i_lead() && !is_frozen {
        // The staged directory is lost, so another member must be elected.
        let term = view.term();
        return (view.me.promises.resigned < term).then(|| Decision::act(view, Action::Fence { term }));
    }
    // An election may need this member's promise, which it gives only with a thawed directory.
    let can_link = epoch.plan.purpose.is_upgrade()
        && view.phase() != Phase::Revoking
        && may_try
        && record.state == MemberState::Clone
        && !record.reinit
        && !epoch.plan.includes(me)
        && (is_frozen || (!done.has_frozen && server.sysid == epoch.previous.sysid));
    // Each failure moves on to the next participant.
    let holders = epoch.plan.participants().filter(|member| is_available(view, member));
    let holder =
        holders.collect::<Vec<_>>().into_iter().cycle().nth(done.failures.min(FAILURES_MAX) as usize);
    Some(match holder.filter(|_| can_link) {
        Some(_) if !done.has_frozen => perform(view, id, CutoverTask::Freeze),
        None if is_frozen => perform(view, id, CutoverTask::Thaw),
        None if server.state != ServerState::Down => Decision::act(view, Action::Stop),
        _ if defers_to_participants(view, epoch, me) => {
            Decision::wait(WaitReason::Opening(epoch.plan.source.node.clone()))
        }
        // If the new version starts nowhere, this is the last copy that the old version can read.
        Some(from) if !view.leader_is_up() => Decision::wait(WaitReason::Opening(from.node.clone())),
        Some(from) => perform(view, id, CutoverTask::Receive { from: from.clone() }),
        None => return None,
    })
}

/// Whether to wait until the epoch's first term opens. This member's work would prolong the pause, and a rewind is
/// possible only in an open term.
fn defers_to_participants(view: &View<'_>, epoch: &Epoch, me: &MemberId) -> bool {
    (view.term(), view.phase()) == (epoch.term, Phase::Elected)
        && !view.state.is_in_rules(me)
        && epoch.plan.participants().all(|member| is_available(view, member))
        && view.now.since(view.timers.phase_since) < DEFERRAL_LIMIT
}
