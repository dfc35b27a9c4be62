//! Decides what a member does before its service stops: a primary switches over first.
//!
//! Like any other switchover, this one is canceled by the primary if it stalls. This module picks the
//! successor, tries the next one on failure, and gives up when none is left. It then waits for the new term
//! to open, because that might require this member as a voter or as a standby.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::{Change, Command};
use cluster::report::{Progress, Report};
use cluster::state::{Phase, Switchover};
use cluster::{Lsn, MemberId, NodeId, Term, Time};

use crate::election::switchover::Successors;
use crate::state::{ClusterSnapshot, REACHABLE_MS};

/// How long a standby whose agent is reachable may take to appear as streaming.
const CANDIDATE_WAIT: Duration = Duration::from_secs(1);
/// Once this server has stopped, how long to wait for a new term that is making no progress.
const TAKEOVER_STALL: Duration = Duration::from_secs(10);
/// How long to wait for a switchover that is making no progress. The limit is reached only if the switchover
/// cannot be canceled.
const SWITCHOVER_STALL: Duration = Duration::from_secs(300);
/// The number of new terms that a stopping member waits for. Repeatedly failing elections do not count as
/// progress.
const TERMS_MAX: u64 = 2;

/// What the stopping member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShutdownStep {
    Wait,
    /// Request a switchover to this member, unless it is stopping too. Returned once per member and term.
    SwitchTo(NodeId),
    /// Cancel the pending switchover, for this reason. Returned once per switchover.
    Cancel(String),
    /// The shutdown can proceed. The string gives the reason.
    Stop(&'static str),
}

/// What a stopping member remembers between two steps.
#[derive(Debug, Default)]
pub struct Shutdown {
    /// The last term in which this member was the primary.
    led: Option<Term>,
    tried: BTreeSet<NodeId>,
    /// `asked_ms` of the switchover that was cancelled last.
    cancelled: Option<u64>,
    /// The last observed progress, and when it was made.
    advanced: Option<(Milestone, Time)>,
}

/// The values whose change counts as progress of a switchover.
#[derive(Debug, PartialEq, Eq)]
struct Milestone {
    term: Term,
    phase: Phase,
    target: Option<Switchover>,
    resigned: bool,
    /// The current work of the primary or the elected member.
    work: Option<Progress>,
    /// How far the elected member has replayed.
    replay: Option<Lsn>,
}

impl Shutdown {
    /// The next step of `me`. `wall_ms` is Unix milliseconds, for scheduled switchovers.
    pub fn step(
        &mut self,
        snapshot: ClusterSnapshot<'_>,
        me: &NodeId,
        now: Time,
        wall_ms: u64,
    ) -> ShutdownStep {
        let leadership = &snapshot.state.leadership;
        let open = leadership.phase == Phase::Open;
        let due = leadership.target.as_ref().filter(|t| open && t.at_ms.is_none_or(|at| at <= wall_ms));
        let resigned = report(snapshot, me).is_some_and(|r| r.promises.resigned >= leadership.term);
        let idle = self.idle_for(snapshot, resigned, now);
        if !(open && snapshot.state.is_led_by(me)) {
            let to_us = due.filter(|t| t.to.as_ref() == Some(me));
            let cancel = to_us.and_then(|t| self.cancel(t, format!("{me} is being stopped")));
            return cancel.unwrap_or_else(|| self.await_successor(snapshot, me, idle));
        }
        if self.led.replace(leadership.term) != Some(leadership.term) {
            self.tried.clear();
        }
        // No switchover is accepted while the primary is stopping for a cutover.
        if resigned || snapshot.state.is_cutting_over() {
            return wait(snapshot, me, idle < TAKEOVER_STALL);
        }
        let Some(target) = due else { return self.begin(snapshot, me, idle) };
        match target.to.as_ref().filter(|to| report(snapshot, to).is_none()) {
            Some(gone) => self
                .cancel(target, format!("{gone} is not reachable"))
                .unwrap_or(ShutdownStep::Stop("the switchover target is unreachable")),
            None => wait(snapshot, me, idle < SWITCHOVER_STALL),
        }
    }

    fn await_successor(&self, snapshot: ClusterSnapshot<'_>, me: &NodeId, idle: Duration) -> ShutdownStep {
        let leadership = &snapshot.state.leadership;
        match self.led {
            None => ShutdownStep::Stop("this member is not the primary"),
            Some(_) if leadership.phase == Phase::Open => {
                ShutdownStep::Stop("another member is the primary now")
            }
            Some(led) => wait(snapshot, me, idle < TAKEOVER_STALL && leadership.term.0 <= led.0 + TERMS_MAX),
        }
    }

