//! An entry in a pool's queue of waiting clients.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::global::GlobalPools;
use super::load::{LoadGuard, ServerLoads};
use super::pooled::PooledServer;
use crate::base::control::{ClientControl, ClientSignal};
use crate::server::ConnectError;

pub struct Waiter {
    pub result: RefCell<Option<Result<Box<PooledServer>, ConnectError>>>,
    /// The client has stopped waiting.
    pub is_abandoned: Cell<bool>,
    pub since: Instant,
    /// The wait notice has been sent.
    pub(crate) is_notified: Cell<bool>,
    /// Counts the client's buffered request toward `hold.bytes_max`.
    pub(crate) held: RefCell<Option<HeldBytes>>,
    pub(crate) control: Rc<ClientControl>,
    /// The server that a reader needs. The waiter counts toward its load.
    pub(super) server: Option<(Rc<str>, LoadGuard)>,
}

/// Leaves the queue when it is dropped.
pub struct WaitGuard<'a>(pub &'a Waiter);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.is_abandoned.set(true);
    }
}

/// Counts buffered bytes toward `hold.bytes_max` until dropped.
pub struct HeldBytes(Arc<GlobalPools>, usize);

impl HeldBytes {
    /// Reserves `bytes`; `None` if the total would exceed `bytes_max`.
    #[must_use]
    pub fn take(global: &Arc<GlobalPools>, bytes: usize, bytes_max: usize) -> Option<Self> {
        let more = |held: usize| held.checked_add(bytes).filter(|all| *all <= bytes_max);
        global.held.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Self(global.clone(), bytes))
    }

    #[must_use]
    pub fn none(global: &Arc<GlobalPools>) -> Self {
        Self(global.clone(), 0)
    }

    pub fn grow(&mut self, bytes: usize) {
        self.0.held.fetch_add(bytes, Ordering::Relaxed);
        self.1 += bytes;
    }

    /// The bytes of all clients.
    #[must_use]
    pub fn total(&self) -> usize {
        self.0.held.load(Ordering::Relaxed)
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.0.held.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Waiter {
    #[must_use]
    pub fn new(control: &Rc<ClientControl>) -> Rc<Self> {
        Self::at(control, None)
    }

    /// A waiter for a connection to one server.
    #[must_use]
    pub fn at(control: &Rc<ClientControl>, server: Option<(&Rc<str>, &ServerLoads)>) -> Rc<Self> {
        Rc::new(Self {
            server: server.map(|(address, loads)| (address.clone(), LoadGuard::of(&loads.of(address)))),
            result: RefCell::new(None),
            is_abandoned: Cell::new(false),
            since: Instant::now(),
            is_notified: Cell::new(false),
            held: RefCell::default(),
            control: control.clone(),
        })
    }

    pub fn give(&self, result: Result<Box<PooledServer>, ConnectError>) {
        *self.result.borrow_mut() = Some(result);
        self.control.give(ClientSignal::Wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_bytes_of_waiting_clients_are_limited() {
        let global = GlobalPools::new(1);
        let one = HeldBytes::take(&global, 60, 100);
        assert!(one.is_some() && HeldBytes::take(&global, 41, 100).is_none());
        assert!(HeldBytes::take(&global, usize::MAX, 100).is_none());
        drop(one);
        assert!(HeldBytes::take(&global, 100, 100).is_some());
    }
}
