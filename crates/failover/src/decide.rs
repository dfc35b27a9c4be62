//! Decides an agent's next step from an ordered list of rules. The first rule that applies wins.

use core::time::Duration;

use cluster::command::{Change, Member, MemberState, Trigger};
use cluster::mutant::{Mutant, on};
use cluster::report::ServerState;
use cluster::state::{Phase, SALVAGE_LEVEL};
use cluster::{Action, Durability, Term};

use crate::election::{ballot, fast_forward, fencing, stuck, suspicion, switchover};
use crate::operations::{level, plans, restart};
use crate::replication::rejoin;
use crate::replication::sync_standbys::{self, SyncRuleStep};
use crate::state::View;
use crate::verdict::{Decision, WaitReason};
use crate::{cutover, standby_cluster};

/// What an agent should do now.
#[must_use]
pub fn decide(view: &View<'_>) -> Decision {
    let decided = RULES.iter().find_map(|(rule, says)| says(view).map(|v| Decision { rule, ..v }));
    decided.unwrap_or_else(|| Decision { rule: "rejoin", ..rejoin::rejoin(view) })
}

type DecisionRule = (&'static str, fn(&View<'_>) -> Option<Decision>);

/// The rules by priority. If none applies, the member follows the primary (`rejoin`).
const RULES: [DecisionRule; 17] = [
    ("unknown", unknown),
    ("outsider", outsider),
    ("contested", contested),
    ("witness", witness),
    ("first_probe", first_probe),
    ("overtaken", overtaken),
    ("follow_source", follow_source),
    ("fence", fence),
    ("cut_over", cut_over),
    ("started_as_primary", rejoin::started_as_primary),
    ("step_down", standby_cluster::step_down),
    ("replace_resigned", replace_resigned),
    ("recruit_and_elect", recruit_and_elect),
    ("lead", lead),
    ("succeed", switchover::take_over),
    ("replace_missing", replace_missing),
    ("restart", restart::standby_step),
];

/// Does nothing until the cluster state is known.
fn unknown(view: &View<'_>) -> Option<Decision> {
    (!view.state.exists()).then(|| Decision::wait(WaitReason::Cluster))
}

