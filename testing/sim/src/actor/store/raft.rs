//! Runs the real Raft code as the state store, with a member on every host that has joined.
//!
//! This module models `store::embedded::member`: it ticks, persists before sending, retries requests,
//! compacts the log and updates the voters. An entry changes `World::truth` when the first member applies it.

mod work;

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{Change, Command};
use cluster::raft_voters::{VoterChange as Voting, next_change};
use cluster::{ClusterState, Term};
use consensus::{HardState, MemoryLog, Message, RaftMachine, RaftTiming, ReadId, Snapshot, Voters};
use failover::ControllerEvent;

use crate::base::clock::{Micros, ms};
use crate::base::network::HostIndex;
use crate::base::rng::Rng;
use crate::state::event::SimEvent;
use crate::state::raft::{PendingCommand, PendingRead, RaftGroup, RaftPeer};
use crate::world::World;

/// The Raft tick interval. It and the next three constants mirror those of the `store` crate.
const TICK: Micros = ms(75);
const SUBMIT_LIMIT: Micros = ms(1800);
const READ_LIMIT: Micros = ms(1000);
const REPEAT: Micros = ms(150);
/// How often the Raft leader compares its voters with the cluster's members.
const SYNC_VOTERS_EVERY: Micros = ms(200);
/// The interval between the join requests of a new node.
const JOIN_RETRY: Micros = ms(500);
/// The most messages queued for a frozen member. Beyond that, the oldest is dropped.
const INBOX_MAX: usize = 256;

fn bytes_of(state: &ClusterState) -> Vec<u8> {
    serde_json::to_vec(state).unwrap_or_default()
}

impl World {
    /// Replaces the model store with a Raft group that starts from the current cluster state.
    pub(crate) fn form_group(&mut self) {
        let id = |w: &World, at: HostIndex| w.truth.members.get(&w.hosts[at].name).map_or(0, |m| m.raft_id);
        let ids: Vec<u64> = (0..self.hosts.len()).map(|at| id(self, at)).collect();
        let voters = ids.iter().copied().filter(|id| *id != 0).collect();
        let voters = Voters { voters, learners: Vec::new() };
        let snapshot = Snapshot { data: bytes_of(&self.truth), index: 1, term: 1, voters: voters.clone() };
        let hard = HardState { term: 1, vote: 0, commit: 1 };
        let disk = MemoryLog { snapshot, entries: Vec::new(), hard, voters };
        let peer = |id: &u64| RaftPeer { id: *id, disk: disk.clone(), ..RaftPeer::default() };
        let peers = ids.iter().map(peer).collect();
        let seed = self.rng.draw();
        self.store.group = Some(RaftGroup { peers, applied: 1, log: BTreeMap::new(), seed });
        for at in 0..self.hosts.len() {
            self.raft_start(at);
        }
    }

    fn peer(&mut self, at: HostIndex) -> &mut RaftPeer {
        let peers = &mut self.store.group.as_mut().expect("there is a group").peers;
        while peers.len() <= at {
            peers.push(RaftPeer::default());
        }
        &mut peers[at]
    }

    /// Discards a host's Raft member after the loss of its disk.
    pub(crate) fn raft_wipe(&mut self, at: HostIndex) {
        if self.store.group.is_some() {
            *self.peer(at) = RaftPeer::default();
        }
    }

    /// Wipes a host's Raft state and makes it request a new Raft ID.
    pub(crate) fn raft_want_join(&mut self, at: HostIndex, nonce: u64) {
        self.raft_wipe(at);
        self.peer(at).nonce = Some(nonce);
        self.raft_start(at);
    }

    /// Starts a host's Raft member from the log on its disk.
    pub(crate) fn raft_start(&mut self, at: HostIndex) {
        let generation = self.hosts[at].agent.generation;
        let peer = self.peer(at);
        let log = peer.disk.clone();
        let state: Arc<ClusterState> =
            Arc::new(serde_json::from_slice(&log.snapshot.data).unwrap_or_default());
        let machine =
            (peer.id != 0).then(|| RaftMachine::new(peer.id, log, RaftTiming::default()).ok()).flatten();
        *peer = RaftPeer {
            id: peer.id,
            nonce: peer.nonce,
            applied: peer.disk.snapshot.index,
            disk: std::mem::take(&mut peer.disk),
            machine,
            generation,
            state,
            ..RaftPeer::default()
        };
        self.raft_deliver_state(at);
        let first = self.random_duration(ms(1), TICK);
        self.after(first, SimEvent::RaftTick(at, generation));
    }

    /// Gives the agent the state that its Raft member has applied.
    fn raft_deliver_state(&mut self, at: HostIndex) {
        let state = self.peer(at).state.clone();
        if state.exists() && state.revision > self.hosts[at].agent.revision {
            self.hosts[at].agent.revision = state.revision;
            self.adopt_membership(at, &state);
            let generation = self.hosts[at].agent.generation;
            self.deliver_to_agent(at, generation, ControllerEvent::State(state));
        }
    }

