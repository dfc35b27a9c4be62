//! Decisions in a standby cluster: following the source, demoting the primary, and electing one on promotion.
//!
//! No commit waits for a standby cluster, so its election only has to reach the position that the operator
//! confirmed. A promotion is never automatic, because a lost source looks the same as a network partition.

mod follow;
pub mod forecast;
pub mod other_site;

use alloc::collections::BTreeSet;
use core::time::Duration;

use cluster::command::{Change, Evidence, Kind, Member, MemberState, StandbyChange};
use cluster::report::ServerState;
use cluster::standby_cluster::{Follows, PromotionOrder, SourceEnd, StandbyPhase, WalPoint};
use cluster::state::Phase;
use cluster::{Action, Durability, MemberId, SyncRule};

use crate::election::ranking::Candidate;
use crate::election::{ballot, fencing};
use crate::state::View;
use crate::verdict::{Decision, WaitReason};

/// How long a promotion waits for reachable members to report their WAL positions.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// The decision of a member of a standby cluster; `None` in other clusters.
pub(crate) fn follow(view: &View<'_>) -> Option<Decision> {
    let (follows, term) = (view.state.standby()?, view.term());
    if view.me.promises.promise > term {
        return Some(Decision::wait(WaitReason::NewerState));
    }
    if let Some(action) = fencing::fence(view) {
        return Some(Decision { action: Some(action), command: quarantine(view), ..Decision::default() });
    }
    Some(match follows.stage {
        StandbyPhase::Following if view.me.kind == Kind::Data => follow::track(view, follows),
        _ if ballot::must_recruit(view) => Decision::act(view, Action::Recruit { term }),
        StandbyPhase::Promoting(order) if ballot::is_our_turn(view) => conclude(view, follows, order),
        StandbyPhase::Promoting(_) | StandbyPhase::Following | StandbyPhase::Demoting => Decision::default(),
    })
}

/// Quarantines a manually promoted server, which would otherwise win the election with its newer timeline.
fn quarantine(view: &View<'_>) -> Option<Change> {
    let attached = view.me.promises.attached;
    let by_hand = view.server_state() == ServerState::Primary && attached == view.term();
    let state = MemberState::Quarantined { why: "PostgreSQL was promoted manually".into() };
    Some(Change::SetMemberState { member: view.my_id().filter(|_| by_hand)?, state, attached, rebuilt: None })
}

/// Shuts down the primary to demote the cluster, like a switchover without a target. If the primary fails
/// meanwhile, the next primary continues the demotion.
pub(crate) fn step_down(view: &View<'_>) -> Option<Decision> {
    if !view.state.is_demoting() || !view.i_lead() || view.phase() != Phase::Open {
        return None;
    }
    let (term, durable) = (view.term(), &view.me.promises);
    if durable.resigned < term {
        let action =
            if view.me.prepared < term { Action::Prepare { term } } else { Action::HandOver { term } };
        return Some(Decision::act(view, action));
    }
    let scanned = view.me.recruited.as_ref().filter(|r| r.term == term.next());
    let reported = ballot::evidence_of(&view.my_id()?, durable, scanned, term.next());
    if reported.position.is_some_and(|p| p.term == term) {
        return Some(Decision::ask(Change::Standby(StandbyChange::Demoted(reported))));
    }
    scanned.is_none().then(|| Decision::act(view, Action::Recruit { term: term.next() }))
}

/// Completes or cancels a promotion.
///
/// Two clusters that follow each other might be promoted simultaneously. Each therefore clears its standby
/// cluster marker, `tanist.follows`, and then probes the other cluster again. At least one sees that the
/// other's marker is gone, and cancels its own promotion.
fn conclude(view: &View<'_>, follows: &Follows, order: PromotionOrder) -> Decision {
    if let SourceEnd::Final(_) = order.end {
        let Some(look) = &view.me.tracking.look else { return Decision::wait(WaitReason::Source) };
        if forecast::source_end(view.state, follows, look) != order.end {
            let (source, rewinds_below) = (follows.source.clone(), follows.rewinds_below);
            let change =
                StandbyChange::Follow { term: view.term(), source, rewinds_below, abandons_own: false };
            return Decision::ask(Change::Standby(change));
        }
    }
    take_over(view, order).map_or(Decision::wait(WaitReason::Candidate), Decision::ask)
}

fn take_over(view: &View<'_>, order: PromotionOrder) -> Option<Change> {
    let alive =
        |id: &MemberId| id.node == view.me.node || view.fresh(id, view.timing().patience_ms).is_some();
    let mut all = ballot::evidence(view, view.term());
    all.retain(|e| e.promise == view.term() && alive(&e.member));
    let complete = view.data_voters().all(|(id, _)| !alive(&id) || all.iter().any(|e| e.member == id));
    if !complete && view.now.since(view.timers.phase_since) < ANSWER_LIMIT {
        return None;
    }
    let rank = |e: &Evidence| {
        view.state.member(&e.member).filter(|m| m.is_data_voter() && m.leads())?;
        let point = WalPoint { timeline: e.lineage.timeline, lsn: e.position?.lsn };
        // A member that has yet to discard the writes of a test is on the later timeline.
        let is_discarded =
            view.state.has_abandoned(point.timeline) && !view.state.has_abandoned(order.least.timeline);
        (order.least <= point && !is_discarded).then(|| {
            Candidate {
                wal_end: Some(point),
                ..Candidate::of(view.state, &e.member, view.server_of(&e.member))
            }
            .rank(view.state, &e.member)
        })
    };
    let leader = all.iter().filter(|e| rank(e).is_some()).max_by_key(|e| rank(e))?;
    let rule = opening_rule(view, leader, &all);
    Some(Change::Standby(StandbyChange::TakeOver { leader: leader.clone(), rule }))
}

/// The first synchronous standbys: those that need no rewind. If there are none, the primary starts alone.
fn opening_rule(view: &View<'_>, leader: &Evidence, all: &[Evidence]) -> SyncRule {
    let state = view.state;
    let counts = |m: &Member| m.kind == Kind::Data && m.is_wal_voter();
    let follows = |e: &&Evidence| {
        let behind = e.position.is_some_and(|p| e.lineage.can_follow(p.lsn, &leader.lineage));
        let other = e.member != leader.member && state.member(&e.member).is_some_and(counts);
        other && behind && e.position <= leader.position && state.settings.durability != Durability::Async
    };
    let mut standbys: BTreeSet<MemberId> = all.iter().filter(follows).map(|e| e.member.clone()).collect();
    let across = |m: &MemberId| state.zone_allows(&leader.member.node, &m.node);
    if standbys.iter().any(across) {
        standbys.retain(across);
    }
    let acks = state.settings.acks.min(u32::try_from(standbys.len()).unwrap_or(u32::MAX));
    SyncRule::new(standbys, acks).unwrap_or_else(|_| SyncRule::leader_only())
}
