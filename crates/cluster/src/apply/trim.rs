//! Forgets old elections, old restores and removed members, so that the state does not grow with the cluster's age.

use crate::epoch::Epoch;
use crate::member::MemberState;
use crate::state::{ClusterState, ELECTIONS_MAX, TRIM_LEVEL};

/// The record of a restore in place contains three timeline histories.
const RESTORES_MAX: usize = 32;

/// Call this only when a term has just opened, because no rule of an earlier term is active then.
///
/// Histories are validated from the epoch's oldest election on, so that one must be an ancestor of the current term.
pub(super) fn elections(s: &mut ClusterState) {
    let excess = s.elections.len().saturating_sub(ELECTIONS_MAX);
    if s.level < TRIM_LEVEL || excess == 0 {
        return;
    }
    let before_epoch = s.elections.len() - s.own_elections().len();
    let mut count = excess.min(before_epoch);
    let mut ancestor = s.elections.last().map(|election| election.tli);
    for (index, election) in s.elections.iter().enumerate().skip(before_epoch).rev() {
        if Some(election.tli) != ancestor {
            continue;
        }
        if index <= excess {
            count = index;
            break;
        }
        ancestor = Some(election.parent_tli);
    }
    s.elections.drain(..count);
    s.trimmed.elections += count;
}

/// Upgrades stay, because they identify the data directories and backups of earlier versions.
pub(super) fn restores(s: &mut ClusterState) {
    let is_restore = |epoch: &&Epoch| !epoch.plan.purpose.is_upgrade();
    let newest_excess = s.epochs.iter().rev().filter(is_restore).nth(RESTORES_MAX);
    if let Some(&Epoch { id, at_ms, .. }) = newest_excess
        && s.level >= TRIM_LEVEL
    {
        s.trimmed.restore_ms = at_ms;
        s.epochs.retain(|epoch| epoch.id > id || epoch.plan.purpose.is_upgrade());
    }
}

/// Forgets the removed member that joined first. Returns whether there was one.
pub(super) fn removed_member(s: &mut ClusterState) -> bool {
    if s.level < TRIM_LEVEL {
        return false;
    }
    let removed =
        s.member_ids().filter(|(id, member)| member.state == MemberState::Removed && !s.is_needed(id));
    let Some((id, _)) = removed.min_by_key(|(_, member)| member.raft_id) else { return false };
    s.members.remove(&id.node);
    s.trimmed.incarnation = s.trimmed.incarnation.max(id.incarnation);
    true
}