    /// Whether the agent process of this generation is still running.
    fn raft_is_running(&mut self, at: HostIndex, generation: u32) -> bool {
        let host = &self.hosts[at];
        let runs = host.up && host.agent.runs && host.agent.generation == generation;
        runs && self.peer(at).generation == generation
    }

    fn raft_is_held(&mut self, at: HostIndex) -> bool {
        let now = self.now;
        let awake = self.hosts[at].is_awake();
        let peer = self.peer(at);
        !awake || peer.busy.is_some() || peer.held_until > now
    }

    pub(crate) fn raft_tick(&mut self, at: HostIndex, generation: u32) {
        if !self.raft_is_running(at, generation) {
            return;
        }
        self.after(TICK, SimEvent::RaftTick(at, generation));
        if self.raft_is_held(at) {
            return;
        }
        if self.peer(at).machine.is_none() {
            return self.raft_request_join(at);
        }
        self.raft_drain_inbox(at);
        self.raft_with(at, RaftMachine::tick);
        let is_electing = self.peer(at).state.is_electing();
        self.raft_with(at, |machine| machine.lead_for_cut_off_voter(is_electing));
        self.raft_repeat(at);
        self.raft_sync_voters(at);
        self.raft_work(at, generation);
    }

    /// Repeats the join request until it commits, then starts a Raft member with an empty log.
    fn raft_request_join(&mut self, at: HostIndex) {
        let name = self.hosts[at].name.clone();
        let (Some(nonce), now) = (self.peer(at).nonce, self.now) else { return };
        let given = self.truth.members.get(&name).filter(|m| m.nonce == nonce && m.raft_id != 0);
        if let Some(id) = given.map(|m| m.raft_id) {
            let peer = self.peer(at);
            (peer.id, peer.nonce) = (id, None);
            peer.machine = RaftMachine::new(id, MemoryLog::default(), RaftTiming::default()).ok();
            return;
        }
        if now >= self.peer(at).voters_at {
            self.peer(at).voters_at = now + JOIN_RETRY;
            let addresses = cluster::command::Addresses::default();
            let _ = self.ask(&name, Change::Join { node: name.clone(), addresses, nonce });
        }
    }

    /// Runs the closure on a host's Raft member. Then sets the member's election timeout from the seed, so
    /// that the simulation stays deterministic.
    fn raft_with<T>(&mut self, at: HostIndex, act: impl FnOnce(&mut RaftMachine) -> T) -> Option<T> {
        let seed = self.store.group.as_ref().map_or(0, |g| g.seed);
        let peer = self.peer(at);
        let machine = peer.machine.as_mut()?;
        let done = act(machine);
        let election = RaftTiming::default().election;
        let mut chance = Rng::new(seed ^ (peer.id << 32) ^ machine.term());
        machine.set_election_timeout(election + chance.below(election as u64) as usize);
        Some(done)
    }

    pub(crate) fn raft_receive(&mut self, at: HostIndex, message: Message) {
        let generation = self.hosts[at].agent.generation;
        if !self.raft_is_running(at, generation) || message.to != self.peer(at).id {
            return;
        }
        let peer = self.peer(at);
        peer.inbox.push_back(message);
        if peer.inbox.len() > INBOX_MAX {
            peer.inbox.pop_front();
        }
        if !self.raft_is_held(at) {
            self.raft_drain_inbox(at);
            self.raft_work(at, generation);
        }
    }

    fn raft_drain_inbox(&mut self, at: HostIndex) {
        while let Some(message) = self.peer(at).inbox.pop_front() {
            self.raft_with(at, |m| {
                m.step(&message);
                assert!(!m.has_lost_entries(), "a Raft member wrongly detected a restored log");
            });
        }
    }

    pub(crate) fn raft_submit(&mut self, at: HostIndex, generation: u32, change: Change) {
        let command = self.command(at, change);
        self.raft_pass_on(at, generation, command, true);
    }

    /// Proposes a command, with retries until it is applied or times out. If `agent` is set, the agent
    /// receives the result.
    pub(crate) fn raft_pass_on(&mut self, at: HostIndex, generation: u32, command: Command, agent: bool) {
        let now = self.now;
        if !self.raft_is_running(at, generation) {
            return;
        }
        let peer = self.peer(at);
        peer.number += 1;
        let number = peer.number;
        let Ok(bytes) = serde_json::to_vec(&(own(at, generation), number, command)) else { return };
        peer.waiting.insert(
            number,
            PendingCommand { agent, bytes: bytes.clone(), until: now + SUBMIT_LIMIT, again: now + REPEAT },
        );
        self.raft_propose(at, generation, bytes);
    }

    fn command(&self, at: HostIndex, change: Change) -> Command {
        let host = &self.hosts[at];
        Command { at_ms: host.clock.wall_ms(self.now), by: host.name.clone(), change }
    }

