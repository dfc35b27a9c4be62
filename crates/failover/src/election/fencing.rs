//! Decides when to kill the local server, and sets the deadline at which the guard kills it.
//!
//! To *fence* a term is to kill all server processes and flush the resignation before reporting it. A member
//! fences every past term that it won, even one that never opened. Without that resignation, one lost host
//! could block all later elections.

use core::time::Duration;

use cluster::command::{Kind, MemberState};
use cluster::mutant::{Mutant, on};
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{Action, ClusterState, Durability, NodeId, Term, Time, Timeline};

use crate::election::volumes;
use crate::replication::isolation;
use crate::state::View;

/// A postmaster that is unresponsive for this long is killed. The limit exceeds `timing.patience_ms` and
/// grows with it, so that a host that is merely slow is left alone.
const HUNG_LIMIT: Duration = Duration::from_millis(3500);

/// The extra time that an overloaded primary gets to send WAL to its standbys, because its walsenders must
/// also wait for a CPU.
const OVERLOAD_LIMIT: Duration = Duration::from_secs(120);

/// A deadline that never passes: about 139 years after the host started.
pub const NEVER: Time = Time(Duration::from_millis(1 << 42));

/// The `Fence` action, if the local server must be killed or this member must step down as the primary of a
/// term.
#[must_use]
pub fn fence(view: &View<'_>) -> Option<Action> {
    if view.i_lead() { fence_leader(view) } else { fence_non_primary(view) }
}

/// Fences a member that is not the primary if its server is writable, as after a manual `pg_promote()`, or if
/// it has not yet stepped down from an earlier term.
fn fence_non_primary(view: &View<'_>) -> Option<Action> {
    let resigned = view.me.promises.resigned;
    let elected = view.my_id().and_then(|me| view.state.last_elected(&me)).unwrap_or(Term(0));
    let read_write = matches!(view.server_state(), ServerState::Primary | ServerState::Promoting);
    // Only a stopped server shows whether anything was committed after a manual promotion.
    let is_unexamined = view.server_state() == ServerState::Standby
        && view.manual_promotion().is_some()
        && view.me.rebuilt != view.term()
        && view.me.promises.rebuilding.is_none();
    if read_write || is_unexamined || (resigned < elected && !on(Mutant::QuietPast)) {
        return Some(Action::Fence { term: elected.max(resigned) });
    }
    None
}

/// On the primary: resigns the current term if the server has crashed or `reason_to_kill` returns a reason.
fn fence_leader(view: &View<'_>) -> Option<Action> {
    let term = view.term();
    if view.me.promises.resigned >= term {
        let read_write = matches!(view.server_state(), ServerState::Primary | ServerState::Promoting);
        return read_write.then_some(Action::Fence { term });
    }
    let promoted = view.me.promises.promoting.is_some_and(|p| p.term == term);
    // The promotion is recorded before the server changes state, so wait for the action to finish.
    let busy = matches!(view.running, Some(Action::Promote { .. }));
    let ended = matches!(view.server_state(), ServerState::Empty | ServerState::Down | ServerState::Starting);
    let crashed = ended && promoted && !busy && !on(Mutant::CrashUnfenced);
    (crashed || reason_to_kill(view).is_some()).then_some(Action::Fence { term })
}

/// The term in which `action` kills the server, and why. A switchover does so only if its shutdown stalls.
pub(crate) fn kill_by(view: &View<'_>, action: &Action) -> Option<(Term, &'static str)> {
    const STALLED: &str = "its shutdown for the switchover made no progress; a logical replication client \
        that does not read is a common cause";
    if let Action::HandOver { term } = action {
        return Some((*term, STALLED));
    }
    let Action::Fence { term } = action else { return None };
    // The guard kills the server at the deadline that the agent gave it.
    let expired = view.i_lead() && guard_deadline(view).is_some_and(|deadline| deadline <= view.now);
    let isolated = expired.then_some("it had lost contact with the other members for too long");
    Some((*term, reason_to_kill(view).or(isolated)?))
}

