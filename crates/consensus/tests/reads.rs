//! A linearizable read is confirmed only by heartbeat responses that were sent for it.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

use consensus::{MemoryLog, Message, RaftMachine, RaftTiming, ReadId, Snapshot, Voters};

/// Three members, led by the first.
struct Group {
    members: Vec<RaftMachine>,
    /// Messages that were not delivered.
    held: Vec<Message>,
    /// Confirmed reads, each with the member that asked.
    confirmed: Vec<(u64, ReadId)>,
}

impl Group {
    fn new() -> Group {
        let mut log = MemoryLog::default();
        let voters = Voters { voters: vec![1, 2, 3], learners: Vec::new() };
        log.install(Snapshot { data: Vec::new(), index: 1, term: 1, voters });
        let members =
            (1..=3).map(|id| RaftMachine::new(id, log.clone(), RaftTiming::default()).unwrap()).collect();
        let mut group = Group { members, held: Vec::new(), confirmed: Vec::new() };
        group.members[0].campaign();
        group.exchange(|_| true);
        group
    }

    /// Delivers the messages that `passes` lets through, until nobody has more to send.
    fn exchange(&mut self, passes: impl Fn(&Message) -> bool) {
        loop {
            let mut sent = Vec::new();
            for (id, member) in (1..).zip(&mut self.members) {
                while let Some(work) = member.work() {
                    self.confirmed.extend(work.reads.iter().map(|(read, _)| (id, *read)));
                    sent.extend(work.now.into_iter().chain(member.finish().messages));
                }
            }
            if sent.is_empty() {
                return;
            }
            for message in sent {
                if passes(&message) {
                    self.members[usize::try_from(message.to).unwrap() - 1].step(&message);
                } else {
                    self.held.push(message);
                }
            }
        }
    }
}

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

    // A new read, and behind it a repetition of the old one.
    group.members[0].read_index(read(2));
    group.members[0].read_index(read(1));
    group.members[0].step(&late);
    group.exchange(without_leader);
    assert_eq!(group.confirmed, []);
}

#[test]
fn reads_of_the_same_number_on_two_members_are_both_answered() {
    let mut group = Group::new();
    group.members[1].read_index(read(1));
    group.members[2].read_index(read(1));
    group.exchange(|_| true);
    assert_eq!(group.confirmed, [(2, read(1)), (3, read(1))]);
}
