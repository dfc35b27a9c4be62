//! Moves the primary role away from members whose volumes have failed.

use alloc::vec::Vec;
use core::time::Duration;

use cluster::report::{ServerReport, ServerState, VolumeCondition, VolumeContents, VolumeFault};
use cluster::{Durability, MemberId};

use crate::state::View;

/// How long a failed volume on the primary is tolerated beyond the failure timeout, unless test commits fail
/// too. The volume might only be slow, or filled by a temporary file that is about to be removed.
const TOLERATED: Duration = Duration::from_secs(7);
/// A member can replace one with a failed volume only if it is at most this many bytes of WAL behind. In
/// `async` mode, electing it could discard the WAL that it lacks.
const LAG_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The volume faults that a member last reported. Also works for the local member.
pub(crate) fn faults_of<'a>(view: &View<'a>, member: &MemberId) -> &'a [VolumeFault] {
    if member.node == view.me.node {
        return &view.me.volumes;
    }
    view.peers.get(&member.node).map_or(&[], |heard| &heard.report.volumes)
}

/// Whether a switchover from this primary to `member` would make writes fail.
pub(crate) fn is_disqualified(view: &View<'_>, member: &MemberId) -> bool {
    faults_of(view, member).iter().any(|fault| fault.disqualifies(&view.me.volumes))
}

/// Whether writes would fail with `member` as the primary.
pub(crate) fn is_impaired(view: &View<'_>, member: &MemberId) -> bool {
    faults_of(view, member).iter().any(VolumeFault::blocks_writes)
}

/// Whether `member` has a failed volume, and a reachable member without one could be promoted instead.
pub(crate) fn is_outranked(view: &View<'_>, member: &MemberId) -> bool {
    is_impaired(view, member) && alternatives(view, member).next().is_some()
}

/// Whether this primary must give up its role because of a failed volume.
pub(crate) fn must_resign(view: &View<'_>) -> bool {
    let (Some(since), Some(me)) = (view.me.volume_failed_since, view.my_id()) else { return false };
    let commits_fail = view.server().is_some_and(|server| server.write_failure.is_some());
    let limit = view.failure_timeout() + if commits_fail { Duration::ZERO } else { TOLERATED };
    let lasted = view.now.since(since.max(view.timers.phase_since));
    // The data that filled this volume would soon fill a nearly full standby too.
    let is_full = view.me.volumes.iter().any(|fault| fault.condition == VolumeCondition::Full);
    let has_successor = alternatives(view, &me).any(|id| !is_full || faults_of(view, &id).is_empty());
    view.i_lead() && !view.state.leadership.paused && lasted >= limit && has_successor && others_suffice(view)
}

/// Whether the other members could complete a failover without this primary, whose failed volume might keep
/// it from taking part. If they could not, stepping down would only stop the reads and writes that still
/// work.
fn others_suffice(view: &View<'_>) -> bool {
    let is_other =
        |id: &MemberId| id.node != view.me.node && view.fresh(id, view.timing().suspicion_ms).is_some();
    let voters = || view.state.member_ids().filter(|(_, m)| m.votes());
    let has_majority = (voters().filter(|(id, _)| is_other(id)).count() + 1) * 2 > voters().count();
    let is_running = |id: &MemberId| server_of(view, id).is_some_and(|s| s.state == ServerState::Standby);
    let copies: Vec<MemberId> = view
        .wal_voters()
        .map(|(id, _)| id)
        .filter(|id| is_other(id) && is_running(id) && stores_wal(view, id))
        .collect();
    has_majority
        && view.state.rules.iter().all(|r| r.mode == Durability::Async || r.rule.is_blocked_by(&copies))
        && (view.state.settings.durability != Durability::Quorum || copies.len() > 1)
}

/// Whether another voting data member has no failed database volume, and so could be promoted.
pub(crate) fn is_replaceable(view: &View<'_>) -> bool {
    view.data_voters().any(|(id, _)| id.node != view.me.node && stores_wal(view, &id))
}

fn stores_wal(view: &View<'_>, member: &MemberId) -> bool {
    !faults_of(view, member)
        .iter()
        .any(|fault| fault.is_failure() && fault.contents == VolumeContents::Database)
}

/// The server of a member that is reachable.
fn server_of<'a>(view: &View<'a>, member: &MemberId) -> Option<&'a ServerReport> {
    if member.node == view.me.node {
        return view.server();
    }
    view.fresh(member, view.timing().suspicion_ms)?.server.as_ref()
}

fn alternatives(view: &View<'_>, to: &MemberId) -> impl Iterator<Item = MemberId> {
    let end = server_of(view, to).map(|server| server.end).unwrap_or_default();
    let is_close = move |server: &ServerReport| end.bytes_past(server.end) <= LAG_BYTES_MAX;
    let eligible = view.data_voters().filter(move |(id, m)| id != to && m.leads()).map(|(id, _)| id);
    eligible.filter(move |id| server_of(view, id).is_some_and(is_close) && !is_impaired(view, id))
}