    fn begin(&mut self, snapshot: ClusterSnapshot<'_>, me: &NodeId, idle: Duration) -> ShutdownStep {
        if snapshot.state.leadership.paused {
            return ShutdownStep::Stop("failover is paused");
        }
        let candidates = self.candidates(snapshot, me);
        let Some(successor) = best(snapshot, me, &candidates) else {
            let may_appear = !candidates.is_empty() && idle < CANDIDATE_WAIT;
            return if may_appear {
                ShutdownStep::Wait
            } else {
                ShutdownStep::Stop("no standby can take over")
            };
        };
        // Cancel a switchover that is scheduled for later. The next term would discard it anyway.
        if let Some(later) = &snapshot.state.leadership.target {
            let why = format!("{me} is being stopped and switches over now");
            return self
                .cancel(later, why)
                .unwrap_or(ShutdownStep::Stop("a scheduled switchover could not be canceled"));
        }
        self.tried.insert(successor.clone());
        ShutdownStep::SwitchTo(successor)
    }

    /// Reachable members that may become the primary and have not been tried.
    fn candidates(&self, snapshot: ClusterSnapshot<'_>, me: &NodeId) -> Vec<MemberId> {
        let fit = snapshot.state.members.iter().filter(|(_, m)| m.is_data_voter() && m.leads());
        let new = fit.filter(|(n, _)| *n != me && !self.tried.contains(*n) && report(snapshot, n).is_some());
        new.filter_map(|(n, _)| snapshot.state.member_id(n)).collect()
    }

    fn cancel(&mut self, target: &Switchover, why: String) -> Option<ShutdownStep> {
        (self.cancelled.replace(target.asked_ms) != Some(target.asked_ms))
            .then_some(ShutdownStep::Cancel(why))
    }

    /// How long the switchover or election has made no progress.
    fn idle_for(&mut self, snapshot: ClusterSnapshot<'_>, resigned: bool, now: Time) -> Duration {
        let leadership = &snapshot.state.leadership;
        let leader = leadership.leader.as_ref().and_then(|l| report(snapshot, &l.node));
        let elected = leader.filter(|_| leadership.phase == Phase::Elected);
        let milestone = Milestone {
            term: leadership.term,
            phase: leadership.phase,
            target: leadership.target.clone(),
            resigned,
            work: leader.and_then(|r| r.progress.clone()),
            replay: elected.and_then(|r| r.server.as_ref()).map(|s| s.replay),
        };
        self.advanced.take_if(|(before, _)| *before != milestone);
        now.since(self.advanced.get_or_insert((milestone, now)).1)
    }
}

fn report<'a>(snapshot: ClusterSnapshot<'a>, node: &NodeId) -> Option<&'a Report> {
    snapshot.reports.get(node).filter(|(_, age)| *age < REACHABLE_MS).map(|(report, _)| report)
}

fn wait(snapshot: ClusterSnapshot<'_>, me: &NodeId, advances: bool) -> ShutdownStep {
    if !snapshot.reports.keys().any(|node| node != me && report(snapshot, node).is_some()) {
        return ShutdownStep::Stop("no other member is reachable");
    }
    if advances { ShutdownStep::Wait } else { ShutdownStep::Stop("the switchover makes no progress") }
}

/// Chooses the switchover target. Unlike in an operator's switchover, replay lag or a missing logical slot
/// does not rule a candidate out, because the alternative is a failover, which is worse.
fn best(snapshot: ClusterSnapshot<'_>, me: &NodeId, candidates: &[MemberId]) -> Option<NodeId> {
    let successors = Successors { state: snapshot.state, leading: report(snapshot, me)?.leading.as_ref() };
    let mut state = snapshot.state.clone();
    state.leadership.target = None;
    let accepted = |id: &&MemberId| {
        let change = Change::Switchover { to: Some(id.node.clone()), at_ms: None, grace_ms: None };
        state.apply(&Command { at_ms: 0, by: me.clone(), change }).is_ok()
    };
    let streaming = candidates.iter().filter(|id| successors.lag_bytes(id).is_some());
    let ready: Vec<MemberId> = streaming.filter(accepted).cloned().collect();
    let lacks_slot =
        |id: &MemberId| report(snapshot, &id.node).and_then(|r| r.server.as_ref()?.lacking_slot()).is_some();
    let server = |id: &MemberId| snapshot.server_of(id);
    let complete = successors.choose(ready.iter().filter(|id| !lacks_slot(id)).cloned(), server);
    complete.or_else(|| successors.choose(ready.into_iter(), server)).map(|id| id.node)
}