/// Why the current primary's server must be killed, as a phrase for the history.
fn reason_to_kill(view: &View<'_>) -> Option<&'static str> {
    let server = view.server().filter(|_| view.i_lead())?;
    let promoted = view.me.promises.promoting.is_some_and(|p| p.term == view.term());
    // Timeline 0 means that the timeline could not be read, which does not count as a mismatch.
    let timeline = Some(server.lineage.timeline).filter(|t| *t != Timeline(0));
    let wrong_timeline = view.state.election().zip(timeline).is_some_and(|(e, t)| t != e.tli);
    let misplaced = match server.state {
        _ if matches!(view.running, Some(Action::Promote { .. })) || on(Mutant::CrashUnfenced) => None,
        ServerState::Primary | ServerState::Promoting if !promoted => Some("it was promoted manually"),
        ServerState::Primary if wrong_timeline => Some("it is not on the timeline of its term"),
        ServerState::Standby if promoted => {
            Some("its promotion was interrupted, or it was restarted manually")
        }
        // A promotion from another timeline would create a history that no election accounts for.
        ServerState::Standby if left_elected_timeline(view) => {
            Some("it is not on the timeline that it was elected on")
        }
        ServerState::Standby if cannot_read_elected_wal(view) => Some("its WAL is damaged"),
        ServerState::Primary
        | ServerState::Promoting
        | ServerState::Standby
        | ServerState::Empty
        | ServerState::Down
        | ServerState::Starting => None,
    };
    let lasts = |since: Option<Time>, limit| since.is_some_and(|t| view.now.since(t) >= limit);
    let hung =
        lasts(view.me.hung_since, HUNG_LIMIT + view.added_failure_timeout()) && !on(Mutant::HungForever);
    let grace = if server.overloaded { OVERLOAD_LIMIT } else { Duration::ZERO };
    // A new term needs the store, so this wait lasts until a store read that succeeds.
    let stuck_for = view.timers.rule_stuck_since.map(|since| view.timers.store_read_at.since(since));
    let rule_stuck = stuck_for.is_some_and(|time| time >= isolation::stuck_rule_limit(view) + grace);
    let isolated = || isolation::is_isolated(view) && isolation::should_hand_over(view, grace);
    misplaced
        .or(volumes::must_resign(view).then_some("one of its volumes had failed"))
        .or(hung.then_some(
            "its postmaster was stopped or accepted no connections, or a hung process blocked commits",
        ))
        .or(rule_stuck
            .then_some("too few synchronous standbys replied, and changing them requires a new term"))
        .or_else(|| isolated().then_some("its standbys could not reach it"))
}

/// Whether damage was found after the election, before the position with which this member won it.
fn cannot_read_elected_wal(view: &View<'_>) -> bool {
    let damage = view.server().and_then(|server| server.wal_damage);
    view.state.election().zip(damage).is_some_and(|(election, damage)| damage.at < election.base.lsn)
}

/// Whether the local server is on a different timeline than the one on which it was elected.
fn left_elected_timeline(view: &View<'_>) -> bool {
    let on = view.server().map(|s| s.lineage.timeline).filter(|t| *t != Timeline(0));
    view.state.election().zip(on).is_some_and(|(e, on)| on != e.parent_tli)
}

/// The time until which the guard may let the local server run; `None` keeps the current deadline. The
/// agent's loop calls this on every pass, so a frozen agent stops extending the deadline.
#[must_use]
pub fn guard_deadline(view: &View<'_>) -> Option<Time> {
    let timing = view.timing();
    let reach = Duration::from_millis(timing.guard_deadline_ms);
    // A restarted agent's cluster state may be outdated, so do not extend the deadline until it has probed
    // its server.
    let blind = view.me.server.is_none() && view.me.kind == Kind::Data;
    if !view.state.exists() || blind || view.is_behind() {
        return None;
    }
    if !view.i_lead() {
        // A writable server that is not the primary must be fenced. Do not extend its deadline, so that the
        // guard kills it if fencing stalls.
        let read_write = matches!(view.server_state(), ServerState::Primary | ServerState::Promoting);
        return (!read_write).then_some(view.now + reach);
    }
    if needs_lease(view) {
        let lease = Duration::from_millis(timing.async_lease_ms);
        // The previous guard deadline applies until the first store read. That deadline can be later than the
        // end of a lease, so `may_outlive_lease` keeps the old synchronous replication rule in effect
        // meanwhile.
        if on(Mutant::LeaseUnread) {
            return Some(view.now + lease);
        }
        return has_lease(view).then_some(view.timers.store_read_at + lease);
    }
    let leader_only = view.state.rules.iter().all(|r| r.rule.is_leader_only());
    if leader_only || has_grants(view) || on(Mutant::GrantsUnneeded) {
        return Some(view.now + reach);
    }
    let proven = view.timers.grants_at.max(view.timers.store_read_at).max(view.timers.phase_since);
    Some(proven + reach)
}

/// The next deadline to send to the guard; `held` is the guard's current deadline.
///
/// Returns the result of `guard_deadline`, or `NEVER` while no other member could become the primary. `NEVER`
/// is safe because a new member cannot clone the database without this agent, which sets a finite deadline
/// again by then.
#[must_use]
pub fn deadline_to_arm(view: &View<'_>, held: Option<Time>) -> Option<Time> {
    let (deadline, lifted) = (guard_deadline(view), held == Some(NEVER));
    if !view.state.exists() {
        return None;
    }
    // In async mode, only the guard's deadline stops an old primary, so a member counts as a possible
    // successor as soon as it is registered.
    let leased = needs_lease(view) || view.state.settings.durability == Durability::Async;
    let replaceable = other_copies(view.state, &view.me.node)
        .any(|state| leased || matches!(state, MemberState::Catchup | MemberState::Voter));
    // Keep the guard's deadline during a change to async mode. That change waits until the deadline is no
    // later than the end of the lease (`may_outlive_lease`).
    let changing = leased && view.state.current_term_rules().count() > 1;
    let elected = view.my_id().is_some() && view.state.leadership.leader == view.my_id();
    if replaceable || changing || !elected {
        return deadline.or(lifted.then(|| view.now + initial_guard_timeout(view.state)));
    }
    // Do not disable a deadline that has already expired, because this agent's cluster state may be outdated.
    deadline.map(|deadline| if lifted || deadline > view.now { NEVER } else { deadline })
}

/// The states of the data members other than `node`.
pub(crate) fn other_copies<'a>(
    state: &'a ClusterState,
    node: &'a NodeId,
) -> impl Iterator<Item = &'a MemberState> {
    let others =
        state.members.iter().filter(move |(name, member)| *name != node && member.kind == Kind::Data);
    others.map(|(_, member)| &member.state).filter(|state| **state != MemberState::Removed)
}

