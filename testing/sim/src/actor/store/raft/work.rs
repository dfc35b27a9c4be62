//! What a member of the group does with what is ready: write, then speak, then apply. The commit index alone is written last.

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

/// `store::embedded::COMPACT_ENTRIES` is more than a storm has.
const FOLD_ENTRIES: usize = 60;
/// A thread that can't go on is looked at again after so long.
const HELD: Micros = ms(20);
/// The library's number of a snapshot message (MsgSnapshot in eraftpb).
const SNAPSHOT: i32 = 7;

impl World {
    /// Everything that is ready: write, then speak, then apply.
    pub(super) fn raft_work(&mut self, at: HostIndex, life: u32) {
        while self.raft_lives(at, life) && self.peer(at).busy.is_none() {
            let Some(work) = self.raft_with(at, RaftMachine::work).flatten() else { return };
            self.raft_send(at, &work.now);
            let first = if work.may_apply_first { work.committed.clone() } else { Vec::new() };
            let nothing = work.snapshot.is_none() && work.entries.is_empty() && work.hard.is_none();
            let done = if nothing { self.now } else { self.hosts[at].disk.fsync(self.now, &mut self.rng) };
            let peer = self.peer(at);
            (peer.busy, peer.written) = (Some(work), nothing);
            if nothing {
                self.raft_finish(at, life);
            } else {
                self.at(done, SimEvent::RaftWritten(at, life));
                return self.raft_apply(at, life, &first);
            }
        }
    }

    /// It is on disk, and counts from here on whatever becomes of the process.
    pub(crate) fn raft_written(&mut self, at: HostIndex, life: u32) {
        if !self.raft_lives(at, life) {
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
            return self.after(HELD, SimEvent::RaftWritten(at, life));
        }
        self.raft_finish(at, life);
        self.raft_hear_all(at);
        self.raft_work(at, life);
    }

    fn raft_finish(&mut self, at: HostIndex, life: u32) {
        let Some(work) = self.peer(at).busy.take() else { return };
        if let Some(snapshot) = &work.snapshot {
            let peer = self.peer(at);
            peer.applied = snapshot.index;
            peer.state = Arc::new(postcard::from_bytes(&snapshot.data).unwrap_or_default());
            self.raft_tell(at);
        }
        self.raft_apply(at, life, &work.committed);
        for (read, index) in work.reads {
            if let Some(r) =
                self.peer(at).reading.get_mut(&read.number).filter(|_| read.boot == own(at, life))
            {
                r.at = Some(index);
            }
        }
        if !self.raft_lives(at, life) {
            return;
        }
        let Some(rest) = self.raft_with(at, RaftMachine::finish) else { return };
        self.raft_send(at, &rest.messages);
        self.raft_apply(at, life, &rest.committed);
        self.raft_answer_reads(at, life);
        self.raft_fold(at, life);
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
                self.after(delay, SimEvent::RaftWord(to, Box::new(m.clone())));
            }
        }
    }

    fn raft_apply(&mut self, at: HostIndex, life: u32, committed: &[CommittedEntry]) {
        for c in committed {
            if !self.raft_lives(at, life) || c.index <= self.peer(at).applied {
                continue;
            }
            self.peer(at).applied = c.index;
            if let Some(voters) = &c.voters {
                let peer = self.peer(at);
                peer.disk.voters = voters.clone();
                peer.fold = true;
            }
            self.raft_agree(c);
            let Ok((whose, number, command)) = postcard::from_bytes::<(u64, u64, Command)>(&c.data) else {
                continue;
            };
            let peer = self.peer(at);
            let judged = peer.state.apply(&command);
            let judged = judged.map(|next| peer.state = Arc::new(next)).map_err(|r| r.to_string());
            let mine = whose == own(at, life) && peer.waiting.remove(&number).is_some_and(|w| w.agent);
            self.raft_tell(at);
            if mine {
                self.after(0, SimEvent::Tell(at, life, Box::new(ControllerEvent::Submitted(judged))));
            }
        }
    }

    /// What the first member applies is agreed; all others must apply the same there.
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
        if let Ok((_, _, command)) = postcard::from_bytes::<(u64, u64, Command)>(&c.data) {
            let _ = self.agree(&command);
        }
    }

    fn raft_answer_reads(&mut self, at: HostIndex, life: u32) {
        if !self.raft_lives(at, life) {
            return;
        }
        let peer = self.peer(at);
        let (applied, term) = (peer.applied, peer.state.ctl.term);
        let due: Vec<u64> = peer
            .reading
            .iter()
            .filter(|(_, r)| r.at.is_some_and(|i| i <= applied))
            .map(|(n, _)| *n)
            .collect();
        for number in due {
            if let Some(r) = self.peer(at).reading.remove(&number) {
                self.after(0, SimEvent::Read(at, life, r.began, term));
            }
        }
    }

    /// Folds a long log into a snapshot.
    fn raft_fold(&mut self, at: HostIndex, life: u32) {
        if !self.raft_lives(at, life) {
            return;
        }
        let peer = self.peer(at);
        let Some(machine) = peer.machine.as_mut() else { return };
        if machine.log_length() < FOLD_ENTRIES && !peer.fold {
            return;
        }
        peer.fold = false;
        let data = bytes_of(&peer.state);
        machine.compact(peer.applied, data.clone());
        peer.disk.compact(peer.applied, data);
    }
}
