//! Fetches missing WAL for a candidate when the only member with all acknowledged commits cannot be elected.
//!
//! For example, a WAL witness can be ahead of the only standby. The standby fetches the rest from the
//! witness, reports its position again and can then be elected. The candidate's WAL must be a prefix of the
//! WAL that it fetches from.

use alloc::vec::Vec;
use core::time::Duration;

use cluster::command::Evidence;
use cluster::mutant::{Mutant, on};
use cluster::recruited::is_valid;
use cluster::{Action, ClusterState, Lineage, Lsn, MemberId, Position, Term, Timeline};

use crate::election::ballot::{
    CandidateReadiness, ELECT_GRACE, awaits_preferred, best, candidate, evidence, fit, is_settled,
    may_be_chosen, named, required,
};
use crate::state::View;
use crate::verdict::WaitReason;

/// If the best candidate has not finished fetching after this long, the others try too.
const FIRST_FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The action that fetches missing WAL from another member during an election, if this member should do so
/// now.
#[must_use]
pub fn fast_forward(view: &View<'_>) -> Option<Action> {
    let (term, me) = (view.term(), view.my_id()?);
    let all = evidence(view, term);
    let needed = match required(view, &all) {
        Ok(needed) => needed,
        Err(WaitReason::UnreadableWal { .. }) => return repair(view, &all),
        Err(_) => return None,
    };
    if candidate(view, &all, needed).is_ok() || !is_settled(view, &all, ELECT_GRACE) {
        return None;
    }
    let alive = |m: &MemberId| *m == me || view.fresh(m, view.timing().suspicion_ms).is_some();
    // While the election waits for the operator's chosen candidate, only that member fetches missing WAL.
    let named = named(view.state).filter(|_| awaits_preferred(view));
    let may_lead = |m: &MemberId| may_be_chosen(view, &all, m) && named.is_none_or(|n| m.node == *n);
    let (holder, behind) = holder_and_fetchers(view.state, term, &all, needed, alive, may_lead)?;
    let first = best(view.state, &behind, true, |m| CandidateReadiness::of(view.server_of(m))).ok()?;
    let waited = view.timers.recruited_since.is_some_and(|t| view.now.since(t) >= FIRST_FETCH_TIMEOUT);
    let mine = behind.iter().find(|e| e.member == me).filter(|_| first.member == me || waited)?;
    let (from, to) = (mine.position?.lsn, holder.position?.lsn);
    let timeline = supervised_lineage(view.state, holder).timeline;
    Some(Action::FastForward { term, holder: holder.member.clone(), timeline, from, to })
}

/// Fetches the damaged part of the local WAL from a member that has it. The rest may then be readable again.
fn repair(view: &View<'_>, all: &[Evidence]) -> Option<Action> {
    let damage = view.server()?.wal_damage?;
    if !view.my_member()?.is_data_voter() || on(Mutant::DamageUnrepaired) {
        return None;
    }
    let valid = || all.iter().filter(|e| is_valid(view.state, view.term(), e));
    let mine = valid().find(|e| e.member.node == view.me.node)?;
    let end = mine.position?.lsn;
    let shared = |e: &Evidence| {
        let lineage = supervised_lineage(view.state, e);
        let mut to = e.position?.lsn;
        if !lineage.contains(damage.timeline) {
            // The holder's WAL differs from the damaged WAL after the point where that leaves the readable timeline.
            let own = mine.lineage.timeline;
            to = to
                .min(first_switch(view.state, own, damage.timeline)?)
                .min(lineage.end_of(own).unwrap_or(to));
        }
        let is_useful = to > end && mine.lineage.can_follow(end, &lineage);
        if is_useful { Some((to, lineage.timeline)) } else { None }
    };
    let holders = valid().filter(|e| view.fresh(&e.member, view.timing().suspicion_ms).is_some());
    let ((to, timeline), holder) =
        holders.filter_map(|e| Some((shared(e)?, e))).max_by_key(|(shared, _)| *shared)?;
    Some(Action::FastForward { term: view.term(), holder: holder.member.clone(), timeline, from: end, to })
}

/// The position at which the history of `descendant` leaves the timeline `ancestor`.
fn first_switch(state: &ClusterState, ancestor: Timeline, mut descendant: Timeline) -> Option<Lsn> {
    for election in state.own_elections().iter().rev() {
        if election.tli != descendant {
            continue;
        }
        if election.parent_tli == ancestor {
            return Some(election.base.lsn);
        }
        descendant = election.parent_tli;
    }
    None
}

/// The history of the position in `e`, without the timeline of a manual promotion.
pub(crate) fn supervised_lineage(state: &ClusterState, e: &Evidence) -> Lineage {
    state.manual_promotion(&e.lineage).map_or_else(|| e.lineage.clone(), |manual| manual.supervised)
}

/// If no candidate has WAL up to the position `needed`, returns a member that has this WAL, and the
/// candidates that can fetch from that member.
pub(crate) fn holder_and_fetchers<'a>(
    state: &ClusterState,
    term: Term,
    all: &'a [Evidence],
    needed: Position,
    alive: impl Fn(&MemberId) -> bool,
    may_lead: impl Fn(&MemberId) -> bool,
) -> Option<(&'a Evidence, Vec<&'a Evidence>)> {
    let has = |e: &&Evidence| alive(&e.member) && is_valid(state, term, e) && e.position >= Some(needed);
    let holder = all.iter().filter(has).max_by_key(|e| e.position)?;
    let mut behind = fit(state, term, all, Position::default(), may_lead);
    if behind.iter().any(|e| e.position >= Some(needed)) {
        return None;
    }
    let lineage = supervised_lineage(state, holder);
    behind.retain(|e| {
        state.manual_promotion(&e.lineage).is_none()
            && e.position.is_some_and(|p| e.lineage.can_follow(p.lsn, &lineage))
    });
    Some((holder, behind))
}