    /// Submits an operator's command through any running member, preferably its sender.
    pub(crate) fn raft_ask(&mut self, command: &Command) {
        let by = self.host_indexes.get(&command.by).copied();
        let can = |w: &mut World, at: HostIndex| w.peer(at).machine.is_some() && w.hosts[at].is_awake();
        let all = by.into_iter().chain(0..self.hosts.len());
        let Some(at) = all.into_iter().find(|at| can(self, *at)) else { return };
        let generation = self.hosts[at].agent.generation;
        self.after(0, SimEvent::RaftPassOn(at, generation, Box::new(command.clone())));
    }

    fn raft_propose(&mut self, at: HostIndex, generation: u32, bytes: Vec<u8>) {
        if self.raft_is_running(at, generation) && !self.raft_is_held(at) {
            // Without a Raft leader the proposal is dropped, and `raft_repeat` retries it.
            self.raft_with(at, |m| drop(m.propose(bytes)));
            self.raft_work(at, generation);
        }
    }

    /// Starts a linearizable read.
    pub(crate) fn raft_read(&mut self, at: HostIndex, generation: u32) {
        if !self.raft_is_running(at, generation) {
            return;
        }
        let now = self.now;
        let peer = self.peer(at);
        peer.number += 1;
        let number = peer.number;
        peer.reading.insert(
            number,
            PendingRead { began: now.max(1), at: None, until: now + READ_LIMIT, again: now + REPEAT },
        );
        if !self.raft_is_held(at) {
            self.raft_with(at, |m| m.read_index(ReadId { boot: own(at, generation), number }));
            self.raft_work(at, generation);
        }
    }

    /// Retries unanswered commands and reads, and fails those that have timed out.
    fn raft_repeat(&mut self, at: HostIndex) {
        let (now, generation) = (self.now, self.hosts[at].agent.generation);
        let peer = self.peer(at);
        let over: Vec<u64> = peer.waiting.iter().filter(|(_, w)| now >= w.until).map(|(n, _)| *n).collect();
        let unanswered = over.iter().filter(|n| peer.waiting[n].agent).count();
        let unread: Vec<u64> = peer.reading.iter().filter(|(_, r)| now >= r.until).map(|(n, _)| *n).collect();
        peer.waiting.retain(|n, _| !over.contains(n));
        peer.reading.retain(|n, _| !unread.contains(n));
        let mut again = Vec::new();
        for w in peer.waiting.values_mut().filter(|w| now >= w.again) {
            w.again = now + REPEAT;
            again.push(w.bytes.clone());
        }
        let mut reads = Vec::new();
        for (n, r) in peer.reading.iter_mut().filter(|(_, r)| r.at.is_none() && now >= r.again) {
            r.again = now + REPEAT;
            reads.push(ReadId { boot: own(at, generation), number: *n });
        }
        for bytes in again {
            self.raft_with(at, |m| drop(m.propose(bytes)));
        }
        for read in reads {
            self.raft_with(at, |m| m.read_index(read));
        }
        for _ in 0..unanswered {
            let lost = ControllerEvent::Submitted(Err("the store did not answer in time".into()));
            self.after(0, SimEvent::Deliver(at, generation, Box::new(lost)));
        }
        for _ in unread {
            self.after(0, SimEvent::Read(at, generation, 0, Term(0)));
        }
    }

    /// On the Raft leader, updates the voters to match the cluster's members.
    fn raft_sync_voters(&mut self, at: HostIndex) {
        let now = self.now;
        let peer = self.peer(at);
        let Some(machine) = peer.machine.as_ref().filter(|m| m.leads()) else { return };
        if now < peer.voters_at {
            return;
        }
        let all = machine.voters();
        let change =
            next_change(&peer.state, peer.id, &all.voters, &all.learners, |id| machine.is_caught_up(id));
        peer.voters_at = now + SYNC_VOTERS_EVERY;
        let Some(change) = change else { return };
        self.raft_with(at, |m| {
            let _ = match change {
                Voting::Learner(id) => m.change_voter(id, Some(true)),
                Voting::Voter(id) => m.change_voter(id, Some(false)),
                Voting::Remove(id) => m.change_voter(id, None),
                Voting::HandOver(id) => {
                    m.transfer_leader(id);
                    Ok(())
                }
            };
        });
    }

    /// Freezes the Raft leader until the given time.
    pub(crate) fn raft_hold_leader(&mut self, until: Micros) {
        let Some(group) = &mut self.store.group else { return };
        let leads = |s: &&mut RaftPeer| s.machine.as_ref().is_some_and(RaftMachine::leads);
        for peer in group.peers.iter_mut().filter(leads) {
            peer.held_until = until;
        }
    }

    /// Resumes all frozen Raft members.
    pub(crate) fn raft_calm(&mut self) {
        for peer in self.store.group.iter_mut().flat_map(|g| &mut g.peers) {
            peer.held_until = 0;
        }
    }
}

/// Identifies the agent process that made a request.
fn own(at: HostIndex, generation: u32) -> u64 {
    ((at as u64 + 1) << 32) | u64::from(generation)
}
