//! A linearizable read is confirmed only by heartbeat responses that were sent for it, and an entry becomes
//! visible only once it is on disk.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

mod group;

use consensus::{Message, RaftMachine, RaftTiming, ReadId};
use group::Group;
use raft::eraftpb::MessageType;

fn read(number: u64) -> ReadId {
    ReadId { boot: 7, number }
}

#[test]
fn a_late_heartbeat_response_confirms_no_read_on_a_deposed_leader() {
    let mut group = Group::new();
    group.members[0].read_index(read(1));
    group.exchange(|message| message.from != 3);
    assert_eq!(std::mem::take(&mut group.confirmed), [(1, read(1))]);
    let late = group.held.pop().unwrap();

    // The leader is paused, and the others elect another.
    let without_leader = |message: &Message| message.from != 1 && message.to != 1;
    for _ in 0..100 * RaftTiming::default().election {
        group.members[1..].iter_mut().for_each(RaftMachine::tick);
        group.exchange(without_leader);
    }
    assert!(group.members[0].leads() && group.members[1..].iter().any(RaftMachine::leads));

    // Request a new read, then repeat the old one.
    group.members[0].read_index(read(2));
    group.members[0].read_index(read(1));
    group.members[0].step(&late);
    group.exchange(without_leader);
    assert_eq!(group.confirmed, []);
}

#[test]
fn reads_with_the_same_id_on_two_members_are_both_confirmed() {
    let mut group = Group::new();
    group.members[1].read_index(read(1));
    group.members[2].read_index(read(1));
    group.exchange(|_| true);
    assert_eq!(group.confirmed, [(2, read(1)), (3, read(1))]);
}

#[test]
fn only_a_change_of_voters_waits_for_the_commit_index_to_be_written() {
    let mut group = Group::new();
    group.applied_first.clear();
    group.members[1].propose(vec![1]).unwrap();
    group.exchange(|_| true);
    assert_eq!(std::mem::take(&mut group.applied_first), [1, 2, 3]);

    group.members[0].change_voter(3, Some(true)).unwrap();
    group.exchange(|_| true);
    assert_eq!(group.members[1].voters().learners, [3]);
    assert!(group.applied_first.is_empty());
}

#[test]
fn new_leader_answers_reads_after_committing_in_its_term() {
    let mut group = Group::new();
    group.members[0].transfer_leader(2);
    group.exchange(|message| message.kind != MessageType::MsgAppend as i32);
    assert!(group.members[1].leads() && !group.members.iter().any(RaftMachine::has_established_leader));

    for message in std::mem::take(&mut group.held) {
        group.members[usize::try_from(message.to).unwrap() - 1].step(&message);
    }
    group.exchange(|_| true);
    assert!(group.members.iter().all(RaftMachine::has_established_leader));
    group.members[2].read_index(read(1));
    group.exchange(|_| true);
    assert_eq!(group.confirmed, [(3, read(1))]);
}
