//! Decides when to re-clone a standby that has not diverged, but keeps failing or receives no WAL.
//!
//! The cause might be temporary and unrelated to the standby's data, while a clone takes hours and costs the
//! standby its vote. The standby therefore keeps trying to follow. It is re-cloned only if it fails again
//! after `CheckClone` has shown that a clone can begin.

use alloc::string::ToString;
use core::time::Duration;

use cluster::command::{Kind, Member, MemberState};
use cluster::report::{Report, ServerState, VolumeCondition, VolumeFault};
use cluster::state::Phase;
use cluster::{Durability, MemberId};

use crate::state::View;
use crate::state::retry::{ActionKind, FOLLOW_TRIES_MAX};
use crate::verdict::WaitReason;

/// The number of failed recoveries after which the data directory is assumed to be damaged.
const FAILED_RECOVERIES_MAX: u32 = 5;
/// After a successful `CheckClone`, how long a running standby gets to start streaming before it is
/// re-cloned.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum wait before `CheckClone` is repeated after it or a clone has failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The stagger between the standbys' re-clones when none of them is streaming.
const HEAD_START: Duration = Duration::from_secs(15);

/// The next step toward a clone.
pub(crate) enum RecloneStep {
    /// Try again to stream with the existing data directory. The value says why the re-clone is postponed.
    Follow(Option<WaitReason>),
    Check,
    Clone,
}

pub(crate) fn next_step(view: &View<'_>) -> RecloneStep {
    if let Some(why) = held_back(view) {
        return RecloneStep::Follow(Some(why));
    }
    let repair = view.me.repair;
    let has_failed_since = |at| {
        if view.server_state() == ServerState::Down {
            return repair.failed_at > at;
        }
        let is_idle =
            view.me.not_streaming_since.is_some_and(|t| view.now.since(t.max(at)) >= CONNECT_TIMEOUT);
        view.me.stranded_by.is_some() && is_idle
    };
    match repair.checked {
        None if has_left(view) => RecloneStep::Clone,
        None => RecloneStep::Check,
        // If the term has not opened yet, clone at once. After another attempt to follow, the new primary
        // would depend on this standby to become writable.
        Some((at, true)) if has_failed_since(at) || view.phase() != Phase::Open => RecloneStep::Clone,
        Some((at, false))
            if has_failed_since(at) && view.now >= repair.next_check.max(at + CHECK_INTERVAL) =>
        {
            RecloneStep::Check
        }
        Some(_) => {
            let failure =
                view.me.failures.get(&ActionKind::CheckClone).or(view.me.failures.get(&ActionKind::Clone));
            RecloneStep::Follow(
                failure.map(|f| WaitReason::Retry { what: ActionKind::Clone, why: f.why.clone() }),
            )
        }
    }
}

/// Whether the standby seems to need a clone.
pub(crate) fn is_due(view: &View<'_>) -> bool {
    keeps_failing(view) || view.me.stranded_by.as_ref().is_some_and(|by| view.other_leader() == Some(by))
}

/// Whether the server has repeatedly failed to start or to stay up, possibly because of its data.
pub(crate) fn keeps_failing(view: &View<'_>) -> bool {
    view.me.failures.get(&ActionKind::Follow).is_some_and(|f| f.may_be_data_fault >= FOLLOW_TRIES_MAX)
        || view.me.failed_recoveries >= FAILED_RECOVERIES_MAX
}

/// The reason to postpone a re-clone, if any. If no standby is streaming, they probably share a fault. Only
/// one is then re-cloned at a time, so that the others can resume as soon as the fault ends.
pub(crate) fn held_back(view: &View<'_>) -> Option<WaitReason> {
    let me = view.my_id().filter(|_| !has_left(view))?;
    // A re-clone cannot fix a failed device, so wait. It can help if files are missing or the volume is full,
    // since a new copy may be smaller.
    let is_device_fault = |fault: &&VolumeFault| {
        fault.blocks_writes() && !matches!(fault.condition, VolumeCondition::Missing | VolumeCondition::Full)
    };
    if let Some(fault) = view.me.volumes.iter().find(is_device_fault) {
        return Some(WaitReason::Retry { what: ActionKind::Clone, why: fault.to_string() });
    }
    let is_cloning = |r: &&Report| {
        r.promises.rebuilding.is_some()
            && (r.progress.is_some() || r.server.as_ref().is_some_and(|s| s.trouble.is_none()))
    };
    let none_streams = !another_streams(view);
    // Check for another standby's clone first. Asking to leave the synchronous standbys would end a term that
    // has not opened yet, which would abort that clone.
    if let Some(other) = other_standbys(view).find(is_cloning).filter(|_| none_streams) {
        return Some(WaitReason::Rebuilt(other.member.node.clone()));
    }
    if view.state.must_leave_rules_to_rebuild(&me, view.me.promises.attached) && !cannot_be_replaced(view) {
        return Some(WaitReason::LeavingRule);
    }
    let waited = view.me.repair.due_since.map_or(Duration::ZERO, |since| view.now.since(since));
    let turns = usize::try_from(waited.as_secs() / HEAD_START.as_secs()).unwrap_or(usize::MAX);
    let ahead = other_standbys(view).filter(|r| r.member.node < me.node).nth(turns);
    ahead
        .filter(|_| none_streams && view.phase() == Phase::Open)
        .map(|r| WaitReason::Rebuilt(r.member.node.clone()))
}

/// Whether the primary will never remove this member from the synchronous standbys, because no other standby
/// is streaming.
pub(crate) fn cannot_be_replaced(view: &View<'_>) -> bool {
    view.state.settings.durability == Durability::Quorum
        && view.phase() == Phase::Open
        && view.me.kind == Kind::Data
        && view.leader_leading().is_some()
        && !another_streams(view)
}

fn has_left(view: &View<'_>) -> bool {
    view.my_member().is_some_and(|m| m.state == MemberState::Clone)
}

fn another_streams(view: &View<'_>) -> bool {
    other_standbys(view).any(|r| r.server.as_ref().is_some_and(|s| s.streaming == Some(view.term())))
}

/// The reachable standbys that could acknowledge commits, by name.
fn other_standbys<'a>(view: &'a View<'_>) -> impl Iterator<Item = &'a Report> {
    let counts = |(id, m): &(MemberId, &Member)| {
        m.kind.keeps_wal()
            && m.state != MemberState::Removed
            && (m.acknowledges() || m.may_stand_in())
            && id.node != view.me.node
            && view.other_leader().is_some_and(|l| l != id && view.state.zone_allows(&l.node, &id.node))
    };
    view.state.member_ids().filter(counts).filter_map(|(id, _)| view.fresh(&id, view.timing().patience_ms))
}
