//! The event loop: takes the next event, dispatches it and checks the invariants.

use std::time::Duration;

use failover::ControllerEvent;

use crate::base::clock::{Micros, us};
use crate::state::event::SimEvent;
use crate::state::history::ObservedEvent;
use crate::world::World;

impl World {
    /// Runs until `end`, or until an invariant is broken.
    pub(crate) fn run_until(&mut self, end: Micros) {
        while self.violation.is_none() && self.next_due().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = self.now.max(end);
    }

    /// Runs until `done`, or `end`, or until an invariant is broken. Says whether it came to `done`.
    pub(crate) fn run_while(&mut self, end: Micros, done: impl Fn(&World) -> bool) -> bool {
        loop {
            if done(self) {
                return true;
            }
            let next = self.next_due();
            if self.violation.is_some() || next.is_none_or(|at| at > end) {
                self.now = self.now.max(end);
                return false;
            }
            // Conditions change with events, but need not be looked at after every one.
            let until = next.unwrap_or(end) + 2_000;
            while self.violation.is_none() && self.next_due().is_some_and(|at| at <= until.min(end)) {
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
        self.check_invariants(&ObservedEvent::Step);
    }

    fn handle(&mut self, what: SimEvent) {
        match what {
            SimEvent::Word(at, report) => self.hear(at, &report),
            SimEvent::Turn(at, turn) => self.turn(at, turn),
            SimEvent::Probe(at, probe) => self.probe(at, probe),
            SimEvent::Alive(at, life) => {
                self.tell(at, life, ControllerEvent::LeaderAlive(std::time::Duration::ZERO))
            }
            SimEvent::Guard(at, timer) => self.guard(at, timer),
            SimEvent::SecondHand(at, life) => self.second_hand(at, life),
            SimEvent::AgentStarts(at, life) => self.agent_starts(at, life),
            SimEvent::ActionStep(at, life, number) => self.step_action(at, life, number),
            SimEvent::Tell(at, life, event) => self.tell(at, life, *event),
            SimEvent::Learn(at) => self.learn(at),
            SimEvent::Commit(at, life, change) => self.commit(at, life, *change),
            SimEvent::Read(at, life, began, term) => self.read(at, life, began, term),
            SimEvent::ShutDown(at, life) => self.shut_down(at, life),
            SimEvent::Ready(at, life) => self.ready(at, life),
            SimEvent::Receive(at, life) if self.hosts[at].server.life == life => self.try_receive(at),
            SimEvent::Receive(..) => {}
            SimEvent::StartupReloads(at, life) => self.reload_startup(at, life),
            SimEvent::CheckpointerReloads(at, life) => self.reload_checkpointer(at, life),
            SimEvent::SenderReloads(id) => self.reload_sender(id),
            SimEvent::SenderSignalled(id) => self.sender_signalled(id),
            SimEvent::Signalled(at, life) => self.signalled(at, life),
            SimEvent::Chunk { id, from, chunk, tries } => self.chunk(id, from, chunk, tries),
            SimEvent::Received(id, count) => self.received(id, count),
            SimEvent::Reply { id, count, tries } => self.replied(id, count, tries),
            SimEvent::Status(id) => self.status(id),
            SimEvent::SenderEnds(id) => self.end_sender(id),
            SimEvent::ReceiverEnds(at, id) => {
                if self.hosts[at].server.receiver.as_ref().is_some_and(|r| r.stream == id) {
                    self.end_receiver(at);
                }
            }
            SimEvent::Flushed(at, life, count) => self.synced(at, life, count),
            SimEvent::Orphans(at, life, waiters) => self.orphans(at, life, waiters),
            SimEvent::Client(client) => self.operate(client),
            SimEvent::ClientTimeout(client, number) => self.time_out(client, number),
            SimEvent::RaftTick(at, life) => self.raft_tick(at, life),
            SimEvent::RaftWord(at, message) => self.raft_hear(at, *message),
            SimEvent::RaftWritten(at, life) => self.raft_written(at, life),
            SimEvent::RaftSubmit(at, life, change) => self.raft_submit(at, life, *change),
            SimEvent::RaftPassOn(at, life, command) => self.raft_pass_on(at, life, *command, false),
            SimEvent::RaftRead(at, life) => self.raft_read(at, life),
            SimEvent::Front(due) => self.front(*due),
            SimEvent::FaultEnd(calms, over) => crate::fault::end(self, calms, *over),
        }
    }
}
