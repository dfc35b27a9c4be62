//! The one [`Scheduler`] of all threads, and the handles that keep its counts right.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use cluster::Time;
use os::sync::Mutex;
use route::scheduler::{Limits, PinId, PinVerdict, QueueId, Scheduler, Scope};

#[derive(Debug)]
pub struct SharedScheduler {
    scheduler: Mutex<Scheduler>,
    /// Read for every transaction, and therefore outside the lock.
    is_contended: AtomicBool,
    next_queue: AtomicU64,
    started: Instant,
}

impl SharedScheduler {
    pub fn new(started: Instant) -> Self {
        Self {
            scheduler: Mutex::default(),
            is_contended: AtomicBool::new(false),
            next_queue: AtomicU64::new(0),
            started,
        }
    }

    #[inline]
    pub fn is_contended(&self) -> bool {
        self.is_contended.load(Ordering::Relaxed)
    }

    pub fn read<T>(&self, action: impl FnOnce(&Scheduler) -> T) -> T {
        action(&self.scheduler.lock())
    }

    pub fn change<T>(&self, action: impl FnOnce(&mut Scheduler) -> T) -> T {
        let mut scheduler = self.scheduler.lock();
        let result = action(&mut scheduler);
        self.is_contended.store(scheduler.is_contended(), Ordering::Relaxed);
        result
    }

    pub fn time(&self, at: Instant) -> Time {
        Time(at.saturating_duration_since(self.started))
    }
}

/// Counts one connection toward its limits until it is dropped.
#[derive(Debug)]
pub struct Grant {
    shared: Arc<SharedScheduler>,
    pub limits: Limits,
    is_logging_in: bool,
    pin: Option<PinId>,
}

impl Grant {
    /// Takes over a connection that the scheduler has just counted.
    pub fn new(shared: Arc<SharedScheduler>, limits: Limits) -> Self {
        Self { shared, limits, is_logging_in: true, pin: None }
    }

    pub fn end_login(&mut self) {
        if std::mem::take(&mut self.is_logging_in) {
            self.shared.change(|scheduler| scheduler.end_login(self.limits));
        }
    }

    /// Counts the connection as pinned, unless it is already.
    pub fn pin(&mut self) -> PinId {
        let count =
            || self.shared.change(|scheduler| scheduler.pin(self.limits, self.shared.time(Instant::now())));
        *self.pin.get_or_insert_with(count)
    }

    /// Counts the connection as pinned, and decides whether its client may pin it. Its pool has `size` connections.
    pub fn request_pin(&mut self, size: usize) -> PinVerdict {
        let id = self.pin();
        let now = self.shared.time(Instant::now());
        self.shared.change(|scheduler| {
            scheduler.renew_pin(self.limits, id, now);
            scheduler.decide_on_pin(self.limits, id, size, now)
        })
    }

    #[inline]
    pub fn unpin(&mut self) {
        if let Some(id) = self.pin.take() {
            self.shared.change(|scheduler| scheduler.unpin(self.limits, id));
        }
    }

    /// Counts the connection toward another server, to which it already exists.
    pub fn move_to(&mut self, user: &str, database: &str, server: &str) {
        self.end_login();
        // A client that is still pinned counts the connection again.
        self.unpin();
        self.limits = self.shared.change(|scheduler| {
            let limits = scheduler.limits(user, database, server);
            scheduler.closed(self.limits);
            scheduler.adopt(limits);
            scheduler.opened(limits);
            limits
        });
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.end_login();
        self.unpin();
        self.shared.change(|scheduler| scheduler.closed(self.limits));
    }
}

/// A queue's place in the scheduler.
pub struct Ticket {
    shared: Arc<SharedScheduler>,
    pub(super) queue: QueueId,
    /// The limit that has no room for the queue's first client.
    pub(super) waits_at: Cell<Option<Scope>>,
}

impl Ticket {
    pub fn new(shared: &Arc<SharedScheduler>) -> Self {
        let queue = shared.next_queue.fetch_add(1, Ordering::Relaxed);
        Self { shared: shared.clone(), queue, waits_at: Cell::new(None) }
    }

    /// Runs `action`, and gives up the place unless that has asked for room again.
    #[inline]
    pub(super) fn renew(&self, action: impl FnOnce()) {
        let was_waiting = self.waits_at.take().is_some();
        action();
        if was_waiting && self.waits_at.get().is_none() {
            self.shared.change(|scheduler| scheduler.withdraw(self.queue));
        }
    }

    /// Gives up the place, if it has one.
    pub(super) fn withdraw(&self) {
        if self.waits_at.take().is_some() {
            self.shared.change(|scheduler| scheduler.withdraw(self.queue));
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.withdraw();
    }
}