/// The guard's first deadline after a promotion, counted from the store read that confirmed the election.
#[must_use]
pub fn initial_guard_timeout(state: &ClusterState) -> Duration {
    let timing = &state.settings.timing;
    let leased = state.rules.iter().any(|r| r.mode == Durability::Async);
    Duration::from_millis(if leased { timing.async_lease_ms } else { timing.guard_deadline_ms })
}

/// Whether an active `SyncRule` has durability `async`, so that only the expiry of a lease fences the
/// primary.
pub(crate) fn needs_lease(view: &View<'_>) -> bool {
    if on(Mutant::LeaseBySettings) {
        return view.state.settings.durability == Durability::Async;
    }
    view.state.rules.iter().any(|r| r.mode == Durability::Async)
}

/// Whether this member is the primary and has to keep reading the store: because nothing else confirms its term, or
/// because it may have to resign over its synchronous standbys.
#[must_use]
pub fn needs_store_read(view: &View<'_>) -> bool {
    let asynchronous = view.state.rules.iter().any(|r| r.mode == Durability::Async);
    let is_confirmed = view.state.rules.iter().all(|r| r.rule.is_leader_only()) || has_grants(view);
    view.state.is_led_by(&view.me.node)
        && (asynchronous || !is_confirmed || view.timers.rule_stuck_since.is_some())
}

/// Whether the store has been read since the current phase and the current durability mode both began. An
/// earlier read might be hours old, and a guard deadline based on it would kill a healthy server.
pub(crate) fn has_lease(view: &View<'_>) -> bool {
    view.timers.store_read_at >= view.timers.phase_since.max(view.timers.leased_since)
}

/// Whether the guard might let the server run for longer than an `async` election would wait. In the quorum
/// modes, old reports can extend the guard's deadline to `suspicion_ms` + `guard_deadline_ms` after the term
/// has ended.
pub(crate) fn may_outlive_lease(view: &View<'_>) -> bool {
    let lease_end = view.timers.store_read_at + Duration::from_millis(view.timing().async_lease_ms);
    let bounded = has_lease(view) && view.timers.confirmed_deadline.is_some_and(|held| held <= lease_end);
    !bounded && !on(Mutant::LeaseUnread)
}

/// Whether the standbys that still support this primary satisfy the newest `SyncRule`. A standby counts if it
/// is in two-way contact with the primary and has not joined a later term's election. Older rules are
/// ignored, because they might have been dropped without this agent's knowledge.
#[must_use]
pub fn has_grants(view: &View<'_>) -> bool {
    let term = view.term();
    let grants = |m: &&cluster::MemberId| {
        view.fresh(m, view.timing().suspicion_ms).is_some_and(|r| {
            let hears = r.hears.get(&view.me.node).is_some_and(|age| *age < view.timing().suspicion_ms);
            hears && r.promises.promise <= term
        })
    };
    let newest = view.state.current_term_rules().map(|r| r.rule_number).max();
    view.phase() != Phase::Revoking
        && view.state.current_term_rules().any(|r| {
            let counts = Some(r.rule_number) == newest || on(Mutant::OlderGrants);
            counts && r.rule.is_acked_by(r.rule.standbys().iter().filter(grants))
        })
}
