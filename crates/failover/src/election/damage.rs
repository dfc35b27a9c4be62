//! Keeps damaged WAL from being taken for the end of the WAL.
//!
//! A member's position is the end of what it can read. Two kinds of evidence show that commits were acknowledged
//! beyond it:
//!
//! - The member finds valid records further on, or its server had flushed more (`ServerReport::wal_damage`).
//! - The primary reported the position that its synchronous standbys had flushed. All agents remember and pass on
//!   the newest such position.
//!
//! This check only ever makes an election stricter than `ClusterState::apply` requires.

use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::Evidence;
use cluster::lineage::term_of;
use cluster::mutant::{Mutant, on};
use cluster::recruited::{is_valid, recruited};
use cluster::report::{LeaderReport, ServerReport};
use cluster::state::Phase;
use cluster::{ClusterState, Durability, Lsn, MemberId, Position, SyncRule, Term};

use crate::state::View;
use crate::verdict::WaitReason;

/// How long an election in which a loss is accepted waits for a repair.
const REPAIR_PERIOD: Duration = Duration::from_secs(5);

/// On the primary: the position up to which commits can have been acknowledged, if that is the end of a record.
pub(crate) fn acknowledged_now(view: &View<'_>) -> Option<Position> {
    if !view.i_lead() || view.phase() != Phase::Open || view.is_behind() || allows_loss(view.state) {
        return None;
    }
    let (leading, election) = (view.me.leading.as_ref()?, view.state.election()?);
    let lsn = view.state.rules.iter().map(|active| flushed_by(&active.rule, leading)).min()?;
    let is_of_this_term = view.server()?.lineage.timeline == election.tli && lsn > election.earliest_switch();
    if is_of_this_term && lsn.is_record_end() { Some(Position::new(view.term(), lsn)) } else { None }
}

/// The position that the primary and enough standbys for `rule` have flushed.
fn flushed_by(rule: &SyncRule, leading: &LeaderReport) -> Lsn {
    let Some(skipped) = (rule.acks() as usize).checked_sub(1) else { return leading.end };
    let named = leading.standbys.iter().filter(|row| row.streaming && rule.names(&row.member));
    let mut flushed: Vec<Lsn> = named.map(|row| row.flush).collect();
    flushed.sort_unstable();
    flushed.into_iter().nth_back(skipped).unwrap_or(Lsn::ZERO)
}

/// Raises `needed`, which follows from the readable WAL, to what the damaged WAL requires.
pub(crate) fn including_unreadable<'a>(
    state: &ClusterState,
    term: Term,
    evidence: &[Evidence],
    needed: Position,
    server: impl Fn(&MemberId) -> Option<&'a ServerReport>,
) -> Position {
    let reached = |e: &Evidence| {
        let damage = server(&e.member)?.wal_damage?;
        Some(Position::new(term_of(damage.timeline, state.own_elections())?, damage.reached))
    };
    if evidence.iter().all(|e| reached(e).is_none()) || on(Mutant::DamageIsEnd) {
        return needed;
    }
    if is_given_up(state) {
        return needed.max(best_readable(state, term, evidence));
    }
    let mut stored = evidence.to_vec();
    for e in &mut stored {
        // An expired lease excuses only the WAL of a primary that does not answer.
        e.time_fenced = false;
        e.position = e.position.map(|readable| readable.max(reached(e).unwrap_or(readable)));
    }
    // Intact members may still prove a lower position. Records beyond a page that a power failure left unwritten
    // then require nothing.
    recruited(state, term, &stored).map_or(needed, |position| position.max(needed))
}

/// The position that an election must reach because a primary reported it as `acknowledged`.
pub(crate) fn binding(state: &ClusterState, acknowledged: Option<Position>) -> Position {
    if is_given_up(state) || allows_loss(state) || on(Mutant::AckForgotten) {
        return Position::default();
    }
    let is_active = |position: &Position| state.rules.iter().any(|rule| rule.term == position.term);
    acknowledged.filter(is_active).unwrap_or_default()
}

/// Fails if no member with a valid position can read the WAL up to `needed`.
pub(crate) fn check_readable(
    state: &ClusterState,
    term: Term,
    evidence: &[Evidence],
    needed: Position,
) -> Result<(), WaitReason> {
    let readable = best_readable(state, term, evidence);
    if readable >= needed {
        return Ok(());
    }
    Err(WaitReason::UnreadableWal { needed: needed.lsn, readable: readable.lsn })
}

/// After an operator has accepted a loss, fails for a short time if a repair could still make more WAL readable.
pub(crate) fn await_repair(view: &View<'_>, evidence: &[Evidence]) -> Result<(), WaitReason> {
    if !is_given_up(view.state) || view.now.since(view.timers.phase_since) >= REPAIR_PERIOD {
        return Ok(());
    }
    let readable = best_readable(view.state, view.term(), evidence);
    let behind = evidence.iter().filter(|e| e.position.is_some_and(|position| position < readable));
    match behind.filter_map(|e| Some(view.server_of(&e.member)?.wal_damage?.reached)).max() {
        Some(needed) if needed > readable.lsn => {
            Err(WaitReason::UnreadableWal { needed, readable: readable.lsn })
        }
        Some(_) | None => Ok(()),
    }
}

fn best_readable(state: &ClusterState, term: Term, evidence: &[Evidence]) -> Position {
    let valid = evidence.iter().filter(|e| is_valid(state, term, e));
    valid.filter_map(|e| e.position).max().unwrap_or_default()
}

/// Whether an operator has accepted a loss in the current election.
#[must_use]
pub fn is_given_up(state: &ClusterState) -> bool {
    !state.leadership.written_off.is_empty() || state.leadership.gives_up_damaged_wal
}

fn allows_loss(state: &ClusterState) -> bool {
    state.rules.iter().any(|rule| rule.mode == Durability::Async)
}