/// Kills PostgreSQL on a host that is not a member. A member that was declared dead then asks to rejoin under
/// a new member ID.
fn outsider(view: &View<'_>) -> Option<Decision> {
    let record = view.my_member();
    let written_off = record.is_some_and(|m| m.state == MemberState::WrittenOff);
    let member = record.is_some_and(Member::has_membership);
    if member && !written_off {
        return None;
    }
    let runs = !matches!(view.server_state(), ServerState::Down | ServerState::Empty);
    let resigned = view.me.promises.resigned;
    let promised = view.me.promises.highest_term();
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

/// Keeps PostgreSQL stopped while two state stores created by `force-new-store` conflict, until an operator
/// chooses one.
fn contested(view: &View<'_>) -> Option<Decision> {
    let rival = view.state.contested?;
    let why = WaitReason::Operator(alloc::format!(
        "a conflicting state store exists ({rival}); run 'tanist force-new-store' on the side that you want \
         to keep"
    ));
    if matches!(view.server_state(), ServerState::Down | ServerState::Empty) {
        return Some(Decision::wait(why));
    }
    let action = Action::Fence { term: view.me.promises.highest_term() };
    Some(Decision { waiting: Some(why), ..Decision::act(view, action) })
}

/// A plain witness has no server, so it only takes part in pre-votes and elections. A WAL witness skips this
/// rule and behaves like a standby.
fn witness(view: &View<'_>) -> Option<Decision> {
    if view.me.kind.keeps_wal() {
        return None;
    }
    if view.state.rds.is_some() {
        // Module `rds` decides the failovers. With no primary agent, any observer raises the compatibility
        // level.
        return Some(Decision { command: level::raise(view), ..Decision::default() });
    }
    let promise = (view.me.promises.promise < view.term()).then_some(view.term());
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

/// Waits if the cluster state predates the local server's promotion. If no newer state arrives, the guard
/// kills the server at its deadline.
fn overtaken(view: &View<'_>) -> Option<Decision> {
    view.is_overtaken().then(|| Decision::wait(WaitReason::NewerState))
}

/// A standby cluster has no primary to raise the compatibility level, so any member does.
fn follow_source(view: &View<'_>) -> Option<Decision> {
    let mut decision = standby_cluster::follow(view)?;
    decision.command = decision.command.or_else(|| level::raise(view));
    Some(decision)
}

fn fence(view: &View<'_>) -> Option<Decision> {
    fencing::fence(view).map(|action| Decision { action: Some(action), ..Decision::default() })
}

/// Takes part in a major upgrade or a restore in place, while still watching for a failure of the primary.
fn cut_over(view: &View<'_>) -> Option<Decision> {
    let mut decision = cutover::decide(view)?;
    decision.command = decision.command.or_else(|| replace_missing(view)?.command);
    Some(decision)
}

/// Begins a new term after this primary has stepped down. In a switchover, the target first gets time to take
/// over.
fn replace_resigned(view: &View<'_>) -> Option<Decision> {
    if !view.i_lead() || view.me.promises.resigned < view.term() {
        return None;
    }
    if let Some(target) = switchover::due(view).filter(|_| view.me.promises.resigned_clean) {
        let waited =
            view.timers.resigned_since.is_some_and(|t| view.now.since(t) >= switchover::TAKE_OVER_LIMIT);
        if !waited {
            if let Some(decision) = switchover::reelect_self(view) {
                return Some(decision);
            }
            return Some(Decision::wait(
                target.to.clone().map_or(WaitReason::Candidate, WaitReason::Successor),
            ));
        }
    }
    let killed_because = view.me.killed_because(view.term());
    let trigger =
        Trigger::Resigned { leader: view.my_id()?, term: view.me.promises.resigned, killed_because };
    Some(Decision::ask(Change::BeginTerm { term: view.term().next(), trigger }))
}

/// Stops acknowledging WAL, reports the local WAL position, and proposes a candidate once that is safe.
fn recruit_and_elect(view: &View<'_>) -> Option<Decision> {
    if view.phase() != Phase::Revoking {
        return None;
    }
    let term = view.term();
    let copying = matches!(view.running, Some(Action::Clone { .. } | Action::Rewind { .. }));
    let mut decision = Decision::default();
    if copying {
        // Do not interrupt a rebuild, since the member has no WAL position to report anyway. The member makes
        // its election promise now. The promise counts only after the rebuild, when the member joins the
        // election.
        decision.promise = (view.me.promises.promise < term).then_some(term);
    } else if ballot::must_recruit(view) {
        return Some(Decision::act(view, Action::Recruit { term }));
    } else if let Some(action) = fast_forward::fast_forward(view) {
        decision = Decision::act(view, action);
    }
    if ballot::is_our_turn(view) {
        match ballot::ballot(view) {
            Ok(change) => decision.command = Some(change),
            Err(waiting) => {
                // The election, or the operator's way around it, may need a higher level.
                decision.command = level::raise(view).filter(|_| view.state.level < SALVAGE_LEVEL);
                decision.waiting = Some(waiting);
            }
        }
    }
    Some(decision)
}

/// On the elected member: promotes the server, opens the term, and then runs the primary.
fn lead(view: &View<'_>) -> Option<Decision> {
    if !view.i_lead() {
        return None;
    }
    if view.is_behind() {
        return Some(Decision::wait(WaitReason::NewerState));
    }
    if view.server_state() == ServerState::Primary {
        return Some(if view.phase() == Phase::Open { lead_open(view) } else { open(view) });
    }
    Some(promote(view))
}

/// Creates or starts the elected member's server as needed, and promotes it.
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
        ServerState::Down => Decision::act(view, Action::StartDisconnected),
        // Do not repeat a successful start: the server may refuse connections until it is promoted.
        ServerState::Starting if !view.me.started => Decision::act(view, Action::StartDisconnected),
        // In `async` mode, acquire the lease before promoting, because a newly started guard has no fencing
        // deadline yet.
        ServerState::Starting | ServerState::Standby
            if fencing::needs_lease(view) && !fencing::has_lease(view) =>
        {
            Decision::wait(WaitReason::Lease)
        }
        ServerState::Starting | ServerState::Standby | ServerState::Promoting => {
            let (term, timeline) = (view.term(), election.tli);
            let (rule, rule_number) = (rule.rule.clone(), rule.rule_number);
            Decision::act(view, Action::Promote { term, timeline, rule, rule_number })
        }
        ServerState::Primary => Decision::default(),
    }
}

