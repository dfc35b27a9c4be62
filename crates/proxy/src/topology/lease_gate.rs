//! Strict reads: what a client sends to the leader goes only while a lease says that nobody else leads
//! (docs/internals/protocol.md, C-20).
//!
//! ```text
//!   a statement has come in ▶ its database is strict, and no lease covers the term ▶ it waits
//!                                a lease comes, each 75 ms ◀ the leader's agent has asked the others
//! ```
//! Looked at for every statement, after it came in: whatever was acknowledged before, the server has.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use peers::clock;
use route::lease::Lease;

use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::count;

#[derive(Debug, Default)]
pub struct LeaseGate {
    lease: Cell<Lease>,
    /// Who waits for one, by the numbers of the clients.
    waiting: RefCell<BTreeMap<u32, Rc<ClientControl>>>,
    /// Statements that waited for one.
    pub waits: Cell<u64>,
}

impl LeaseGate {
    /// Whether what has come in may go to the leader of `term`.
    #[must_use]
    pub fn covers(&self, term: u64) -> bool {
        self.lease.get().covers(term, clock::now())
    }

    /// Client `id` looks again when there is a lease, and on every tick. Since when it waits.
    pub fn wait(&self, id: u32, control: &Rc<ClientControl>, since: Option<Instant>) -> Instant {
        self.waiting.borrow_mut().insert(id, control.clone());
        since.unwrap_or_else(|| {
            count(&self.waits);
            Instant::now()
        })
    }

    /// How many wait.
    #[must_use]
    pub fn count(&self) -> usize {
        self.waiting.borrow().len()
    }

    /// Takes a new lease and wakes the waiting clients.
    pub fn renew(&self, lease: Lease) {
        self.lease.set(lease);
        self.look_again();
    }

    /// Those who wait look again.
    pub fn look_again(&self) {
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        waiting.values().for_each(|control| control.give(ClientSignal::Wake));
    }
}
