//! One rule a line, first match wins.

use core::time::Duration;

use cluster::command::{Change, Member, MemberState, Trigger};
use cluster::mutant::{Mutant, on};
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{Action, Durability, Term};

use crate::election::{ballot, fast_forward, fencing, stuck, suspicion, switchover};
use crate::operations::{level, plans, restart};
use crate::replication::rejoin;
use crate::replication::sync_standbys::{self, SyncRuleStep};
use crate::standby_cluster;
use crate::state::View;
use crate::verdict::{Decision, WaitReason};

/// What an agent should do now.
#[must_use]
pub fn decide(view: &View<'_>) -> Decision {
    let decided = RULES.iter().find_map(|(rule, says)| says(view).map(|v| Decision { rule, ..v }));
    decided.unwrap_or_else(|| Decision { rule: "rejoin", ..rejoin::rejoin(view) })
}

type DecisionRule = (&'static str, fn(&View<'_>) -> Option<Decision>);

/// In this order; where none says anything, a member (re)joins its leader.
const RULES: [DecisionRule; 15] = [
    ("unknown", unknown),
    ("outsider", outsider),
    ("contested", contested),
    ("witness", witness),
    ("first_probe", first_probe),
    ("overtaken", overtaken),
    ("follow_source", standby_cluster::follow),
    ("fence", fence),
    ("step_down", standby_cluster::step_down),
    ("replace_resigned", replace_resigned),
    ("recruit_and_elect", recruit_and_elect),
    ("lead", lead),
    ("succeed", switchover::take_over),
    ("replace_missing", replace_missing),
    ("restart", restart::follow_suit),
];

/// Nothing agreed is known (yet): nothing may be concluded.
fn unknown(view: &View<'_>) -> Option<Decision> {
    (!view.state.exists()).then(|| Decision::wait(WaitReason::Cluster))
}

/// Not a member: whatever runs here must not.
fn outsider(view: &View<'_>) -> Option<Decision> {
    let record = view.my_member();
    let written_off = record.is_some_and(|m| m.state == MemberState::WrittenOff);
    let member = record.is_some_and(Member::has_membership);
    if member && !written_off {
        return None;
    }
    let runs = !matches!(view.server_state(), ServerState::Down | ServerState::Empty);
    let resigned = view.me.vows.resigned;
    let promised = view.me.vows.promising_up_to();
    if runs || (written_off && resigned < promised) {
        return Some(Decision::act(view, Action::Fence { term: promised }));
    }
    let settled = view.phase() == Phase::Open || view.state.standby().is_some();
    let me = view.my_id().filter(|_| written_off && settled);
    match me {
        Some(member) => Some(Decision::ask(Change::Reincarnate { member })),
        None => Some(Decision::wait(WaitReason::Membership)),
    }
}

/// Two stores were founded apart: no server runs under either until an operator has decided.
fn contested(view: &View<'_>) -> Option<Decision> {
    let rival = view.state.contested?;
    let why = WaitReason::Operator(alloc::format!(
        "a conflicting state store exists ({rival}); run 'tanist force-new-store' on the side that you want \
         to keep"
    ));
    if matches!(view.server_state(), ServerState::Down | ServerState::Empty) {
        return Some(Decision::wait(why));
    }
    let action = Action::Fence { term: view.me.vows.promising_up_to() };
    Some(Decision { waiting: Some(why), ..Decision::act(view, action) })
}

/// A witness promises, judges silence, and has no server. One that keeps WAL goes the
/// way of a standby: it has an ack path to be cut and a position to tell.
fn witness(view: &View<'_>) -> Option<Decision> {
    if view.me.kind.keeps_wal() {
        return None;
    }
    if view.state.rds.is_some() {
        // Its terms are decided in `rds`, and there is no leader who would raise the level.
        return Some(Decision { command: level::raise(view), ..Decision::default() });
    }
    let promise = (view.me.vows.promise < view.term()).then_some(view.term());
    if view.state.standby().is_some() {
        return Some(Decision { promise, ..Decision::default() });
    }
    let stuck = stuck::begin_term(view).or_else(|| resigned(view));
    let elect =
        (view.phase() == Phase::Revoking && ballot::is_our_turn(view)).then(|| ballot::ballot(view).ok());
    let command = elect.flatten().or_else(|| suspicion::begin_term(view)).or(stuck);
    Some(Decision { promise, command, ..Decision::default() })
}

