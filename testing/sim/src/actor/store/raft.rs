//! The store as it ships: a Raft group with a member on every host that has a seat, by
//! the library's own code and in the one order that is safe ("persist, then speak").
//!
//! What is here is what `store::embedded::member` is: it ticks, writes, sends, applies,
//! repeats what went unanswered, folds the log, and keeps voters in step with members.
//! What is agreed in the world is what the first member applies.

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

/// `store::embedded::TICK`.
const TICK: Micros = ms(75);
/// `store::SUBMIT_LIMIT`.
const SUBMIT_LIMIT: Micros = ms(1800);
/// `store::READ_LIMIT`.
const READ_LIMIT: Micros = ms(1000);
/// `store::REPEAT`.
const REPEAT: Micros = ms(150);
/// Voters are compared with members this often.
const SYNC_VOTERS_EVERY: Micros = ms(200);
/// A node without a seat asks for one this often.
const JOIN_RETRY: Micros = ms(500);
/// Messages that wait for a member which stands still; more are dropped, as by a full queue.
const INBOX_MAX: usize = 256;

fn bytes_of(state: &ClusterState) -> Vec<u8> {
    postcard::to_allocvec(state).unwrap_or_default()
}

impl World {
    /// From here on the store is a Raft group, which begins with what is agreed.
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

    /// A disk is lost, and its member with it.
    pub(crate) fn raft_wipe(&mut self, at: HostIndex) {
        if self.store.group.is_some() {
            *self.peer(at) = RaftPeer::default();
        }
    }

    /// Who comes back asks for a new number.
    pub(crate) fn raft_want_join(&mut self, at: HostIndex, nonce: u64) {
        self.raft_wipe(at);
        self.peer(at).nonce = Some(nonce);
        self.raft_start(at);
    }

    /// An agent's process begins with what is on its disk.
    pub(crate) fn raft_start(&mut self, at: HostIndex) {
        let life = self.hosts[at].agent.life;
        let peer = self.peer(at);
        let log = peer.disk.clone();
        let state: Arc<ClusterState> = Arc::new(postcard::from_bytes(&log.snapshot.data).unwrap_or_default());
        let machine =
            (peer.id != 0).then(|| RaftMachine::new(peer.id, log, RaftTiming::default()).ok()).flatten();
        *peer = RaftPeer {
            id: peer.id,
            nonce: peer.nonce,
            applied: peer.disk.snapshot.index,
            disk: std::mem::take(&mut peer.disk),
            machine,
            life,
            state,
            ..RaftPeer::default()
        };
        self.raft_tell(at);
        let first = self.span(ms(1), TICK);
        self.after(first, SimEvent::RaftTick(at, life));
    }

    /// The agent hears what its member has applied.
    fn raft_tell(&mut self, at: HostIndex) {
        let state = self.peer(at).state.clone();
        if state.exists() && state.revision > self.hosts[at].agent.revision {
            self.hosts[at].agent.revision = state.revision;
            self.adopt_membership(at, &state);
            let life = self.hosts[at].agent.life;
            self.tell(at, life, ControllerEvent::State(state));
        }
    }

    /// Whether the member's process is the one of then.
    fn raft_lives(&mut self, at: HostIndex, life: u32) -> bool {
        let host = &self.hosts[at];
        let runs = host.up && host.agent.runs && host.agent.life == life;
        runs && self.peer(at).life == life
    }

    fn raft_is_held(&mut self, at: HostIndex) -> bool {
        let now = self.now;
        let awake = self.hosts[at].is_awake();
        let peer = self.peer(at);
        !awake || peer.busy.is_some() || peer.held_until > now
    }

    pub(crate) fn raft_tick(&mut self, at: HostIndex, life: u32) {
        if !self.raft_lives(at, life) {
            return;
        }
        self.after(TICK, SimEvent::RaftTick(at, life));
        if self.raft_is_held(at) {
            return;
        }
        if self.peer(at).machine.is_none() {
            return self.raft_request_join(at);
        }
        self.raft_hear_all(at);
        self.raft_with(at, RaftMachine::tick);
        self.raft_repeat(at);
        self.raft_sync_voters(at);
        self.raft_work(at, life);
    }

    /// Whoever has no seat asks for one until it is agreed, and then begins with nothing.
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

    /// Does something with a member, whose patience comes from the seed.
    fn raft_with<T>(&mut self, at: HostIndex, act: impl FnOnce(&mut RaftMachine) -> T) -> Option<T> {
        let seed = self.store.group.as_ref().map_or(0, |g| g.seed);
        let peer = self.peer(at);
        let machine = peer.machine.as_mut()?;
        let done = act(machine);
        let election = RaftTiming::default().election;
        let mut chance = Rng::new(seed ^ (peer.id << 32) ^ machine.term());
        machine.set_patience(election + chance.below(election as u64) as usize);
        Some(done)
    }