/// Waits for the synchronous standbys to flush a WAL record written after the promotion, then proposes
/// `Opened`.
fn open(view: &View<'_>) -> Decision {
    let (Some(rule), Some(server)) = (view.state.newest_rule(), view.server()) else {
        return Decision::wait(WaitReason::FirstProbe);
    };
    let term = view.term();
    let proven = view.me.proof.is_some_and(|p| p.term == term && p.rule_number == rule.rule_number)
        || on(Mutant::OpenedUnproven);
    let changing = view.state.current_term_rules().count() > 1;
    if proven && !changing {
        let switch_lsn = server.lineage.ancestors.last().map(|b| b.end).unwrap_or_default();
        let next_xid = view.me.promises.promoting.filter(|p| p.term == term).map_or(0, |p| p.next_xid);
        let (sysid, timeline, rule_number) = (server.sysid, server.lineage.timeline, rule.rule_number);
        return Decision::ask(Change::Opened { term, sysid, timeline, switch_lsn, next_xid, rule_number });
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
            let (rule, rule_number) = (rule.rule.clone(), rule.rule_number);
            Decision::act(view, Action::Barrier { term, rule, rule_number })
        }
    }
}

/// Applies a synchronous replication rule to PostgreSQL. A change to `async` waits until the guard's deadline
/// is no later than the end of the primary's lease. Until then the old rule stays in effect, and elections
/// must still account for it.
fn change_rule(view: &View<'_>, action: Action) -> Decision {
    let to_async = view.state.current_term_rules().count() > 1
        && view.state.newest_rule().is_some_and(|r| r.mode == Durability::Async);
    if to_async && fencing::may_outlive_lease(view) {
        return Decision::wait(WaitReason::Lease);
    }
    Decision::act(view, action)
}

/// The primary's routine work: synchronous standbys, switchovers, removals, restarts and scheduled tasks.
fn lead_open(view: &View<'_>) -> Decision {
    let term = view.term();
    let mut decision = match sync_standbys::step(view) {
        Some(SyncRuleStep::Prove(action)) => change_rule(view, action),
        Some(SyncRuleStep::Ask(change)) => Decision::ask(change),
        Some(SyncRuleStep::Wait) => Decision::wait(WaitReason::Reads),
        None => switchover::hand_over(view).or_else(|| cutover::shut_down(view)).unwrap_or_default(),
    };
    if decision.command.is_none() {
        let orderly = || restart::lead(view).or_else(|| plans::due(view)).or_else(|| level::raise(view));
        decision.command = switchover::overdue(view)
            .or_else(|| cutover::overdue(view))
            .or_else(|| sync_standbys::finish_removal(view))
            .or_else(orderly)
            .or_else(|| plans::restart_standby(view));
    }
    // Run the checkpoint even between attempts to change the synchronous standbys. Clones wait for this
    // checkpoint, and the change of standbys might be waiting for those clones.
    if decision.action.is_none() && view.me.checkpointed < term {
        decision.action = Decision::act(view, Action::Checkpoint { term }).action;
    }
    decision
}

/// Begins a new term if the primary has resigned, is stuck in its promotion, or is unreachable.
fn replace_missing(view: &View<'_>) -> Option<Decision> {
    let change =
        resigned(view).or_else(|| stuck::begin_term(view)).or_else(|| suspicion::begin_term(view))?;
    Some(Decision::ask(change))
}

/// Begins a new term if the primary has reported its resignation but has not begun one itself in time.
fn resigned(view: &View<'_>) -> Option<Change> {
    let leader = view.other_leader()?;
    let report = view.peers.get(&leader.node).map(|h| &h.report).filter(|r| r.member == *leader)?;
    let since = view.timers.resigned_since.filter(|_| report.promises.resigned >= view.term())?;
    let planned =
        (switchover::due(view).is_some() && report.promises.resigned_clean) || view.state.is_demoting();
    let timeout =
        if planned { switchover::TAKE_OVER_LIMIT } else { Duration::from_millis(view.turn_ms(100) + 100) };
    let waited = view.now.since(since) >= cutover::pause_limit(view).unwrap_or(timeout);
    let killed_because = report.killed_because.clone();
    let trigger =
        Trigger::Resigned { leader: leader.clone(), term: report.promises.resigned, killed_because };
    waited.then(|| Change::BeginTerm { term: view.term().next(), trigger })
}
