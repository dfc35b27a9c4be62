//! A Raft group in memory, whose messages a test can delay.

use consensus::{MemoryLog, Message, RaftMachine, RaftTiming, ReadId, Snapshot, Voters};

/// Three members, led by the first.
pub struct Group {
    pub members: Vec<RaftMachine>,
    /// Messages that were not delivered.
    pub held: Vec<Message>,
    /// Confirmed reads, each with the member that asked.
    pub confirmed: Vec<(u64, ReadId)>,
    /// The applying member's id, for each entry that was applied without waiting for a disk write.
    pub applied_first: Vec<u64>,
}

impl Group {
    pub fn new() -> Group {
        let mut log = MemoryLog::default();
        let voters = Voters { voters: vec![1, 2, 3], learners: Vec::new() };
        log.install(Snapshot { data: Vec::new(), index: 1, term: 1, voters });
        let members =
            (1..=3).map(|id| RaftMachine::new(id, log.clone(), RaftTiming::default()).unwrap()).collect();
        let mut group = Group { members, held: Vec::new(), confirmed: Vec::new(), applied_first: Vec::new() };
        group.members[0].campaign();
        group.exchange(|_| true);
        group
    }

    /// Delivers the messages that `passes` accepts, until no member has more to send.
    pub fn exchange(&mut self, passes: impl Fn(&Message) -> bool) {
        loop {
            let mut sent = Vec::new();
            for (id, member) in (1..).zip(&mut self.members) {
                while let Some(work) = member.work() {
                    self.confirmed.extend(work.reads.iter().map(|(read, _)| (id, *read)));
                    if work.may_apply_first {
                        assert!(work.entries.is_empty() && work.snapshot.is_none());
                        self.applied_first.extend(work.committed.iter().map(|_| id));
                    }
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
