//! The event loop: takes the next event, dispatches it and checks the invariants.

use std::time::Duration;

use failover::Event;

use crate::base::clock::{Us, us};
use crate::state::event::What;
use crate::state::history::Moment;
use crate::world::World;

impl World {
    /// Runs until `end`, or until a law is broken.
    pub(crate) fn run_until(&mut self, end: Us) {
        while self.broken.is_none() && self.next_due().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = self.now.max(end);
    }

    /// Runs until `done`, or `end`, or until a law is broken. Says whether it came to `done`.
    pub(crate) fn run_while(&mut self, end: Us, done: impl Fn(&World) -> bool) -> bool {
        loop {
            if done(self) {
                return true;
            }
            let next = self.next_due();
            if self.broken.is_some() || next.is_none_or(|at| at > end) {
                self.now = self.now.max(end);
                return false;
            }
            // Conditions change with events, but need not be looked at after every one.
            let until = next.unwrap_or(end) + 2_000;
            while self.broken.is_none() && self.next_due().is_some_and(|at| at <= until.min(end)) {
                self.step();
            }
        }
    }

    /// Runs for `span` of virtual time.
    pub(crate) fn run_for(&mut self, span: Duration) {
        self.run_until(self.now + us(span));
    }

    fn step(&mut self) {
        let Some(what) = self.advance() else { return };
        self.handle(what);
        self.judge(&Moment::Step);
    }

    fn handle(&mut self, what: What) {
        match what {
            What::Word(at, report) => self.hear(at, &report),
            What::Turn(at, turn) => self.turn(at, turn),
            What::Probe(at, probe) => self.probe(at, probe),
            What::Alive(at, life) => self.tell(at, life, Event::LeaderAlive(std::time::Duration::ZERO)),
            What::Guard(at, timer) => self.guard(at, timer),
            What::SecondHand(at, life) => self.second_hand(at, life),
            What::AgentStarts(at, life) => self.agent_starts(at, life),
            What::Deed(at, life, number) => self.deed(at, life, number),
            What::Tell(at, life, event) => self.tell(at, life, *event),
            What::Learn(at) => self.learn(at),
            What::Commit(at, life, change) => self.commit(at, life, *change),
            What::Read(at, life, began, term) => self.read(at, life, began, term),
            What::ShutDown(at, life) => self.shut_down(at, life),
            What::Ready(at, life) => self.ready(at, life),
            What::Receive(at, life) if self.hosts[at].server.life == life => self.try_receive(at),
            What::Receive(..) => {}
            What::StartupReloads(at, life) => self.reload_startup(at, life),
            What::CheckpointerReloads(at, life) => self.reload_checkpointer(at, life),
            What::SenderReloads(id) => self.reload_sender(id),
            What::SenderSignalled(id) => self.sender_signalled(id),
            What::Signalled(at, life) => self.signalled(at, life),
            What::Chunk { id, from, chunk, tries } => self.chunk(id, from, chunk, tries),
            What::Received(id, count) => self.received(id, count),
            What::Reply { id, count, tries } => self.replied(id, count, tries),
            What::Status(id) => self.status(id),
            What::SenderEnds(id) => self.end_sender(id),
            What::ReceiverEnds(at, id) => {
                if self.hosts[at].server.receiver.as_ref().is_some_and(|r| r.stream == id) {
                    self.end_receiver(at);
                }
            }
            What::Flushed(at, life, count) => self.synced(at, life, count),
            What::Orphans(at, life, waiters) => self.orphans(at, life, waiters),
            What::Client(client) => self.operate(client),
            What::Patience(client, number) => self.lose_patience(client, number),
            What::RaftTick(at, life) => self.raft_tick(at, life),
            What::RaftWord(at, message) => self.raft_hear(at, *message),
            What::RaftWritten(at, life) => self.raft_written(at, life),
            What::RaftSubmit(at, life, change) => self.raft_submit(at, life, *change),
            What::RaftPassOn(at, life, command) => self.raft_pass_on(at, life, *command, false),
            What::RaftRead(at, life) => self.raft_read(at, life),
            What::Front(due) => self.front(*due),
            What::Over(calms, over) => crate::fault::end(self, calms, *over),
        }
    }
}
