//! What making a member's copy anew would mean for commits.
//!
//! A standby leaves the commit rule before its directory is touched (C-10), and in
//! `quorum` it leaves only where another one acknowledges in its place. Where none is
//! there it would wait for ever after an answer that promised otherwise.

use alloc::vec::Vec;

use cluster::command::{Change, Command, Member};
use cluster::report::LeaderReport;
use cluster::state::Phase;
use cluster::{Durability, MemberId, NodeId, Term};
use derive_more::Display;

use super::refusal::{ForecastError, RequiredStandby};
use crate::standby_cluster;
use crate::state::ClusterSnapshot;

/// How a copy would be made anew. In words: what the member does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum ReinitImpact {
    /// At once: no rule waits for it.
    #[display("will be re-cloned; commits are not affected")]
    Free,
    /// Others acknowledge in its place.
    #[display("will be removed from the synchronous standbys and then re-cloned")]
    Leaves,
    /// Nobody does, and the durability lets the leader go on alone.
    #[display(
        "will be removed from the synchronous standbys and then re-cloned; until it is back, commits are \
         stored only on the primary"
    )]
    LeaderAlone,
    /// It is the only one and stays in the rule: copied beside its old directory.
    #[display("will be re-cloned; commits block until it catches up, as no other standby can replace it")]
    CommitsWait,
    /// No leader is open, or this agent does not hear it.
    #[display(
        "will be re-cloned once a primary removes it from the synchronous standbys; this agent currently \
         reaches no writable primary"
    )]
    Later,
}

/// What a `reinit` that is asked for now would come to.
///
/// # Errors
/// Why it can't be done: as `ClusterState::apply` says, or that it would wait for
/// another standby that is not there.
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
    let newest = state.newest_rule().filter(|_| state.ctl.phase == Phase::Open);
    let leader = state.ctl.leader.as_ref().filter(|l| snapshot.is_reachable(l));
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
    // As the leader judges it (`sync_standbys::wanted`): nobody is let in while paused.
    let takes_its_place = |m: &MemberId| {
        let may = newest.rule.names(m) || !state.ctl.paused;
        may && state.member(m).is_some_and(|m| m.is_wal_voter() && !m.reinit) && replies(snapshot, leading, m)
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
    if !lone && !state.is_bound(&id, attached(snapshot, &id)) {
        return Ok(ReinitImpact::Free);
    }
    let paused = others.iter().any(|m| replies(snapshot, leading, m));
    let away = others.into_iter().map(|m| m.node).collect();
    let (node, rule) = (node.clone(), newest.rule.clone());
    Err(ForecastError::Needed(RequiredStandby { node, acknowledges, rule, paused, away }))
}

/// Whether `node` may delete its old copy first if there is no room for two. Only a copy that is of no
/// use to the cluster may go, and only while the primary and another standby have theirs.
#[must_use]
pub fn may_discard(snapshot: ClusterSnapshot<'_>, node: &NodeId) -> bool {
    let state = snapshot.state;
    let streams = |node: &NodeId| {
        snapshot.alive(node).is_some_and(|r| r.server.as_ref().is_some_and(|s| s.streaming.is_some()))
    };
    let is_needed = state.member_id(node).is_none_or(|id| state.is_needed(&id));
    let has_other = state.members.iter().any(|(other, member)| member.is_data_voter() && streams(other));
    state.standby().is_none() && !is_needed && !streams(node) && has_other
}

/// Keeps WAL, and is here to stay.
fn stays(member: &Member) -> bool {
    member.kind.keeps_wal() && member.has_membership() && !member.leaving
}

/// Whether the leader's server has heard it within the limit, as the leader says.
fn replies(snapshot: ClusterSnapshot<'_>, leading: &LeaderReport, member: &MemberId) -> bool {
    leading.hears(member, snapshot.state.settings.timing.shrink_ms)
}

/// The newest term to whose leader it attached; one that is not heard may have in any.
fn attached(snapshot: ClusterSnapshot<'_>, member: &MemberId) -> Term {
    let said = snapshot.reports.get(&member.node).filter(|(r, _)| r.member == *member);
    said.map_or(snapshot.state.ctl.term, |(r, _)| r.vows.attached)
}
