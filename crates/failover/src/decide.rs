//! One rule a line, first match wins.

use core::time::Duration;

use cluster::command::{Change, Member, MemberState, Trigger};
use cluster::mutant::{Mutant, on};
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{Action, Term};

use crate::election::{ballot, fast_forward, fencing, stuck, suspicion, switchover};
use crate::operations::{level, plans, restart};
use crate::replication::{rejoin, sync_standbys};
use crate::standby_cluster;
use crate::state::View;
use crate::verdict::{Verdict, Waiting};

/// What an agent should do now.
#[must_use]
pub fn decide(view: &View<'_>) -> Verdict {
    let decided = RULES.iter().find_map(|(rule, says)| says(view).map(|v| Verdict { rule, ..v }));
    decided.unwrap_or_else(|| Verdict { rule: "rejoin", ..rejoin::rejoin(view) })
}

type Rule = (&'static str, fn(&View<'_>) -> Option<Verdict>);

/// In this order; where none says anything, a member (re)joins its leader.
const RULES: [Rule; 15] = [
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
fn unknown(view: &View<'_>) -> Option<Verdict> {
    (!view.state.exists()).then(|| Verdict::wait(Waiting::Cluster))
}

/// Not a member: whatever runs here must not.
fn outsider(view: &View<'_>) -> Option<Verdict> {
    let record = view.my_member();
    let written_off = record.is_some_and(|m| m.state == MemberState::WrittenOff);
    let member = record.is_some_and(Member::has_seat);
    if member && !written_off {
        return None;
    }
    let runs = !matches!(view.server_state(), ServerState::Down | ServerState::Empty);
    let resigned = view.me.vows.resigned;
    let promised = view.me.vows.promising_up_to();
    if runs || (written_off && resigned < promised) {
        return Some(Verdict::act(view, Action::Fence { term: promised }));
    }
    let settled = view.phase() == Phase::Open || view.state.standby().is_some();
    let me = view.my_id().filter(|_| written_off && settled);
    match me {
        Some(member) => Some(Verdict::ask(Change::Reincarnate { member })),
        None => Some(Verdict::wait(Waiting::Membership)),
    }
}

/// Two stores were founded apart: no server runs under either until an operator has decided.
fn contested(view: &View<'_>) -> Option<Verdict> {
    let rival = view.state.contested?;
    let why = Waiting::Operator(alloc::format!(
        "another store was founded anew beside this one ({rival}); 'tanist force-new-store' on the side that is to stay"
    ));
    if matches!(view.server_state(), ServerState::Down | ServerState::Empty) {
        return Some(Verdict::wait(why));
    }
    let action = Action::Fence { term: view.me.vows.promising_up_to() };
    Some(Verdict { waiting: Some(why), ..Verdict::act(view, action) })
}

/// A witness promises, judges silence, and has no server. One that keeps WAL goes the
/// way of a standby: it has an ack path to be cut and a position to tell.
fn witness(view: &View<'_>) -> Option<Verdict> {
    if view.me.kind.keeps_wal() {
        return None;
    }
    if view.state.rds.is_some() {
        // Its terms are decided in `rds`, and there is no leader who would raise the level.
        return Some(Verdict { command: level::raise(view), ..Verdict::default() });
    }
    let promise = (view.me.vows.promise < view.term()).then_some(view.term());
    if view.state.standby().is_some() {
        return Some(Verdict { promise, ..Verdict::default() });
    }
    let stuck = stuck::begin_term(view).or_else(|| resigned(view));
    let elect =
        (view.phase() == Phase::Revoking && ballot::is_our_turn(view)).then(|| ballot::ballot(view).ok());
    let command = elect.flatten().or_else(|| suspicion::begin_term(view)).or(stuck);
    Some(Verdict { promise, command, ..Verdict::default() })
}

fn first_probe(view: &View<'_>) -> Option<Verdict> {
    view.me.server.is_none().then(|| Verdict::wait(Waiting::FirstProbe))
}

/// News will say what to do; if none come, the guard's deadline ends the server.
fn overtaken(view: &View<'_>) -> Option<Verdict> {
    view.is_overtaken().then(|| Verdict::wait(Waiting::News))
}

fn fence(view: &View<'_>) -> Option<Verdict> {
    fencing::fence(view).map(|action| Verdict { action: Some(action), ..Verdict::default() })
}

/// We led and our server is dead: say so, and let a term begin at once.
fn replace_resigned(view: &View<'_>) -> Option<Verdict> {
    if !view.i_lead() || view.me.vows.resigned < view.term() {
        return None;
    }
    if let Some(target) = switchover::due(view).filter(|_| view.me.vows.resigned_clean) {
        let waited =
            view.timers.resigned_since.is_some_and(|t| view.now.since(t) >= switchover::TAKE_OVER_LIMIT);
        if !waited {
            if let Some(verdict) = switchover::take_back(view) {
                return Some(verdict);
            }
            return Some(Verdict::wait(target.to.clone().map_or(Waiting::Candidate, Waiting::Successor)));
        }
    }
    let killed_because = view.me.killed_because(view.term());
    let trigger = Trigger::Resigned { leader: view.my_id()?, term: view.me.vows.resigned, killed_because };
    Some(Verdict::ask(Change::BeginTerm { term: view.term().next(), trigger }))
}

/// C2 to C4.
fn recruit_and_elect(view: &View<'_>) -> Option<Verdict> {
    if view.phase() != Phase::Revoking {
        return None;
    }
    let term = view.term();
    let copying = matches!(view.running, Some(Action::Clone { .. } | Action::Rewind { .. }));
    let mut verdict = Verdict::default();
    if copying {
        // Not broken off for it, since it has no position to give. It promises now, and
        // is recruited when the copy has ended: then its word blocks, too.
        verdict.promise = (view.me.vows.promise < term).then_some(term);
    } else if ballot::must_recruit(view) {
        return Some(Verdict::act(view, Action::Recruit { term }));
    } else if let Some(action) = fast_forward::fast_forward(view) {
        verdict = Verdict::act(view, action);
    }
    if ballot::is_our_turn(view) {
        match ballot::ballot(view) {
            Ok(change) => verdict.command = Some(change),
            Err(waiting) => verdict.waiting = Some(waiting),
        }
    }
    Some(verdict)
}

/// We were elected: open, then lead.
fn lead(view: &View<'_>) -> Option<Verdict> {
    if !view.i_lead() {
        return None;
    }
    if view.is_behind() {
        return Some(Verdict::wait(Waiting::News));
    }
    if view.server_state() == ServerState::Primary {
        return Some(if view.phase() == Phase::Open { lead_open(view) } else { open(view) });
    }
    Some(promote(view))
}

/// C5: from whatever there is to a promoted server.
fn promote(view: &View<'_>) -> Verdict {
    let (Some(election), Some(server)) = (view.state.election(), view.server()) else {
        return Verdict::wait(Waiting::FirstProbe);
    };
    let Some(rule) = view.state.newest_rule() else { return Verdict::wait(Waiting::Cluster) };
    match server.state {
        ServerState::Empty if view.term() == Term(1) => Verdict::act(view, Action::Initdb),
        ServerState::Empty => Verdict::wait(Waiting::Operator("its data directory is empty".into())),
        ServerState::Down if server.unfit => {
            Verdict::wait(Waiting::Operator(server.trouble.clone().unwrap_or_default()))
        }
        ServerState::Down => Verdict::act(view, Action::StartCut),
        // After a start that succeeded it may accept no connection until it is promoted.
        ServerState::Starting if !view.me.started => Verdict::act(view, Action::StartCut),
        // A guard that was just started has no deadline in force yet.
        ServerState::Starting | ServerState::Standby
            if fencing::needs_lease(view) && !fencing::has_lease(view) =>
        {
            Verdict::wait(Waiting::Lease)
        }
        ServerState::Starting | ServerState::Standby | ServerState::Promoting => {
            let (term, timeline) = (view.term(), election.tli);
            let (rule, sub) = (rule.rule.clone(), rule.sub);
            Verdict::act(view, Action::Promote { term, timeline, rule, sub })
        }
        ServerState::Primary => Verdict::default(),
    }
}

/// C6 and C7.
fn open(view: &View<'_>) -> Verdict {
    let (Some(rule), Some(server)) = (view.state.newest_rule(), view.server()) else {
        return Verdict::wait(Waiting::FirstProbe);
    };
    let term = view.term();
    let proven =
        view.me.proof.is_some_and(|p| p.term == term && p.sub == rule.sub) || on(Mutant::OpenedUnproven);
    let changing = view.state.own_rules().count() > 1;
    if proven && !changing {
        let switch_lsn = server.lineage.ancestors.last().map(|b| b.end).unwrap_or_default();
        let next_xid = view.me.vows.promoting.filter(|p| p.term == term).map_or(0, |p| p.next_xid);
        let (sysid, timeline, sub) = (server.sysid, server.lineage.timeline, rule.sub);
        return Verdict::ask(Change::Opened { term, sysid, timeline, switch_lsn, next_xid, sub });
    }
    let late = view.now.since(view.timers.phase_since) >= view.shrink();
    let step = if changing || late { sync_standbys::step(view) } else { None };
    match step {
        Some(sync_standbys::Step::Prove(action @ Action::ChangeRule { .. })) if changing => {
            Verdict::act(view, action)
        }
        Some(sync_standbys::Step::Ask(change)) => Verdict::ask(change),
        Some(sync_standbys::Step::Wait) => Verdict::wait(Waiting::Reads),
        Some(sync_standbys::Step::Prove(_)) | None => {
            let (rule, sub) = (rule.rule.clone(), rule.sub);
            Verdict::act(view, Action::Barrier { term, rule, sub })
        }
    }
}

/// The daily life of a leader.
fn lead_open(view: &View<'_>) -> Verdict {
    let term = view.term();
    let mut verdict = match sync_standbys::step(view) {
        Some(sync_standbys::Step::Prove(action)) => Verdict::act(view, action),
        Some(sync_standbys::Step::Ask(change)) => Verdict::ask(change),
        Some(sync_standbys::Step::Wait) => Verdict::wait(Waiting::Reads),
        None => switchover::hand_over(view).unwrap_or_default(),
    };
    if verdict.command.is_none() {
        let orderly = || restart::lead(view).or_else(|| plans::due(view)).or_else(|| level::raise(view));
        verdict.command = switchover::overdue(view).or_else(|| sync_standbys::let_go(view)).or_else(orderly);
    }
    // Also between two tries of a rule that can't be proven: others are copied from us
    // only after it, and may be the ones that it takes.
    if verdict.action.is_none() && view.me.checkpointed < term {
        verdict.action = Verdict::act(view, Action::Checkpoint { term }).action;
    }
    verdict
}

/// Somebody else leads, or should: it resigned, got stuck or is missed.
fn replace_missing(view: &View<'_>) -> Option<Verdict> {
    let change =
        resigned(view).or_else(|| stuck::begin_term(view)).or_else(|| suspicion::begin_term(view))?;
    Some(Verdict::ask(change))
}

/// The leader says that it has resigned, and nobody has begun a term yet.
fn resigned(view: &View<'_>) -> Option<Change> {
    let leader = view.other_leader()?;
    let report = view.peers.get(&leader.node).map(|h| &h.report).filter(|r| r.member == *leader)?;
    let since = view.timers.resigned_since.filter(|_| report.vows.resigned >= view.term())?;
    let planned = (switchover::due(view).is_some() && report.vows.resigned_clean) || view.state.is_demoting();
    let patience =
        if planned { switchover::TAKE_OVER_LIMIT } else { Duration::from_millis(view.turn_ms(100) + 100) };
    let waited = view.now.since(since) >= patience;
    let killed_because = report.killed_because.clone();
    let trigger = Trigger::Resigned { leader: leader.clone(), term: report.vows.resigned, killed_because };
    waited.then(|| Change::BeginTerm { term: view.term().next(), trigger })
}
