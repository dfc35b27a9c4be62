//! Returns to the old version if the new one does not start after the epoch has begun.
//!
//! ```text
//!   Start ──▶ Revert: each participant runs Retract ──▶ the epoch is withdrawn: Uninstall, Thaw, an election
//!     ▲                         │
//!     └── Thaw, Install ◀───────┘ a participant was promoted, fails or is unreachable
//! ```
//!
//! Each attempt freezes the directories under its own ID, which is the revision that began the step. A restarted
//! agent therefore recognizes an earlier state as outdated, and does not start a directory that it has retracted.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use cluster::MemberId;
use cluster::epoch::{CutoverTask, CutoverUpdate, Epoch, RevertUpdate};
use cluster::operation::CutoverStep;
use cluster::report::{ServerReport, ServerState};

use super::tasks::{frozen_for, is_available, perform, promise, update};
use crate::state::View;
use crate::state::retry::ActionKind;
use crate::verdict::{Decision, WaitReason};

/// How often the elected member may fail to install, start or promote the new version.
const FAILURES_MAX: u32 = 3;
/// How long an attempt waits for the other participants.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);

pub(super) fn decide(view: &View<'_>, me: &MemberId, server: &ServerReport) -> Option<Decision> {
    if let Some(id) = server.frozen.filter(|_| is_withdrawn(view, server)) {
        // After a restart, the promise shows that a state which still has the epoch is outdated.
        let has_promised = view.me.promises.promise >= view.term();
        return Some(if has_promised {
            perform(view, id, CutoverTask::Uninstall)
        } else {
            promise(view.term())
        });
    }
    let epoch =
        view.state.epoch().filter(|epoch| epoch.plan.purpose.is_upgrade() && epoch.plan.includes(me))?;
    let operation = view.state.cutover_operation()?;
    let (attempt, waited) = (operation.step_revision, view.now.since(view.me.cutover.step_since));
    let ask = |revert| {
        Decision::ask(update(operation.id, CutoverUpdate::Revert { step_revision: attempt, update: revert }))
    };
    let done = view.me.cutover.of(attempt);
    Some(match operation.cutover_step()? {
        CutoverStep::Start => {
            let why = cause(view, epoch, server, waited).filter(|_| is_possible(view, epoch, server))?;
            ask(RevertUpdate::Begin { why })
        }
        CutoverStep::Revert
            if done.error.is_some() || waited >= ATTEMPT_LIMIT || !is_possible(view, epoch, server) =>
        {
            ask(RevertUpdate::Resume)
        }
        // The attempt's ID marks an earlier state as outdated only within the promised term.
        CutoverStep::Revert if view.me.promises.promise < view.term() => promise(view.term()),
        CutoverStep::Revert if !done.has_frozen || frozen_for(view) != Some(attempt) => {
            perform(view, attempt, CutoverTask::Retract)
        }
        CutoverStep::Revert if epoch.retracted.as_ref().is_some_and(|all| all.contains(me)) => {
            Decision::wait(WaitReason::Cutover)
        }
        CutoverStep::Revert => ask(RevertUpdate::Retracted { member: me.clone() }),
        _ => return None,
    })
}

/// Whether the frozen directory belongs to a withdrawn epoch. The cluster state has the system identifiers of all
/// other epochs.
fn is_withdrawn(view: &View<'_>, server: &ServerReport) -> bool {
    ![0, view.state.sysid].contains(&server.sysid) && !view.state.is_former_sysid(server.sysid)
}

/// Why to give the new version up. After a failed revert this waits for the pause limit, so that another member
/// can be elected.
fn cause(view: &View<'_>, epoch: &Epoch, server: &ServerReport, waited: Duration) -> Option<String> {
    let mut failures = [ActionKind::Cutover, ActionKind::Start, ActionKind::Promote]
        .iter()
        .filter_map(|kind| view.me.failures.get(kind));
    let failure = failures.find(|failed| failed.count >= FAILURES_MAX).map(|failed| failed.why.clone());
    let failure = failure.or_else(|| server.trouble.clone().filter(|_| server.unfit));
    let is_late = waited >= Duration::from_millis(epoch.plan.pause_limit_ms);
    match failure {
        Some(why) if is_late || (view.i_lead() && epoch.retracted.is_none()) => {
            Some(format!("{}: the new version did not start: {why}", view.me.node))
        }
        _ => is_late.then(|| format!("the new version did not start within {} s", waited.as_secs())),
    }
}

/// Whether all participants are reachable, and none is known to have been promoted. `Retract` has the proof.
fn is_possible(view: &View<'_>, epoch: &Epoch, own: &ServerReport) -> bool {
    let is_untouched = |server: &ServerReport| {
        !matches!(server.state, ServerState::Promoting | ServerState::Primary)
            && (server.sysid != epoch.base.sysid || server.end <= epoch.base.end)
    };
    let mut others = epoch.plan.participants().filter(|member| member.node != view.me.node);
    is_untouched(own)
        && view.state.only_participants_hold(epoch)
        && others.all(|member| {
            let server = view.peers.get(&member.node).and_then(|peer| peer.report.server.as_ref());
            is_available(view, member) && server.is_none_or(is_untouched)
        })
}