    pub(crate) fn raft_hear(&mut self, at: HostIndex, message: Message) {
        let life = self.hosts[at].agent.life;
        if !self.raft_lives(at, life) || message.to != self.peer(at).id {
            return;
        }
        let peer = self.peer(at);
        peer.inbox.push_back(message);
        if peer.inbox.len() > INBOX_MAX {
            peer.inbox.pop_front();
        }
        if !self.raft_is_held(at) {
            self.raft_hear_all(at);
            self.raft_work(at, life);
        }
    }

    fn raft_hear_all(&mut self, at: HostIndex) {
        while let Some(message) = self.peer(at).inbox.pop_front() {
            self.raft_with(at, |m| {
                m.step(&message);
                assert!(!m.has_forgotten(), "no disk is restored here, and a member takes its own for one");
            });
        }
    }

    /// An agent submits, and waits.
    pub(crate) fn raft_submit(&mut self, at: HostIndex, life: u32, change: Change) {
        let command = self.command(at, change);
        self.raft_pass_on(at, life, command, true);
    }

    /// Proposes, and again until it is answered or given up: for the `agent`, or an operator.
    pub(crate) fn raft_pass_on(&mut self, at: HostIndex, life: u32, command: Command, agent: bool) {
        let now = self.now;
        if !self.raft_lives(at, life) {
            return;
        }
        let peer = self.peer(at);
        peer.number += 1;
        let number = peer.number;
        let Ok(bytes) = postcard::to_allocvec(&(own(at, life), number, command)) else { return };
        peer.waiting.insert(
            number,
            PendingCommand { agent, bytes: bytes.clone(), until: now + SUBMIT_LIMIT, again: now + REPEAT },
        );
        self.raft_propose(at, life, bytes);
    }

    fn command(&self, at: HostIndex, change: Change) -> Command {
        let host = &self.hosts[at];
        Command { at_ms: host.clock.wall_ms(self.now), by: host.name.clone(), change }
    }

    /// Somebody asks through whatever member can take it.
    pub(crate) fn raft_ask(&mut self, command: &Command) {
        let by = self.places.get(&command.by).copied();
        let can = |w: &mut World, at: HostIndex| w.peer(at).machine.is_some() && w.hosts[at].is_awake();
        let all = by.into_iter().chain(0..self.hosts.len());
        let Some(at) = all.into_iter().find(|at| can(self, *at)) else { return };
        let life = self.hosts[at].agent.life;
        self.after(0, SimEvent::RaftPassOn(at, life, Box::new(command.clone())));
    }

    fn raft_propose(&mut self, at: HostIndex, life: u32, bytes: Vec<u8>) {
        if self.raft_lives(at, life) && !self.raft_is_held(at) {
            // Without a leader it is dropped, and proposed again by whoever waits.
            self.raft_with(at, |m| drop(m.propose(bytes)));
            self.raft_work(at, life);
        }
    }

    /// A linearizable read.
    pub(crate) fn raft_read(&mut self, at: HostIndex, life: u32) {
        if !self.raft_lives(at, life) {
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
            self.raft_with(at, |m| m.read_index(ReadId { boot: own(at, life), number }));
            self.raft_work(at, life);
        }
    }

    /// What went unanswered is asked again, or given up.
    fn raft_repeat(&mut self, at: HostIndex) {
        let (now, life) = (self.now, self.hosts[at].agent.life);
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
            reads.push(ReadId { boot: own(at, life), number: *n });
        }
        for bytes in again {
            self.raft_with(at, |m| drop(m.propose(bytes)));
        }
        for read in reads {
            self.raft_with(at, |m| m.read_index(read));
        }
        for _ in 0..unanswered {
            let lost = ControllerEvent::Submitted(Err("the store did not answer in time".into()));
            self.after(0, SimEvent::Tell(at, life, Box::new(lost)));
        }
        for _ in unread {
            self.after(0, SimEvent::Read(at, life, 0, Term(0)));
        }
    }

    /// The group's leader keeps its voters in step with the members.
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

    /// Whoever leads the group stands still until then.
    pub(crate) fn raft_hold_leader(&mut self, until: Micros) {
        let Some(group) = &mut self.store.group else { return };
        let leads = |s: &&mut RaftPeer| s.machine.as_ref().is_some_and(RaftMachine::leads);
        for peer in group.peers.iter_mut().filter(leads) {
            peer.held_until = until;
        }
    }

    /// Nobody is held any more.
    pub(crate) fn raft_calm(&mut self) {
        for peer in self.store.group.iter_mut().flat_map(|g| &mut g.peers) {
            peer.held_until = 0;
        }
    }
}

/// Which process proposed something.
fn own(at: HostIndex, life: u32) -> u64 {
    ((at as u64 + 1) << 32) | u64::from(life)
}
