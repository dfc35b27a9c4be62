//! Holds strict reads until a lease guarantees that no newer primary exists (docs/internals/protocol.md).
//!
//! The lease is checked after each statement arrives, so the primary has every commit that was acknowledged
//! before then.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use peers::clock;
use route::lease::Lease;

use super::leases::Leases;
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::count;

#[derive(Debug, Default)]
pub struct LeaseGate {
    lease: Cell<Lease>,
    /// `None` if nothing grants leases, as outside a cluster and on RDS.
    source: Option<Arc<Leases>>,
    /// The last tick in which a client of the read port needed the lease.
    demanded_at: Cell<Option<Instant>>,
    /// The clients that wait for a lease, by ID.
    waiting: RefCell<BTreeMap<u32, Rc<ClientControl>>>,
    /// The total number of statements that have had to wait.
    pub waits: Cell<u64>,
}

impl LeaseGate {
    #[must_use]
    pub fn new(source: Option<Arc<Leases>>) -> Self {
        Self { source, ..Self::default() }
    }

    /// Whether a client of the read port may rely on the primary of `term`. Also keeps the lease renewed.
    pub fn covers_on_demand(&self, term: u64, tick: Instant) -> bool {
        let Some(source) = &self.source else { return true };
        if self.demanded_at.replace(Some(tick)) != Some(tick) {
            source.note_demand();
        }
        self.covers(term)
    }

    /// Whether the proxy currently holds a valid read lease for the given term.
    #[must_use]
    pub fn covers(&self, term: u64) -> bool {
        self.lease.get().covers(term, clock::now())
    }

    /// Registers client `id` to be woken by the next lease or tick, and returns when its wait began.
    pub fn wait(&self, id: u32, control: &Rc<ClientControl>, since: Option<Instant>) -> Instant {
        self.waiting.borrow_mut().insert(id, control.clone());
        since.unwrap_or_else(|| {
            count(&self.waits);
            Instant::now()
        })
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.waiting.borrow().len()
    }

    /// Takes a new lease and wakes the waiting clients.
    pub fn renew(&self, lease: Lease) {
        self.lease.set(lease);
        self.wake_waiters();
    }

    /// Wakes all waiting clients.
    pub fn wake_waiters(&self) {
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        waiting.values().for_each(|control| control.give(ClientSignal::Wake));
    }
}
