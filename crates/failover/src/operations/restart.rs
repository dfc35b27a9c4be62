//! Rolling restarts.
//!
//! ```text
//!   standby:  leave the synchronous standbys ▶ restart ▶ catch up ▶ Restarted
//!   primary:  switch over to a standby, or to itself ▶ start again ▶ Restarted
//! ```
//! A server counts as restarted once its postmaster has a new PID, so none is restarted twice. The next one begins
//! when the previous one is back and enough other standbys acknowledge commits. If a server does not come back, the
//! rest is canceled, so that bad settings or binaries take down only one member.

use alloc::string::String;
use core::time::Duration;

use cluster::command::{Change, Member, MemberState};
use cluster::postgres_version::{Version, VersionFeatures};
use cluster::report::{LeaderReport, ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{Action, ClusterState, Durability, MemberId, NodeId, Time};

use crate::election::switchover;
use crate::replication::rejoin::keeps_up;
use crate::replication::upstream;
use crate::state::View;
use crate::verdict::{Decision, WaitReason};

/// The rolling restart is aborted if one member makes no progress for this long.
pub const TURN_LIMIT: Duration = Duration::from_secs(90);

/// How long a server may keep failing to start, which allows for transient faults such as a port in use.
const FAILED_LIMIT: Duration = Duration::from_secs(10);

/// On a standby: restarts the server when its turn comes, and reports when it has caught up.
#[must_use]
pub fn standby_step(view: &View<'_>) -> Option<Decision> {
    let (me, record, server) = (view.my_id()?, view.my_member()?, view.server()?);
    let leader = view.other_leader().filter(|_| view.phase() == Phase::Open)?;
    let old = record.restart?;
    let streams = server.state == ServerState::Standby && server.streaming == Some(view.term());
    let delayed = !streams && upstream::is_replaying(view);
    if !streams && !delayed {
        return None; // The standby must follow the primary first.
    }
    if server.postmaster_pid != old && !began_too_early(view, server) {
        let end = view.leader_leading()?.end;
        let back = delayed || keeps_up(end.bytes_past(server.end), view.me.rates.received.rate);
        return back.then(|| Decision::ask(Change::Restarted { member: me }));
    }
    let stands = matches!(record.state, MemberState::Voter | MemberState::Catchup);
    if !stands || server.is_paused_by_operator() || whose_turn(view) != Some(&view.me.node) {
        return None;
    }
    let enough = missing(view.state, view.leader_leading(), view.timing().shrink_ms, &me).is_none();
    if !enough && !view.state.restart_anyway {
        return Some(Decision::wait(WaitReason::OtherSyncStandbys));
    }
    if enough && view.state.is_in_rules(&me) {
        return Some(Decision { wants_out: true, ..Decision::wait(WaitReason::LeavingRule) });
    }
    let restart = Action::Restart { pid: server.postmaster_pid, term: view.term(), leader: leader.clone() };
    Some(Decision { wants_out: enough, ..Decision::act(view, restart) })
}

/// The member to restart now. A server that has not come back keeps its turn even if a failover changes the
/// order; otherwise the new primary would restart into the same failure.
fn whose_turn<'a>(view: &View<'a>) -> Option<&'a NodeId> {
    let is_out = |node: &&NodeId| {
        let old = view.state.members.get(*node).and_then(|m| m.restart);
        let out = |s: &ServerReport| old != Some(s.postmaster_pid) && s.streaming.is_none();
        !view.state.is_led_by(node) && server_of(view, node).is_some_and(out)
    };
    view.state.restarts().into_iter().find(is_out).or(view.state.next_restart())
}

/// The latest report about a member's server.
fn server_of<'a>(view: &View<'a>, node: &NodeId) -> Option<&'a ServerReport> {
    if *node == view.me.node {
        return view.me.server.as_ref();
    }
    view.fresh(&view.state.member_id(node)?, view.timing().patience_ms)?.server.as_ref()
}

/// Whether this standby restarted only to follow the new primary, which does not count as its turn in the
/// rolling restart. When a parameter such as `max_connections` is lowered, a standby must replay the
/// primary's change before starting with the lower value.
fn began_too_early(view: &View<'_>, server: &ServerReport) -> bool {
    view.state.restart_leader_first
        && VersionFeatures::of(Version(server.version).major())
            .is_some_and(|features| !features.upstream_reloads)
        && view.me.took_turn < view.term()
}

/// On the primary: requests a switchover when its turn comes, and aborts a rolling restart that is stuck.
#[must_use]
pub fn lead(view: &View<'_>) -> Option<Change> {
    let next = whose_turn(view)?;
    let (me, record, server) = (view.my_id()?, view.my_member()?, view.server()?);
    if record.restart.is_some_and(|old| old != server.postmaster_pid) {
        return Some(Change::Restarted { member: me });
    }
    if let Some(why) = stuck(view, next) {
        return Some(Change::CancelRestart { why: Some(why) });
    }
    if *next != view.me.node || view.state.leadership.target.is_some() {
        return None;
    }
    let in_place = view.state.restart_leader_first
        || !has_successors(view.state, next)
        || switchover::lost_slot(view, None).is_some()
        || switchover::would_serve_worse(view)
        || switchover::lost_backlog(view).is_some();
    let to = in_place.then(|| next.clone());
    (in_place || switchover::has_ready(view)).then_some(Change::Switchover {
        to,
        at_ms: None,
        grace_ms: None,
    })
}

