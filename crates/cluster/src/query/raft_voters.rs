//! Chooses the Raft membership changes that keep the Raft group consistent with the cluster's members.

use alloc::vec::Vec;

use crate::NodeId;
use crate::protocol::election::Phase;
use crate::state::ClusterState;

/// One change for the Raft leader to make. The values are Raft IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Add a learner, or demote a voter to one.
    Learner(u64),
    /// Promote a learner to a voter.
    Voter(u64),
    Remove(u64),
    /// Transfer Raft leadership. This must precede the leader's own removal, because the Raft library lets a
    /// removed leader keep its role while it refuses all proposals.
    HandOver(u64),
}

/// The members whose votes count. `raft_voters` has the IDs of Raft's voters: a learner is not among them, and
/// the ID of a lost disk is, as `None`, until Raft has dropped it. With etcd it is empty, and the cluster state
/// decides.
#[must_use]
pub fn voting_members<'a>(state: &'a ClusterState, raft_voters: &[u64]) -> Vec<Option<&'a NodeId>> {
    if raft_voters.is_empty() {
        return state.members.iter().filter(|(_, m)| m.votes()).map(|(node, _)| Some(node)).collect();
    }
    let member = |id: &u64| state.members.iter().find(|(_, m)| m.raft_id == *id).map(|(node, _)| node);
    raft_voters.iter().map(member).collect()
}

/// The next membership change that brings the Raft group in line with `state`. Raft IDs of removed members
/// and of lost disks are dropped first, because they increase the votes needed for a majority.
#[must_use]
pub fn next_change(
    state: &ClusterState,
    own: u64,
    voters: &[u64],
    learners: &[u64],
    caught_up: impl Fn(u64) -> bool,
) -> Option<VoterChange> {
    if !state.exists() {
        return None;
    }
    let members = state.members.values().filter(|m| m.has_membership());
    let wanted: Vec<u64> = members.map(|m| m.raft_id).collect();
    let present = || voters.iter().chain(learners).copied();
    if let Some(gone) = present().find(|id| !wanted.contains(id)) {
        let other = || voters.iter().copied().find(|id| *id != own && wanted.contains(id) && caught_up(*id));
        return if gone == own {
            other().map(VoterChange::HandOver)
        } else {
            Some(VoterChange::Remove(gone))
        };
    }
    // Members of a second site stay learners, so that losing that site cannot cost the majority.
    let votes = |id: &u64| state.members.values().any(|m| m.raft_id == *id && m.votes());
    let stays = voters.iter().copied().find(|id| votes(id) && caught_up(*id));
    if let Some((quiet, stays)) = voters.iter().copied().find(|id| !votes(id)).zip(stays) {
        return Some(if quiet == own { VoterChange::HandOver(stays) } else { VoterChange::Learner(quiet) });
    }
    if let Some(id) = learners.iter().copied().find(|id| votes(id) && caught_up(*id)) {
        return Some(VoterChange::Voter(id));
    }
    let next = wanted.into_iter().find(|id| !present().any(|p| p == *id)).map(VoterChange::Learner);
    next.or_else(|| transfer_target_off_primary(state, own, voters, caught_up).map(VoterChange::HandOver))
}

/// The voter to which Raft leadership should move if the Raft leader is on the primary's host. Otherwise the
/// loss of that host would delay the failover by a Raft election.
fn transfer_target_off_primary(
    state: &ClusterState,
    own: u64,
    voters: &[u64],
    caught_up: impl Fn(u64) -> bool,
) -> Option<u64> {
    let leads = state.members.iter().any(|(node, m)| m.raft_id == own && state.is_led_by(node));
    // With two voters, losing either host loses the majority, so transferring Raft leadership would not help.
    let matters = leads && state.leadership.phase == Phase::Open && voters.len() > 2;
    voters.iter().copied().find(|id| matters && *id != own && caught_up(*id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Member, MemberState};
    use crate::types::{MemberId, NodeId, Term};

    fn state(raft_ids: &[u64]) -> ClusterState {
        let mut state = ClusterState::default();
        state.leadership.term = Term(1);
        for &raft_id in raft_ids {
            let member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
            state.members.insert(NodeId::new(&alloc::format!("n{raft_id}")).unwrap(), member);
        }
        state
    }

    #[test]
    fn second_site_members_become_raft_learners() {
        let mut state = state(&[1, 2, 3]);
        for member in state.members.values_mut().filter(|m| m.raft_id == 3) {
            member.tags.no_vote = true;
        }
        assert_eq!(next_change(&state, 1, &[1, 2], &[3], |_| true), None);
        assert_eq!(next_change(&state, 1, &[1, 2, 3], &[], |_| true), Some(VoterChange::Learner(3)));
        assert_eq!(next_change(&state, 3, &[1, 2, 3], &[], |_| true), Some(VoterChange::HandOver(1)));
        assert_eq!(
            next_change(&state, 3, &[3], &[1], |_| true),
            Some(VoterChange::Voter(1)),
            "the group needs a voter"
        );
    }

    #[test]
    fn raft_leadership_moves_off_the_primary() {
        let mut state = state(&[1, 2, 3]);
        state.leadership.leader = Some(MemberId::new(NodeId::new("n1").unwrap(), 1));
        assert_eq!(next_change(&state, 1, &[1, 2, 3], &[], |id| id != 2), None, "the term is not open yet");
        state.leadership.phase = Phase::Open;
        assert_eq!(next_change(&state, 1, &[1, 2, 3], &[], |id| id != 2), Some(VoterChange::HandOver(3)));
        assert_eq!(next_change(&state, 3, &[1, 2, 3], &[], |_| true), None, "no further transfer");
        assert_eq!(next_change(&state, 1, &[1, 2], &[3], |id| id != 3), None, "only two voters");
    }

    /// A removed Raft leader that kept its role would block all commands.
    #[test]
    fn removed_raft_leader_transfers_leadership_first() {
        let state = state(&[1, 2]);
        assert_eq!(next_change(&state, 1, &[1, 2, 3], &[], |_| true), Some(VoterChange::Remove(3)));
        assert_eq!(next_change(&state, 3, &[1, 2, 3], &[], |id| id == 2), Some(VoterChange::HandOver(2)));
        assert_eq!(next_change(&state, 3, &[1, 2, 3], &[], |_| false), None, "no voter has caught up");
        assert_eq!(next_change(&state, 1, &[1, 2], &[], |_| true), None);
    }
}