fn first_probe(view: &View<'_>) -> Option<Decision> {
    view.me.server.is_none().then(|| Decision::wait(WaitReason::FirstProbe))
}

/// News will say what to do; if none come, the guard's deadline ends the server.
fn overtaken(view: &View<'_>) -> Option<Decision> {
    view.is_overtaken().then(|| Decision::wait(WaitReason::News))
}

fn fence(view: &View<'_>) -> Option<Decision> {
    fencing::fence(view).map(|action| Decision { action: Some(action), ..Decision::default() })
}

/// We led and our server is dead: say so, and let a term begin at once.
fn replace_resigned(view: &View<'_>) -> Option<Decision> {
    if !view.i_lead() || view.me.vows.resigned < view.term() {
        return None;
    }
    if let Some(target) = switchover::due(view).filter(|_| view.me.vows.resigned_clean) {
        let waited =
            view.timers.resigned_since.is_some_and(|t| view.now.since(t) >= switchover::TAKE_OVER_LIMIT);
        if !waited {
            if let Some(decision) = switchover::take_back(view) {
                return Some(decision);
            }
            return Some(Decision::wait(
                target.to.clone().map_or(WaitReason::Candidate, WaitReason::Successor),
            ));
        }
    }
    let killed_because = view.me.killed_because(view.term());
    let trigger = Trigger::Resigned { leader: view.my_id()?, term: view.me.vows.resigned, killed_because };
    Some(Decision::ask(Change::BeginTerm { term: view.term().next(), trigger }))
}

/// C2 to C4.
fn recruit_and_elect(view: &View<'_>) -> Option<Decision> {
    if view.phase() != Phase::Revoking {
        return None;
    }
    let term = view.term();
    let copying = matches!(view.running, Some(Action::Clone { .. } | Action::Rewind { .. }));
    let mut decision = Decision::default();
    if copying {
        // Not broken off for it, since it has no position to give. It promises now, and
        // is recruited when the copy has ended: then its word blocks, too.
        decision.promise = (view.me.vows.promise < term).then_some(term);
    } else if ballot::must_recruit(view) {
        return Some(Decision::act(view, Action::Recruit { term }));
    } else if let Some(action) = fast_forward::fast_forward(view) {
        decision = Decision::act(view, action);
    }
    if ballot::is_our_turn(view) {
        match ballot::ballot(view) {
            Ok(change) => decision.command = Some(change),
            Err(waiting) => decision.waiting = Some(waiting),
        }
    }
    Some(decision)
}

/// We were elected: open, then lead.
fn lead(view: &View<'_>) -> Option<Decision> {
    if !view.i_lead() {
        return None;
    }
    if view.is_behind() {
        return Some(Decision::wait(WaitReason::News));
    }
    if view.server_state() == ServerState::Primary {
        return Some(if view.phase() == Phase::Open { lead_open(view) } else { open(view) });
    }
    Some(promote(view))
}

/// C5: from whatever there is to a promoted server.
fn promote(view: &View<'_>) -> Decision {
    let (Some(election), Some(server)) = (view.state.election(), view.server()) else {
        return Decision::wait(WaitReason::FirstProbe);
    };
    let Some(rule) = view.state.newest_rule() else { return Decision::wait(WaitReason::Cluster) };
    match server.state {
        ServerState::Empty if view.term() == Term(1) => Decision::act(view, Action::Initdb),
        ServerState::Empty => Decision::wait(WaitReason::Operator("the data directory is empty".into())),
        ServerState::Down if server.unfit => {
            Decision::wait(WaitReason::Operator(server.trouble.clone().unwrap_or_default()))
        }
        ServerState::Down => Decision::act(view, Action::StartCut),
        // After a start that succeeded it may accept no connection until it is promoted.
        ServerState::Starting if !view.me.started => Decision::act(view, Action::StartCut),
        // A guard that was just started has no deadline in force yet.
        ServerState::Starting | ServerState::Standby
            if fencing::needs_lease(view) && !fencing::has_lease(view) =>
        {
            Decision::wait(WaitReason::Lease)
        }
        ServerState::Starting | ServerState::Standby | ServerState::Promoting => {
            let (term, timeline) = (view.term(), election.tli);
            let (rule, sub) = (rule.rule.clone(), rule.sub);
            Decision::act(view, Action::Promote { term, timeline, rule, sub })
        }
        ServerState::Primary => Decision::default(),
    }
}

