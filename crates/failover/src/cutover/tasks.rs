//! What all parts of a cutover decide with: the state of the local directory and of the participants.

use core::time::Duration;

use cluster::command::{Change, MemberState};
use cluster::epoch::{CutoverChange, CutoverTask, CutoverUpdate};
use cluster::{Action, MemberId, Term};

use crate::state::View;
use crate::verdict::Decision;

/// The cutover for which the local directory is reserved, or may have been since the last probe.
pub(super) fn frozen_for(view: &View<'_>) -> Option<u64> {
    match view.running {
        Some(Action::Cutover { id, task: CutoverTask::Freeze | CutoverTask::Retract }) => Some(*id),
        _ => view.server()?.frozen,
    }
}

/// The time since the last report from `member`, or else since this agent started.
pub(super) fn silence(view: &View<'_>, member: &MemberId) -> Duration {
    let heard = view.peers.get(&member.node).map(|peer| peer.at).or(view.timers.ends.began);
    view.now.since(heard.unwrap_or(view.now))
}

/// Whether a participant is reachable and has kept its data.
pub(super) fn is_available(view: &View<'_>, member: &MemberId) -> bool {
    view.state.member(member).is_some_and(|m| m.state == MemberState::Voter)
        && silence(view, member) < view.failure_timeout()
}

pub(super) fn promise(term: Term) -> Decision {
    Decision { promise: Some(term), ..Decision::default() }
}

pub(super) fn perform(view: &View<'_>, id: u64, task: CutoverTask) -> Decision {
    Decision::act(view, Action::Cutover { id, task })
}

pub(super) fn update(id: u64, update: CutoverUpdate) -> Change {
    Change::Cutover(CutoverChange::Update { id, update })
}
