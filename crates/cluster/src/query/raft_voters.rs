//! Keeps the Raft group's voters in step with the cluster's members, one
//! change at a time, by the group's leader.

use alloc::vec::Vec;

use crate::protocol::election::Phase;
use crate::state::ClusterState;

/// The next change of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Lets a number listen, and no more.
    Learner(u64),
    /// Lets a listener vote.
    Voter(u64),
    /// Takes a number out.
    Remove(u64),
    /// Hands the group to that one first: a leader that is taken out goes on leading, and
    /// takes no more commands (the library's `step_leader`).
    HandOver(u64),
}

/// The next change that brings `voters` towards what `state` says. A number
/// that is of no member any more (a wiped disk's, a removed node's) goes first,
/// so that it counts for no majority longer than needed.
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
    // A second site listens: were its votes needed, what cuts it off would stop the first.
    let votes = |id: &u64| state.members.values().any(|m| m.raft_id == *id && m.votes());
    let stays = voters.iter().copied().find(|id| votes(id) && caught_up(*id));
    if let Some((quiet, stays)) = voters.iter().copied().find(|id| !votes(id)).zip(stays) {
        return Some(if quiet == own { VoterChange::HandOver(stays) } else { VoterChange::Learner(quiet) });
    }
    if let Some(id) = learners.iter().copied().find(|id| votes(id) && caught_up(*id)) {
        return Some(VoterChange::Voter(id));
    }
    let next = wanted.into_iter().find(|id| !present().any(|p| p == *id)).map(VoterChange::Learner);
    next.or_else(|| away_from_the_leader(state, own, voters, caught_up).map(VoterChange::HandOver))
}

/// Whoever leads the group where that is not to be the cluster's leader: a host that is lost
/// would take both with it, and a failover would have to wait until the group has elected.
fn away_from_the_leader(
    state: &ClusterState,
    own: u64,
    voters: &[u64],
    caught_up: impl Fn(u64) -> bool,
) -> Option<u64> {
    let leads = state.members.iter().any(|(node, m)| m.raft_id == own && state.is_led_by(node));
    // Two can't do without each other anyhow.
    let matters = leads && state.ctl.phase == Phase::Open && voters.len() > 2;
    voters.iter().copied().find(|id| matters && *id != own && caught_up(*id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Member, MemberState};
    use crate::types::{MemberId, NodeId, Term};

    fn state(raft_ids: &[u64]) -> ClusterState {
        let mut state = ClusterState::default();
        state.ctl.term = Term(1);
        for &raft_id in raft_ids {
            let member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
            state.members.insert(NodeId::new(&alloc::format!("n{raft_id}")).unwrap(), member);
        }
        state
    }

    #[test]
    fn a_second_site_listens_and_a_voter_that_is_moved_there_votes_no_more() {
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
            "one has to vote"
        );
    }

    #[test]
    fn the_group_is_led_beside_the_clusters_leader() {
        let mut state = state(&[1, 2, 3]);
        state.ctl.leader = Some(MemberId::new(NodeId::new("n1").unwrap(), 1));
        assert_eq!(next_change(&state, 1, &[1, 2, 3], &[], |id| id != 2), None, "not while it is elected");
        state.ctl.phase = Phase::Open;
        assert_eq!(next_change(&state, 1, &[1, 2, 3], &[], |id| id != 2), Some(VoterChange::HandOver(3)));
        assert_eq!(next_change(&state, 3, &[1, 2, 3], &[], |_| true), None, "it stays there");
        assert_eq!(next_change(&state, 1, &[1, 2], &[3], |id| id != 3), None, "first the third has to vote");
    }

    /// The storm: taken out while it led the group, a node led on, and nothing was agreed.
    #[test]
    fn a_leader_that_is_taken_out_hands_the_group_over_first() {
        let state = state(&[1, 2]);
        assert_eq!(next_change(&state, 1, &[1, 2, 3], &[], |_| true), Some(VoterChange::Remove(3)));
        assert_eq!(next_change(&state, 3, &[1, 2, 3], &[], |id| id == 2), Some(VoterChange::HandOver(2)));
        assert_eq!(next_change(&state, 3, &[1, 2, 3], &[], |_| false), None, "to nobody who lacks something");
        assert_eq!(next_change(&state, 1, &[1, 2], &[], |_| true), None);
    }
}
