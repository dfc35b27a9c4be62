//! Processes a Raft member's ready work: persist, then send, then apply.

use std::sync::Arc;

use cluster::Command;
use consensus::{CommittedEntry, Message, RaftMachine};
use failover::ControllerEvent;

use super::{bytes_of, own};
use crate::base::clock::{Micros, ms};
use crate::base::network::HostIndex;
use crate::state::event::SimEvent;
use crate::state::history::Violation;
use crate::world::World;

/// The number of entries at which the Raft log is compacted. It is far below the real threshold, which a
/// simulation would never reach.
const COMPACT_ENTRIES: usize = 60;
/// How often an event for a frozen member is retried.
const RETRY_DELAY: Micros = ms(20);
/// The Raft library's type code for a snapshot message (`MsgSnapshot` in `eraftpb`).
const SNAPSHOT: i32 = 7;

impl World {
    pub(super) fn raft_work(&mut self, at: HostIndex, generation: u32) {
        while self.raft_is_running(at, generation) && self.peer(at).busy.is_none() {
            let Some(work) = self.raft_with(at, RaftMachine::work).flatten() else { return };
            self.raft_send(at, &work.now);
            let first = if work.may_apply_first { work.committed.clone() } else { Vec::new() };
            let nothing = work.snapshot.is_none() && work.entries.is_empty() && work.hard.is_none();
            let done = if nothing { self.now } else { self.hosts[at].disk.fsync(self.now, &mut self.rng) };
            let peer = self.peer(at);
            (peer.busy, peer.written) = (Some(work), nothing);
            if nothing {
                self.raft_finish(at, generation);
            } else {
                self.at(done, SimEvent::RaftWritten(at, generation));
                return self.raft_apply(at, generation, &first);
            }
        }
    }

    /// Handles a completed log write, which now survives a crash.
    pub(crate) fn raft_written(&mut self, at: HostIndex, generation: u32) {
        if !self.raft_is_running(at, generation) {
            return;
        }
        let peer = self.peer(at);
        if let Some(work) = peer.busy.as_ref().filter(|_| !peer.written) {
            if let Some(snapshot) = &work.snapshot {
                peer.disk.install(snapshot.clone());
            }
            peer.disk.append(&work.entries);
            peer.disk.hard = work.hard.unwrap_or(peer.disk.hard);
            peer.written = true;
        }
        if !self.hosts[at].is_awake() {
            return self.after(RETRY_DELAY, SimEvent::RaftWritten(at, generation));
        }
        self.raft_finish(at, generation);
        self.raft_drain_inbox(at);
        self.raft_work(at, generation);
    }

    fn raft_finish(&mut self, at: HostIndex, generation: u32) {
        let Some(work) = self.peer(at).busy.take() else { return };
        if let Some(snapshot) = &work.snapshot {
            let peer = self.peer(at);
            peer.applied = snapshot.index;
            peer.state = Arc::new(serde_json::from_slice(&snapshot.data).unwrap_or_default());
            self.raft_deliver_state(at);
        }
        self.raft_apply(at, generation, &work.committed);
        for (read, index) in work.reads {
            if let Some(r) =
                self.peer(at).reading.get_mut(&read.number).filter(|_| read.boot == own(at, generation))
            {
                r.at = Some(index);
            }
        }
        if !self.raft_is_running(at, generation) {
            return;
        }
        let Some(rest) = self.raft_with(at, RaftMachine::finish) else { return };
        self.raft_send(at, &rest.messages);
        self.raft_apply(at, generation, &rest.committed);
        self.raft_answer_reads(at, generation);
        self.raft_compact(at, generation);
    }

    fn raft_send(&mut self, at: HostIndex, messages: &[Message]) {
        for m in messages {
            let peers = &self.store.group.as_ref().expect("there is a group").peers;
            let Some(to) = peers.iter().position(|s| s.id == m.to) else { continue };
            if m.kind == SNAPSHOT {
                self.raft_with(at, |x| x.report_snapshot_sent(m.to));
            }
            if self.network.passes(at, to) && self.hosts[to].up {
                let delay = self.network.delay(&mut self.rng);
                self.after(delay, SimEvent::RaftMessage(to, Box::new(m.clone())));
            }
        }
    }

    fn raft_apply(&mut self, at: HostIndex, generation: u32, committed: &[CommittedEntry]) {
        for c in committed {
            if !self.raft_is_running(at, generation) || c.index <= self.peer(at).applied {
                continue;
            }
            self.peer(at).applied = c.index;
            if let Some(voters) = &c.voters {
                let peer = self.peer(at);
                peer.disk.voters = voters.clone();
                peer.fold = true;
            }
            self.raft_agree(c);
            let Ok((whose, number, command)) = serde_json::from_slice::<(u64, u64, Command)>(&c.data) else {
                continue;
            };
            let peer = self.peer(at);
            let judged = peer.state.apply(&command);
            let judged = judged.map(|next| peer.state = Arc::new(next)).map_err(|r| r.to_string());
            let mine = whose == own(at, generation) && peer.waiting.remove(&number).is_some_and(|w| w.agent);
            self.raft_deliver_state(at);
            if mine {
                self.after(
                    0,
                    SimEvent::Deliver(at, generation, Box::new(ControllerEvent::Submitted(judged))),
                );
            }
        }
    }

    /// Applies a new entry to `World::truth`, and checks that all members commit the same entry at this
    /// index.
    fn raft_agree(&mut self, c: &CommittedEntry) {
        let Some(group) = &mut self.store.group else { return };
        if let Some(other) = group.log.get(&c.index).filter(|d| **d != c.data) {
            let what = format!("entry {} is {} bytes here and {} there", c.index, c.data.len(), other.len());
            self.violation.get_or_insert(Violation { invariant: "Raft", what });
            return;
        }
        if c.index <= group.applied {
            return;
        }
        group.applied = c.index;
        group.log.insert(c.index, c.data.clone());
        if let Ok((_, _, command)) = serde_json::from_slice::<(u64, u64, Command)>(&c.data) {
            let _ = self.apply_command(&command);
        }
    }

    fn raft_answer_reads(&mut self, at: HostIndex, generation: u32) {
        if !self.raft_is_running(at, generation) {
            return;
        }
        let peer = self.peer(at);
        let (applied, term) = (peer.applied, peer.state.leadership.term);
        let due: Vec<u64> = peer
            .reading
            .iter()
            .filter(|(_, r)| r.at.is_some_and(|i| i <= applied))
            .map(|(n, _)| *n)
            .collect();
        for number in due {
            if let Some(r) = self.peer(at).reading.remove(&number) {
                self.after(0, SimEvent::Read(at, generation, r.began, term));
            }
        }
    }

    /// Compacts the log into a snapshot if it is long or the voters have changed.
    fn raft_compact(&mut self, at: HostIndex, generation: u32) {
        if !self.raft_is_running(at, generation) {
            return;
        }
        let peer = self.peer(at);
        let Some(machine) = peer.machine.as_mut() else { return };
        if machine.log_length() < COMPACT_ENTRIES && !peer.fold {
            return;
        }
        peer.fold = false;
        let data = bytes_of(&peer.state);
        machine.compact(peer.applied, data.clone());
        peer.disk.compact(peer.applied, data);
    }
}
