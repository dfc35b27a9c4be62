//! Passes over a candidate that is unlikely to serve the applications, so that a better one fetches its WAL.

use core::time::Duration;

use cluster::command::Evidence;
use cluster::mutant::{Mutant, on};
use cluster::recruited::is_valid;
use cluster::report::Report;
use cluster::{Action, Durability, MemberId, Position};

use crate::election::ranking::handicap;
use crate::election::volumes;
use crate::state::View;

/// How long a candidate is passed over once the election is safe, unless a better one is still fetching WAL.
const PASS_OVER_PERIOD: Duration = Duration::from_secs(5);

/// Whether the election should still wait for a better candidate than the one that gave the answer `of`.
pub(crate) fn is_passed_over(view: &View<'_>, all: &[Evidence], of: &Evidence) -> bool {
    let own = handicap(view.state, &of.member, view.server_of(&of.member));
    if own == 0 {
        return false;
    }
    let is_early = view.timers.recruited_since.is_none_or(|since| view.now.since(since) < PASS_OVER_PERIOD);
    view.data_voters().any(|(other, record)| {
        let is_alive = other.node == view.me.node || view.fresh(&other, view.timing().suspicion_ms).is_some();
        let is_better = record.leads()
            && handicap(view.state, &other, view.server_of(&other)) < own
            && !volumes::is_impaired(view, &other);
        is_alive && is_better && (is_early || is_fetching(view, &other)) && can_reach(view, all, &other, of)
    })
}

/// Raises `needed` to the WAL of the members that are passed over. An `async` election does not require that WAL,
/// but would otherwise lose commits that a reachable member has.
pub(crate) fn including_passed_over(view: &View<'_>, all: &[Evidence], needed: Position) -> Position {
    if view.state.rules.iter().all(|rule| rule.mode != Durability::Async) || on(Mutant::PassedOverLost) {
        return needed;
    }
    let is_alive = |e: &Evidence| {
        e.member.node == view.me.node || view.fresh(&e.member, view.timing().suspicion_ms).is_some()
    };
    let holders = all.iter().filter(|e| is_alive(e) && is_valid(view.state, view.term(), e));
    holders.filter(|e| is_passed_over(view, all, e)).filter_map(|e| e.position).fold(needed, Position::max)
}

/// Whether `member` is fetching WAL for the election.
pub(crate) fn is_fetching(view: &View<'_>, member: &MemberId) -> bool {
    if member.node == view.me.node {
        return matches!(view.running, Some(Action::FastForward { .. }));
    }
    view.fresh(member, view.timing().suspicion_ms).is_some_and(Report::is_fetching_wal)
}

/// Whether `member` has the WAL of `holder` or could fetch it, or has yet to answer.
fn can_reach(view: &View<'_>, all: &[Evidence], member: &MemberId, holder: &Evidence) -> bool {
    let Some(answer) = all.iter().find(|e| e.member == *member && e.promise == view.term()) else {
        return true;
    };
    let follows = answer.position.is_some_and(|p| answer.lineage.can_follow(p.lsn, &holder.lineage));
    is_valid(view.state, view.term(), answer) && (follows || answer.position >= holder.position)
}
