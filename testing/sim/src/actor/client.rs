//! Clients that remember what they were told.
//!
//! Each has one session and does one thing at a time: it writes something that
//! nobody else writes, or reads. A write whose connection is lost is ambiguous:
//! it may be there or not. One that was refused must never be seen.

use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::Process;
use crate::state::client::{Client, Write, WriteOutcome};
use crate::state::event::SimEvent;
use crate::state::history::ObservedEvent;
use crate::world::World;

/// Longest that a client waits for an answer.
const TIMEOUT: Micros = ms(3000);

impl World {
    /// A client's next operation.
    pub(crate) fn operate(&mut self, client: usize) {
        if !self.load || self.clients[client].waits.is_some() {
            return;
        }
        self.counts.operations += 1;
        self.clients[client].number += 1;
        let target = self.clients[client].target;
        let host = &self.hosts[target];
        let answers =
            host.up && !host.paused && host.server.is_primary() && host.server.works(Process::Backend);
        if !answers {
            // As a driver with several hosts: it tries the next one.
            self.clients[client].target = self.rng.below(self.hosts.len() as u64) as HostIndex;
            let pause = self.rng.range(ms(5), ms(60));
            return self.after(pause, SimEvent::Client(client));
        }
        if self.rng.chance(150) {
            self.check_invariants(&ObservedEvent::Read { at: target });
            return self.next_operation(client);
        }
        let write = self.new_write();
        if !self.execute(target, write, client) {
            self.writes[write as usize].fate = WriteOutcome::Failed;
            return self.next_operation(client);
        }
        self.clients[client].waits = Some(write);
        let number = self.clients[client].number;
        self.after(TIMEOUT, SimEvent::ClientTimeout(client, number));
    }

    /// A write that nobody has done yet.
    pub(crate) fn new_write(&mut self) -> u32 {
        self.writes.push(Write::new());
        (self.writes.len() - 1) as u32
    }

    fn next_operation(&mut self, client: usize) {
        let most = self.clients[client].pause;
        let pause = ms(1) + self.rng.below(most);
        self.after(pause, SimEvent::Client(client));
    }

    /// The server has said that the write is committed. A client on its host
    /// hears that at once, so from here on it counts.
    pub(crate) fn client_hears(&mut self, client: usize, write: u32) {
        let now = self.now;
        let w = &mut self.writes[write as usize];
        w.acked_at = now;
        if w.fate == WriteOutcome::Open || w.fate == WriteOutcome::Ambiguous {
            w.fate = WriteOutcome::Acked;
        }
        self.note(None, || format!("w{write} is acknowledged"));
        if self.clients.get(client).is_some_and(|c| c.waits == Some(write)) {
            self.clients[client].waits = None;
            self.next_operation(client);
        }
    }

    /// A client has waited for too long: it does not know.
    pub(crate) fn time_out(&mut self, client: usize, number: u64) {
        if self.clients[client].number == number && self.clients[client].waits.is_some() {
            self.disconnect(client);
        }
    }

    fn disconnect(&mut self, client: usize) {
        let Some(write) = self.clients[client].waits.take() else { return };
        let guesses = self.is(Env::FateGuessed);
        let w = &mut self.writes[write as usize];
        if w.fate == WriteOutcome::Open {
            w.fate = if guesses { WriteOutcome::Failed } else { WriteOutcome::Ambiguous };
        }
        if self.load {
            self.clients[client].target = self.rng.below(self.hosts.len() as u64) as HostIndex;
            self.next_operation(client);
        }
    }

    /// A server's connections are gone.
    pub(crate) fn clients_lose(&mut self, at: HostIndex) {
        for client in 0..self.clients.len() {
            if self.clients[client].target == at {
                self.disconnect(client);
            }
        }
    }

    /// So many clients, with pauses of up to `pause`.
    pub(crate) fn start_load(&mut self, count: usize, pause: Micros) {
        self.load = true;
        for _ in 0..count {
            let target = self.rng.below(self.hosts.len() as u64) as HostIndex;
            self.clients.push(Client { target, waits: None, number: 0, pause });
            let first = self.rng.below(pause);
            self.after(first, SimEvent::Client(self.clients.len() - 1));
        }
    }
}
