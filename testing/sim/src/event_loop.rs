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

    /// Runs until `done` holds, `end` is reached or an invariant is violated. Returns whether `done` held.
    pub(crate) fn run_until_true(&mut self, end: Micros, done: impl Fn(&World) -> bool) -> bool {
        loop {
            if done(self) {
                return true;
            }
            let next = self.next_due();
            if self.violation.is_some() || next.is_none_or(|at| at > end) {
                self.now = self.now.max(end);
                return false;
            }
            // Evaluate `done` only every 2 ms of virtual time, which is cheaper than after every event.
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
            SimEvent::Report(at, report) => self.receive_report(at, &report),
            SimEvent::Turn(at, turn) => self.turn(at, turn),
            SimEvent::Probe(at, probe) => self.probe(at, probe),
            SimEvent::Alive(at, generation) => {
                self.deliver_to_agent(at, generation, ControllerEvent::LeaderAlive(std::time::Duration::ZERO))
            }
            SimEvent::Guard(at, timer) => self.guard(at, timer),
            SimEvent::AgentDeadline(at, generation) => self.enforce_agent_deadline(at, generation),
            SimEvent::AgentStarts(at, generation) => self.agent_starts(at, generation),
            SimEvent::ActionStep(at, generation, number) => self.step_action(at, generation, number),
            SimEvent::Deliver(at, generation, event) => self.deliver_to_agent(at, generation, *event),
            SimEvent::StateUpdate(at) => self.deliver_state(at),
            SimEvent::Commit(at, generation, change) => self.commit(at, generation, *change),
            SimEvent::Read(at, generation, began, term) => self.read(at, generation, began, term),
            SimEvent::ShutDown(at, generation) => self.shut_down(at, generation),
            SimEvent::Ready(at, generation) => self.ready(at, generation),
            SimEvent::Receive(at, generation) if self.hosts[at].server.generation == generation => {
                self.try_receive(at)
            }
            SimEvent::Receive(..) => {}
            SimEvent::Replay(at) => self.replay(at),
            SimEvent::StartupReloads(at, generation) => self.reload_startup(at, generation),
            SimEvent::CheckpointerReloads(at, generation) => self.reload_checkpointer(at, generation),
            SimEvent::SenderReloads(id) => self.reload_sender(id),
            SimEvent::SenderSignalled(id) => self.sender_signalled(id),
            SimEvent::Signalled(at, generation) => self.signalled(at, generation),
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
            SimEvent::Flushed(at, generation, count) => self.synced(at, generation, count),
            SimEvent::Orphans(at, generation, waiters) => self.orphans(at, generation, waiters),
            SimEvent::Client(client) => self.operate(client),
            SimEvent::ClientTimeout(client, number) => self.time_out(client, number),
            SimEvent::RaftTick(at, generation) => self.raft_tick(at, generation),
            SimEvent::RaftMessage(at, message) => self.raft_receive(at, *message),
            SimEvent::RaftWritten(at, generation) => self.raft_written(at, generation),
            SimEvent::RaftSubmit(at, generation, change) => self.raft_submit(at, generation, *change),
            SimEvent::RaftPassOn(at, generation, command) => {
                self.raft_pass_on(at, generation, *command, false)
            }
            SimEvent::RaftRead(at, generation) => self.raft_read(at, generation),
            SimEvent::Front(due) => self.front(*due),
            SimEvent::FaultEnd(calms, over) => crate::fault::end(self, calms, *over),
        }
    }
}