/// C6 and C7.
fn open(view: &View<'_>) -> Decision {
    let (Some(rule), Some(server)) = (view.state.newest_rule(), view.server()) else {
        return Decision::wait(WaitReason::FirstProbe);
    };
    let term = view.term();
    let proven =
        view.me.proof.is_some_and(|p| p.term == term && p.sub == rule.sub) || on(Mutant::OpenedUnproven);
    let changing = view.state.own_rules().count() > 1;
    if proven && !changing {
        let switch_lsn = server.lineage.ancestors.last().map(|b| b.end).unwrap_or_default();
        let next_xid = view.me.vows.promoting.filter(|p| p.term == term).map_or(0, |p| p.next_xid);
        let (sysid, timeline, sub) = (server.sysid, server.lineage.timeline, rule.sub);
        return Decision::ask(Change::Opened { term, sysid, timeline, switch_lsn, next_xid, sub });
    }
    let late = view.now.since(view.timers.phase_since) >= view.shrink();
    let step = if changing || late { sync_standbys::step(view) } else { None };
    match step {
        Some(SyncRuleStep::Prove(action @ Action::ChangeRule { .. })) if changing => {
            change_rule(view, action)
        }
        Some(SyncRuleStep::Ask(change)) => Decision::ask(change),
        Some(SyncRuleStep::Wait) => Decision::wait(WaitReason::Reads),
        Some(SyncRuleStep::Prove(_)) | None => {
            let (rule, sub) = (rule.rule.clone(), rule.sub);
            Decision::act(view, Action::Barrier { term, rule, sub })
        }
    }
}

/// M2. An async rule replaces another only once the guard's deadline is within the lease (C-26). Until
/// then the older rule stays in force and active, so an election has to block it too.
fn change_rule(view: &View<'_>, action: Action) -> Decision {
    let to_async = view.state.own_rules().count() > 1
        && view.state.newest_rule().is_some_and(|r| r.mode == Durability::Async);
    if to_async && fencing::may_outlive_lease(view) {
        return Decision::wait(WaitReason::Lease);
    }
    Decision::act(view, action)
}

/// The daily life of a leader.
fn lead_open(view: &View<'_>) -> Decision {
    let term = view.term();
    let mut decision = match sync_standbys::step(view) {
        Some(SyncRuleStep::Prove(action)) => change_rule(view, action),
        Some(SyncRuleStep::Ask(change)) => Decision::ask(change),
        Some(SyncRuleStep::Wait) => Decision::wait(WaitReason::Reads),
        None => switchover::hand_over(view).unwrap_or_default(),
    };
    if decision.command.is_none() {
        let orderly = || restart::lead(view).or_else(|| plans::due(view)).or_else(|| level::raise(view));
        decision.command = switchover::overdue(view).or_else(|| sync_standbys::let_go(view)).or_else(orderly);
    }
    // Also between two tries of a rule that can't be proven: others are copied from us
    // only after it, and may be the ones that it takes.
    if decision.action.is_none() && view.me.checkpointed < term {
        decision.action = Decision::act(view, Action::Checkpoint { term }).action;
    }
    decision
}

/// Somebody else leads, or should: it resigned, got stuck or is missed.
fn replace_missing(view: &View<'_>) -> Option<Decision> {
    let change =
        resigned(view).or_else(|| stuck::begin_term(view)).or_else(|| suspicion::begin_term(view))?;
    Some(Decision::ask(change))
}

/// The leader says that it has resigned, and nobody has begun a term yet.
fn resigned(view: &View<'_>) -> Option<Change> {
    let leader = view.other_leader()?;
    let report = view.peers.get(&leader.node).map(|h| &h.report).filter(|r| r.member == *leader)?;
    let since = view.timers.resigned_since.filter(|_| report.vows.resigned >= view.term())?;
    let planned = (switchover::due(view).is_some() && report.vows.resigned_clean) || view.state.is_demoting();
    let timeout =
        if planned { switchover::TAKE_OVER_LIMIT } else { Duration::from_millis(view.turn_ms(100) + 100) };
    let waited = view.now.since(since) >= timeout;
    let killed_because = report.killed_because.clone();
    let trigger = Trigger::Resigned { leader: leader.clone(), term: report.vows.resigned, killed_because };
    waited.then(|| Change::BeginTerm { term: view.term().next(), trigger })
}