/// Whether any other member is eligible for promotion.
fn has_successors(state: &ClusterState, leader: &NodeId) -> bool {
    state.members.iter().any(|(n, m)| n != leader && m.is_data_voter() && m.leads())
}

/// The reason to abort the rolling restart, if any. `next` is the member whose turn it is.
fn stuck(view: &View<'_>, next: &NodeId) -> Option<String> {
    let (_, since) = view.timers.turn.as_ref().filter(|(n, _)| n == next)?;
    let lasts = view.timers.failing_since.is_some_and(|since| view.now.since(since) >= FAILED_LIMIT);
    if let Some(why) = failing(view).filter(|_| lasts) {
        return Some(alloc::format!("PostgreSQL on {next} failed to restart ({why})"));
    }
    let old = view.state.members.get(next)?.restart;
    if server_of(view, next).is_some_and(|s| s.is_paused_by_operator() && old == Some(s.postmaster_pid)) {
        return Some(alloc::format!("WAL replay is paused on {next}"));
    }
    if view.now.since(*since) < TURN_LIMIT {
        return None;
    }
    let id = view.state.member_id(next)?;
    let why = match view.fresh(&id, view.timing().patience_ms) {
        _ if *next == view.me.node => "no standby was available for a switchover",
        None => "its agent is unreachable",
        Some(r) if r.server.as_ref().is_none_or(|s| s.streaming.is_none()) => {
            "it is not streaming from the primary"
        }
        Some(_) => "too few other synchronous standbys are available",
    };
    Some(alloc::format!("timed out after {} s waiting for {next}: {why}", TURN_LIMIT.as_secs()))
}

/// The error reported by the standby that is due to restart, if that standby is neither streaming nor making
/// progress.
pub(crate) fn failing<'a>(view: &View<'a>) -> Option<&'a String> {
    let next = whose_turn(view).filter(|next| **next != view.me.node)?;
    server_of(view, next).filter(|s| s.streaming.is_none() && s.work.is_none())?.trouble.as_ref()
}

/// The member whose turn it is, and when it last made progress. Checkpoints, recovery and catching up all
/// count as progress, because they can take long.
pub(crate) fn turn(view: &View<'_>) -> Option<(NodeId, Time)> {
    let next = whose_turn(view)?;
    let old = view.state.members.get(next).and_then(|m| m.restart);
    let comes_back = |s: &ServerReport| {
        let catches_up = s.streaming.is_some() && old != Some(s.postmaster_pid);
        catches_up || (s.state == ServerState::Starting && s.trouble.is_none())
    };
    let theirs = view.state.member_id(next).and_then(|id| view.fresh(&id, view.timing().patience_ms));
    let works = if *next == view.me.node { view.me.work() } else { theirs.and_then(|r| r.progress.as_ref()) };
    let advances = works.is_some() || server_of(view, next).is_some_and(comes_back);
    let since = view.timers.turn.as_ref().filter(|(n, _)| n == next && !advances).map(|(_, since)| *since);
    Some((next.clone(), since.unwrap_or(view.now)))
}

/// The available and the required number of standbys, when too few would remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckShortfall {
    pub there: usize,
    pub needed: usize,
}

/// The available and required numbers of standbys, if stopping `member` would leave too few. Even in
/// durability modes that can commit without a standby, other standbys must be up if there are any, so that a
/// failover stays possible.
#[must_use]
pub fn missing(
    state: &ClusterState,
    leading: Option<&LeaderReport>,
    reply_ms_max: u64,
    member: &MemberId,
) -> Option<AckShortfall> {
    let leads = |id: &MemberId| state.leadership.leader.as_ref() == Some(id);
    let counts = |m: &Member| m.is_wal_voter() || m.may_stand_in() && state.is_in_rules(member);
    if leads(member) || !state.member(member).is_some_and(counts) {
        return None;
    }
    let acks = state.settings.acks as usize;
    let needed = match state.settings.durability {
        Durability::Quorum => acks,
        Durability::QuorumRelaxed | Durability::Async => acks.min(state.left_without(&member.node)),
    };
    let others = state.member_ids().filter(|(_, m)| m.is_wal_voter()).map(|(id, _)| id);
    let replies = |id: &MemberId| leading.is_some_and(|l| l.hears(id, reply_ms_max));
    let there = others.filter(|id| id != member && !leads(id) && replies(id)).count();
    (there < needed).then_some(AckShortfall { there, needed })
}
