//! Somebody who waits for a connection to a server, and what comes of it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::global::GlobalPools;
use super::pooled::PooledServer;
use crate::base::control::{ClientControl, ClientSignal};
use crate::server::ConnectError;

pub struct Waiter {
    /// What came of it.
    pub got: RefCell<Option<Result<Box<PooledServer>, ConnectError>>>,
    /// Nobody waits here any more.
    pub gone: Cell<bool>,
    pub since: Instant,
    /// It was told that it waits.
    pub(crate) told: Cell<bool>,
    /// What it has said and nobody has heard yet.
    pub(crate) held: RefCell<Option<HeldBytes>>,
    pub(crate) control: Rc<ClientControl>,
}

/// Leaves the queue when it is dropped.
pub struct WaitGuard<'a>(pub &'a Waiter);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.gone.set(true);
    }
}

/// Bytes that wait with their client, counted for as long as they do.
pub struct HeldBytes(Arc<GlobalPools>, usize);

impl HeldBytes {
    /// So many more, unless that is too much for the proxy.
    #[must_use]
    pub fn take(global: &Arc<GlobalPools>, bytes: usize, bytes_max: usize) -> Option<Self> {
        let more = |held: usize| held.checked_add(bytes).filter(|all| *all <= bytes_max);
        global.held.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Self(global.clone(), bytes))
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.0.held.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Waiter {
    /// One whose `control` is told when something came of it.
    #[must_use]
    pub fn new(control: &Rc<ClientControl>) -> Rc<Self> {
        Rc::new(Self {
            got: RefCell::new(None),
            gone: Cell::new(false),
            since: Instant::now(),
            told: Cell::new(false),
            held: RefCell::default(),
            control: control.clone(),
        })
    }

    pub fn give(&self, got: Result<Box<PooledServer>, ConnectError>) {
        *self.got.borrow_mut() = Some(got);
        self.control.give(ClientSignal::Wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_wait_have_a_limit() {
        let global = GlobalPools::new(1);
        let one = HeldBytes::take(&global, 60, 100);
        assert!(one.is_some() && HeldBytes::take(&global, 41, 100).is_none());
        assert!(HeldBytes::take(&global, usize::MAX, 100).is_none());
        drop(one);
        assert!(HeldBytes::take(&global, 100, 100).is_some());
    }
}
