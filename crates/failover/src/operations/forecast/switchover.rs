//! Predicts the target of a switchover, which must be reachable and stream with little lag.

use alloc::string::String;
use alloc::vec::Vec;

use cluster::command::{Change, Command, Member};
use cluster::report::{ServerReport, StandbyProgress};
use cluster::state::Phase;
use cluster::{CommandRefusal, MemberId, NodeId, SyncRule};

use super::refusal::ForecastError;
use crate::election::switchover::{Successors, catch_up_limit_ms};
use crate::state::ClusterSnapshot;

/// A standby is expected to replay a burst of up to this size while the primary waits for it.
pub(crate) const LAG_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The target of a switchover requested now, or why there is none.
pub fn switchover(
    snapshot: ClusterSnapshot<'_>,
    by: &NodeId,
    to: Option<&NodeId>,
    grace_ms: Option<u64>,
) -> Result<NodeId, CommandRefusal> {
    let change = Change::Switchover { to: to.cloned(), at_ms: None, grace_ms };
    let requested = snapshot.state.apply(&Command { at_ms: 0, by: by.clone(), change })?;
    let leader =
        snapshot.state.leadership.leader.as_ref().filter(|_| snapshot.state.leadership.phase == Phase::Open);
    let reported = leader.filter(|l| snapshot.is_reachable(l)).and_then(|l| snapshot.reports.get(&l.node));
    let Some(leading) = reported.and_then(|(r, _)| r.leading.as_ref()) else {
        let why = match reported.and_then(|(r, _)| r.server.as_ref()?.trouble.as_ref()) {
            Some(trouble) => alloc::format!("the primary cannot be queried ({trouble})"),
            None => "the primary is unreachable from this agent".into(),
        };
        return Err(CommandRefusal::NoCandidate(why.into()));
    };
    let successors = Successors { state: &requested, leading: Some(leading) };
    let others = snapshot.state.members.keys().filter_map(|n| snapshot.state.member_id(n));
    let voter = |m: &MemberId| snapshot.state.member(m).is_some_and(Member::is_data_voter);
    let others: Vec<MemberId> = others.filter(|m| Some(m) != leader && voter(m)).collect();
    let asked = others.iter().filter(|m| to.is_none_or(|n| m.node == *n));
    let why_not: Vec<String> = asked.clone().filter_map(|m| unready(snapshot, &successors, m)).collect();
    let mut ready = asked.filter(|m| unready(snapshot, &successors, m).is_none());
    let best = match to {
        Some(_) => ready.next().cloned(),
        None => successors.choose(ready.cloned(), |m| snapshot.server_of(m)),
    };
    let why = if why_not.is_empty() { "no other data member is eligible".into() } else { why_not.join(", ") };
    best.map(|m| m.node).ok_or(CommandRefusal::NoCandidate(why.into()))
}

/// Like `switchover`, if `to` had its vote and streamed from the primary, as a site move first arranges.
pub fn switchover_with_vote(
    snapshot: ClusterSnapshot<'_>,
    by: &NodeId,
    to: &NodeId,
) -> Result<NodeId, CommandRefusal> {
    let (mut state, mut reports) = (snapshot.state.clone(), snapshot.reports.clone());
    if let Some(member) = state.members.get_mut(to) {
        (member.tags.no_vote, member.tags.upstream) = (false, None);
    }
    // Any caught-up member is eligible while there are no synchronous standbys, and `to` is about to become one.
    state.rules.iter_mut().for_each(|active| active.rule = SyncRule::leader_only());
    let primary = state.leadership.leader.as_ref().and_then(|leader| reports.get_mut(&leader.node));
    let cascaded = state.member_id(to).and_then(|member| {
        let server = snapshot.server_of(&member).filter(|server| server.streaming.is_some())?;
        let (end, replay, replay_lag_ms) = (server.end, server.replay, server.replay_lag_ms);
        let (sent, write, flush, streaming) = (end, end, end, true);
        Some(StandbyProgress {
            member,
            streaming,
            sent,
            write,
            flush,
            replay,
            reply_age_ms: 0,
            replay_lag_ms,
            replay_rate: 0,
        })
    });
    if let Some((leading, row)) = primary.and_then(|(report, _)| report.leading.as_mut()).zip(cascaded)
        && leading.standbys.iter().all(|known| known.member != row.member)
    {
        leading.standbys.push(row);
    }
    switchover(ClusterSnapshot { state: &state, reports: &reports }, by, Some(to), None)
}

/// Refuses `node` as the next primary if it is known to be unable to serve the applications.
pub fn require_able_to_serve(snapshot: ClusterSnapshot<'_>, node: &NodeId) -> Result<(), ForecastError> {
    match snapshot.alive(node).and_then(|report| report.server.as_ref()?.cannot_serve.clone()) {
        Some(why) => Err(ForecastError::CannotServe { node: node.clone(), why }),
        None => Ok(()),
    }
}

/// What the operator must know before `node` is promoted, if anything.
#[must_use]
pub fn promotion_warning(snapshot: ClusterSnapshot<'_>, node: &NodeId) -> Option<String> {
    if !snapshot.alive(node)?.server.as_ref()?.sorts_differently {
        return None;
    }
    Some(alloc::format!(
        "TAN0767: {node} has a collation version mismatch. Once it is the primary, queries may miss rows and unique \
         indexes may accept duplicates, until you rebuild the indexes on text columns"
    ))
}

/// Why `member` is not ready to be the target of a switchover; `None` if it is ready.
fn unready(snapshot: ClusterSnapshot<'_>, successors: &Successors<'_>, member: &MemberId) -> Option<String> {
    let node = &member.node;
    if !snapshot.is_reachable(member) {
        return Some(alloc::format!("the agent of {node} is unreachable"));
    }
    if let Err(refusal) = require_able_to_serve(snapshot, node) {
        return Some(alloc::format!("{refusal}"));
    }
    let server = snapshot.reports.get(node).and_then(|(report, _)| report.server.as_ref());
    if let Some(slot) = server.and_then(ServerReport::lacking_slot) {
        let how = match server.is_some_and(|s| s.unsynced_slots.is_empty()) {
            true => alloc::format!("run 'tanist restart {node}' to copy the slot"),
            false => "it needs failover = true and a subscriber that advances".into(),
        };
        return Some(alloc::format!("{node} would lose logical slot {slot} ({how})"));
    }
    let volumes = |node: &NodeId| snapshot.reports.get(node).map_or(&[][..], |(report, _)| &report.volumes);
    let of_primary =
        snapshot.state.leadership.leader.as_ref().map(|leader| volumes(&leader.node)).unwrap_or_default();
    if let Some(fault) = volumes(node).iter().find(|fault| fault.disqualifies(of_primary)) {
        return Some(alloc::format!("on {node}, {fault}"));
    }
    let Some(lag) = successors.lag_bytes(member) else {
        return Some(alloc::format!("{node} is not streaming from the primary"));
    };
    let limit_ms = catch_up_limit_ms(successors.state);
    let is_burst =
        lag < LAG_BYTES_MAX && successors.row(member).is_some_and(|row| row.replay_lag_ms < limit_ms);
    let is_paused = server.is_some_and(|server| server.replay_paused);
    if (is_burst && !is_paused) || successors.can_catch_up(member) {
        return None;
    }
    Some(alloc::format!("{node} lags by {} MB, more than it replays in {limit_ms} ms", lag >> 20))
}
