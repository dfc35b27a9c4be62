//! Predicts how re-cloning a member affects commits.
//!
//! A standby must stop being synchronous before its data directory is touched, and in `quorum` mode that
//! needs a replacement. Without one the re-clone would wait forever, so the request is refused.

use alloc::vec::Vec;

use cluster::command::{Change, Command, Member};
use cluster::report::LeaderReport;
use cluster::state::Phase;
use cluster::{Durability, MemberId, NodeId, Term};
use derive_more::Display;

use super::refusal::{ForecastError, RequiredStandby};
use crate::standby_cluster;
use crate::state::ClusterSnapshot;

/// The effect of a re-clone. `Display` gives a phrase that follows the member's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum ReinitImpact {
    /// The member is not synchronous, so the re-clone starts immediately.
    #[display("will be re-cloned; commits are not affected")]
    Free,
    /// Other standbys acknowledge commits in the member's place.
    #[display("will be removed from the synchronous standbys and then re-cloned")]
    Leaves,
    /// The primary continues without a synchronous standby.
    #[display(
        "will be removed from the synchronous standbys and then re-cloned; until it is back, commits are \
         stored only on the primary"
    )]
    LeaderAlone,
    /// The member is the only standby, so it stays synchronous and is cloned beside its old directory.
    #[display("will be re-cloned; commits block until it catches up, as no other standby can replace it")]
    CommitsWait,
    /// This agent has no contact with a writable primary.
    #[display(
        "will be re-cloned once a primary removes it from the synchronous standbys; this agent currently \
         reaches no writable primary"
    )]
    Later,
}

/// Predicts the effect of `tanist reinit` on `node`, or explains why it is refused.
pub fn reinit(
    snapshot: ClusterSnapshot<'_>,
    by: &NodeId,
    node: &NodeId,
) -> Result<ReinitImpact, ForecastError> {
    let state = snapshot.state;
    let change = Change::Reinit { node: node.clone() };
    state.apply(&Command { at_ms: 0, by: by.clone(), change })?;
    if let Some(follows) = state.standby() {
        standby_cluster::forecast::reinit(snapshot, follows, node).map_err(ForecastError::Standby)?;
        return Ok(ReinitImpact::Free);
    }
    let newest = state.newest_rule().filter(|_| state.leadership.phase == Phase::Open);
    let leader = state.leadership.leader.as_ref().filter(|l| snapshot.is_reachable(l));
    let leading = leader.and_then(|l| snapshot.reports.get(&l.node)).and_then(|(r, _)| r.leading.as_ref());
    let (Some(id), Some(newest), Some(leader)) = (state.member_id(node), newest, leader) else {
        return Ok(ReinitImpact::Later);
    };
    if !state.is_in_rules(&id) {
        return Ok(ReinitImpact::Free);
    }
    let Some(leading) = leading else { return Ok(ReinitImpact::Later) };
    let others = state.members.iter().filter(|(n, m)| **n != *node && **n != leader.node && stays(m));
    let others: Vec<MemberId> = others.filter_map(|(n, _)| state.member_id(n)).collect();
    let takes_its_place = |m: &MemberId| {
        state.member(m).is_some_and(|m| m.is_wal_voter() && !m.reinit) && replies(snapshot, leading, m)
    };
    if others.iter().any(takes_its_place) {
        return Ok(ReinitImpact::Leaves);
    }
    if state.settings.durability != Durability::Quorum || state.is_alone(&leader.node) {
        return Ok(ReinitImpact::LeaderAlone);
    }
    let lone = state.rules.len() == 1 && newest.rule.standbys().iter().eq([&id]);
    let acknowledges = replies(snapshot, leading, &id);
    if lone && (!acknowledges || others.is_empty()) {
        return Ok(ReinitImpact::CommitsWait);
    }
    if !lone && !state.must_leave_rules_to_rebuild(&id, attached(snapshot, &id)) {
        return Ok(ReinitImpact::Free);
    }
    let away = others.into_iter().map(|m| m.node).collect();
    let (node, rule) = (node.clone(), newest.rule.clone());
    Err(ForecastError::Needed(RequiredStandby { node, acknowledges, rule, away }))
}

/// Whether a re-clone is allowed to delete the old data directory of `node` first, if there is no room for
/// two. The cluster must not need that directory, and both the primary and another standby must have a copy
/// of the database.
#[must_use]
pub fn may_discard(snapshot: ClusterSnapshot<'_>, node: &NodeId) -> bool {
    let state = snapshot.state;
    let streams = |node: &NodeId| {
        snapshot.alive(node).is_some_and(|r| r.server.as_ref().is_some_and(|s| s.streaming.is_some()))
    };
    let is_needed = state.member_id(node).is_none_or(|id| state.is_needed(&id));
    let is_sound = |node: &NodeId| {
        snapshot.alive(node).and_then(|r| r.server.as_ref()).is_some_and(|s| !s.is_in_doubt())
    };
    let has_other = state
        .members
        .iter()
        .any(|(other, member)| member.is_data_voter() && streams(other) && is_sound(other));
    state.standby().is_none() && !is_needed && !streams(node) && has_other
}

/// Whether the member stores WAL and is not being removed.
fn stays(member: &Member) -> bool {
    member.kind.keeps_wal() && member.has_membership() && !member.leaving
}

/// Whether the standby has replied to the primary within `timing.shrink_ms`.
fn replies(snapshot: ClusterSnapshot<'_>, leading: &LeaderReport, member: &MemberId) -> bool {
    leading.hears(member, snapshot.state.settings.timing.shrink_ms)
}

/// The newest term whose primary the member has followed. Without a report, assume the current term.
fn attached(snapshot: ClusterSnapshot<'_>, member: &MemberId) -> Term {
    let reported = snapshot.reports.get(&member.node).filter(|(r, _)| r.member == *member);
    reported.map_or(snapshot.state.leadership.term, |(r, _)| r.promises.attached)
}
