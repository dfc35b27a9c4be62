//! A follower catches up although the messages of replication arrive out of order.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

mod group;

use consensus::{Message, RaftTiming};
use group::Group;

/// Commits an entry without member 3, and returns the message that would have brought it there.
fn commit_without_third(group: &mut Group, data: u8) -> Message {
    group.members[0].propose(vec![data]).unwrap();
    group.exchange(|message| message.to != 3);
    std::mem::take(&mut group.held).swap_remove(0)
}

/// Gives `append` to member 3, and returns its response instead of delivering it.
fn response_to(group: &mut Group, append: &Message) -> Message {
    group.members[2].step(append);
    group.exchange(|_| false);
    group.held.pop().unwrap()
}

/// In raft 0.7, a late rejection can lower a follower's next index to an entry that it has acknowledged.
#[test]
fn late_rejection_delays_a_follower_by_at_most_one_heartbeat() {
    let mut group = Group::new();
    let [first, second, third] = [1, 2, 3].map(|data| commit_without_third(&mut group, data));
    let late_rejection = response_to(&mut group, &second);
    let acknowledgement = response_to(&mut group, &first);
    let rejection = response_to(&mut group, &third);

    group.members[0].step(&acknowledgement);
    for response in [&rejection, &late_rejection] {
        group.members[0].step(response);
        group.exchange(|_| false);
        assert_eq!(std::mem::take(&mut group.held).len(), 1, "the leader ignored a rejection");
    }
    assert!(!group.members[0].is_replicated());

    // The first heartbeat replaces the append that was dropped above.
    for _ in 0..2 * RaftTiming::default().heartbeat {
        group.members[0].tick();
        group.exchange(|_| true);
    }
    assert!(group.members[0].is_replicated());
}
