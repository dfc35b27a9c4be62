//! A member whose disk is an older copy finds out, whoever leads or led.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

use std::collections::BTreeMap;

use consensus::{Log, Machine, Snapshot, Tuning, Voters};

/// Members that run, and everybody's disk.
#[derive(Default)]
struct Group {
    up: BTreeMap<u64, Machine>,
    disks: BTreeMap<u64, Log>,
}

impl Group {
    fn led_by(leader: u64) -> Group {
        let (mut group, mut first) = (Group::default(), Log::default());
        let voters = Voters { voters: vec![1, 2, 3], learners: Vec::new() };
        first.install(Snapshot { data: Vec::new(), index: 1, term: 1, voters });
        (1..=3).for_each(|id| group.start(id, first.clone()));
        group.up.get_mut(&leader).unwrap().campaign();
        group.run();
        group
    }

    fn start(&mut self, id: u64, disk: Log) {
        self.up.insert(id, Machine::new(id, disk.clone(), Tuning::default()).unwrap());
        self.disks.insert(id, disk);
    }

    /// Long enough for an election, and for an empty entry to be proposed.
    fn run(&mut self) {
        for _ in 0..Tuning::default().no_op {
            let mut said = Vec::new();
            for (machine, disk) in self.up.values_mut().zip(self.disks.values_mut()) {
                machine.tick();
                while let Some(work) = machine.work() {
                    disk.append(&work.entries);
                    disk.hard = work.hard.unwrap_or(disk.hard);
                    said.extend(work.now.into_iter().chain(machine.finish().messages));
                }
            }
            for message in said {
                self.up.entry(message.to).and_modify(|machine| machine.step(&message));
            }
        }
    }
}

#[test]
fn an_older_disk_is_noticed_after_new_leaders_and_restarts_and_the_own_is_not() {
    for (leader, restored) in [(1, true), (3, true), (1, false), (3, false)] {
        let mut group = Group::led_by(leader);
        let last_night = group.disks[&3].clone();
        group.up.get_mut(&leader).unwrap().propose(vec![7]).unwrap();
        group.run();
        let (_, today) = (group.up.remove(&3), group.disks.remove(&3).unwrap());
        for id in [1, 2] {
            group.start(id, group.disks[&id].clone());
            group.run();
        }
        group.start(3, if restored { last_night } else { today });
        group.run();
        let forgotten: Vec<bool> = group.up.values().map(Machine::has_forgotten).collect();
        assert_eq!(forgotten, [false, false, restored], "{leader} led");
    }
}

#[test]
fn an_older_disk_is_noticed_though_nothing_was_agreed_since() {
    let mut group = Group::led_by(1);
    group.run();
    let last_night = group.disks[&3].clone();
    group.run();
    group.start(3, last_night);
    group.run();
    assert!(group.up[&3].has_forgotten());
}
