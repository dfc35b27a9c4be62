//! The state that the per-thread instances of a pool share: connection slots and wait times.
//!
//! A released connection stays on its thread unless a client on another thread has waited `FAIR_WITHIN`
//! longer. The pool thus behaves almost like one queue, without moving connections back and forth.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use cluster::Time;
use os::sync::Mutex;
use route::login::LostConnections;

use super::access::AccessCache;
use super::exports::Exports;
use super::load::ConnectionDistribution;
use super::parameter_cache::ParameterCache;
use super::shared_scheduler::Grant;
use crate::base::stats::micros;
use crate::server::credential::{PoolCredential, now};

/// How much longer a client on another thread must have waited to be served first.
pub const FAIR_WITHIN: Duration = Duration::from_millis(5);

const NO_WAITER: u64 = 0;
const ANY_SERVER: u64 = 0;

#[derive(Debug)]
pub struct SharedPool {
    pub parameters: ParameterCache,
    /// The cached catalog check, which determines whether new logins are allowed and which connections must
    /// be replaced.
    pub(crate) access: AccessCache,
    pub(crate) credential: Mutex<PoolCredential>,
    pub(crate) terminations: Terminations,
    pub distribution: ConnectionDistribution,
    pub(crate) exports: Arc<Exports>,
    /// How many more inserts may reserve their connection before any client has asked for a value.
    pub(super) trial_reservations: AtomicUsize,
    /// A client has called `lastval` or `currval` after its transaction.
    pub(super) reads_last_values: AtomicBool,
    size: AtomicUsize,
    taken: AtomicUsize,
    pinned: AtomicUsize,
    clients: AtomicUsize,
    /// The number of threads that have a waiting client.
    asking: AtomicUsize,
    threads: Box<[ThreadState]>,
}

/// The values that one thread publishes. They change often, so they have their own cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct ThreadState {
    /// When the oldest waiter arrived, in microseconds since startup, or `NO_WAITER`.
    since: AtomicU64,
    /// The hash of the server that the oldest waiter needs, or `ANY_SERVER`.
    server: AtomicU64,
    idle: AtomicUsize,
    pinned: AtomicUsize,
}

/// The backends that a pool has lost.
#[derive(Debug, Default)]
pub(crate) struct Terminations {
    pub lost: Mutex<LostConnections>,
    /// Read for every transaction, and therefore outside the lock.
    last_us: AtomicU64,
}

impl Terminations {
    /// When the pool last found that a backend was terminated.
    #[inline]
    pub fn last(&self) -> Time {
        Time(Duration::from_micros(self.last_us.load(Ordering::Acquire)))
    }

    pub fn decide(&self, is_terminated: impl FnOnce(&mut LostConnections) -> bool) -> bool {
        let mut lost = self.lost.lock();
        let is_terminated = is_terminated(&mut lost);
        if is_terminated {
            self.last_us.store(micros(now().0), Ordering::Release);
        }
        is_terminated
    }
}

/// The right to one connection, released when dropped.
#[derive(Debug)]
pub struct PoolPermit {
    share: Arc<SharedPool>,
    /// The pool's generation when the connection's login began. The connection is not reused once the
    /// generation has advanced.
    pub generation: u64,
    /// The connection's part in the limits that pools share.
    pub(super) grant: Option<Grant>,
}

impl Drop for PoolPermit {
    fn drop(&mut self) {
        self.share.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SharedPool {
    #[must_use]
    pub fn new(size: usize, threads: usize) -> Self {
        Self {
            parameters: ParameterCache::default(),
            access: AccessCache::default(),
            credential: Mutex::default(),
            terminations: Terminations::default(),
            distribution: ConnectionDistribution::default(),
            exports: Arc::default(),
            trial_reservations: AtomicUsize::new(size.min(50) * 2),
            reads_last_values: AtomicBool::new(false),
            size: AtomicUsize::new(size.max(1)),
            taken: AtomicUsize::new(0),
            pinned: AtomicUsize::new(0),
            clients: AtomicUsize::new(0),
            asking: AtomicUsize::new(0),
            threads: (0..threads).map(|_| ThreadState::default()).collect(),
        }
    }

    #[must_use]
    pub fn size(&self) -> usize {
        self.size.load(Ordering::Relaxed)
    }

    /// The size, plus the connections that do not count toward it because they are pinned.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.size() + self.pinned()
    }

    /// The pinned connections of all threads.
    #[must_use]
    pub fn pinned(&self) -> usize {
        self.pinned.load(Ordering::Relaxed)
    }

    pub fn set_pinned(&self, thread: usize, count: usize) {
        let before = self.threads[thread].pinned.swap(count, Ordering::Relaxed);
        self.pinned.fetch_add(count.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Changes the size. Surplus connections are closed as they are released.
    pub fn set_size(&self, size: usize) {
        self.size.store(size.max(1), Ordering::Relaxed);
    }

    /// Connections that exist or are being opened, on all threads.
    #[must_use]
    pub fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// The number of logged-in clients on all threads.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    pub fn entered(&self) {
        self.clients.fetch_add(1, Ordering::Relaxed);
    }

    pub fn left(&self) {
        self.clients.fetch_sub(1, Ordering::Relaxed);
    }

    /// Takes a connection permit, unless the number already taken has reached the limit `slots`.
    #[must_use]
    pub fn take(self: &Arc<Self>, slots: usize) -> Option<PoolPermit> {
        let more = |taken| (taken < slots).then_some(taken + 1);
        self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(PoolPermit { share: self.clone(), generation: self.access.generation(), grant: None })
    }

    /// Publishes when the oldest waiter of `thread` arrived.
    pub fn waits(&self, thread: usize, since: Option<u64>) {
        let now = since.map_or(NO_WAITER, |since| since.max(1));
        let own = &self.threads[thread].since;
        let before = own.load(Ordering::Relaxed);
        if before == now || own.compare_exchange(before, now, Ordering::Relaxed, Ordering::Relaxed).is_err() {
            // Nothing changed, or another thread has just chosen to serve this thread's waiting client. The
            // value is updated when that thread transfers its connection.
            return;
        }
        match (before, now) {
            (NO_WAITER, _) => drop(self.asking.fetch_add(1, Ordering::Relaxed)),
            (_, NO_WAITER) => drop(self.asking.fetch_sub(1, Ordering::Relaxed)),
            (_, _) => {}
        }
    }

    /// Publishes which server the oldest waiter of `thread` needs.
    pub fn wants(&self, thread: usize, server: Option<&str>) {
        self.threads[thread].server.store(server.map_or(ANY_SERVER, hash), Ordering::Relaxed);
    }

    /// Publishes the number of idle connections of `thread`.
    pub fn set_idle_count(&self, thread: usize, count: usize) {
        self.threads[thread].idle.store(count, Ordering::Relaxed);
    }

    /// Whether another thread has an idle connection.
    #[must_use]
    pub fn idle_elsewhere(&self, here: usize) -> bool {
        let others = self.threads.iter().enumerate().filter(|(thread, _)| *thread != here);
        others.into_iter().any(|(_, state)| state.idle.load(Ordering::Relaxed) > 0)
    }

    /// Whether a client waits on any thread.
    #[inline]
    pub fn is_asked(&self) -> bool {
        self.asking.load(Ordering::Relaxed) > 0
    }

    /// When the oldest waiter on any thread arrived.
    #[must_use]
    pub fn waits_since(&self) -> Option<u64> {
        let all = self.threads.iter().map(|state| state.since.load(Ordering::Relaxed));
        all.filter(|since| *since != NO_WAITER).min()
    }

    /// Chooses another thread to receive a released connection, and claims its waiting client so that the
    /// client is served only once. `own` gives the arrival time of this thread's oldest waiting client. A free slot
    /// has no `server`.
    #[must_use]
    pub fn next_elsewhere(
        &self,
        here: usize,
        server: Option<&str>,
        own: impl FnOnce() -> Option<u64>,
    ) -> Option<usize> {
        if !self.is_asked() {
            return None;
        }
        let fair = u64::try_from(FAIR_WITHIN.as_micros()).unwrap_or(u64::MAX);
        let others = self.threads.iter().enumerate().filter(|(thread, _)| *thread != here);
        let others = others.filter(|(_, state)| {
            let wanted = state.server.load(Ordering::Relaxed);
            wanted == ANY_SERVER || server.is_none_or(|server| hash(server) == wanted)
        });
        let others = others.map(|(thread, state)| (state.since.load(Ordering::Relaxed), thread));
        let (since, thread) = others.filter(|(since, _)| *since != NO_WAITER).min()?;
        if own().is_some_and(|own| since.saturating_add(fair) >= own) {
            return None;
        }
        let theirs = &self.threads[thread].since;
        theirs.compare_exchange(since, NO_WAITER, Ordering::Relaxed, Ordering::Relaxed).ok()?;
        self.asking.fetch_sub(1, Ordering::Relaxed);
        Some(thread)
    }
}

fn hash(address: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_limited_to_the_pool_size() {
        let share = Arc::new(SharedPool::new(2, 2));
        let take = || share.take(share.size());
        let (one, two) = (take(), take());
        assert!(one.is_some() && two.is_some() && take().is_none());
        drop(one);
        assert!(share.taken() == 1 && take().is_some());
    }

    #[test]
    fn thread_with_the_oldest_waiter_is_served_first() {
        let share = SharedPool::new(1, 3);
        assert_eq!(share.next_elsewhere(0, None, || None), None);
        share.waits(1, Some(20_000));
        share.waits(2, Some(10_000));
        // The local waiter arrived within `FAIR_WITHIN` of the oldest.
        assert_eq!(share.next_elsewhere(0, None, || Some(14_000)), None);
        assert_eq!(share.next_elsewhere(0, None, || Some(15_001)), Some(2));
        // Thread 2 has been claimed, and thread 0 has no waiter.
        assert_eq!(share.next_elsewhere(0, None, || None), Some(1));
        assert_eq!(share.next_elsewhere(0, None, || None), None);
    }

    #[test]
    fn thread_without_waiters_gets_no_connection() {
        let share = SharedPool::new(1, 2);
        share.waits(1, Some(7));
        share.waits(1, Some(9));
        share.waits(1, None);
        assert_eq!(share.next_elsewhere(0, None, || None), None);
    }

    #[test]
    fn connection_goes_only_to_a_thread_that_can_use_its_server() {
        let share = SharedPool::new(1, 2);
        share.wants(1, Some("a"));
        share.waits(1, Some(7));
        assert_eq!(share.next_elsewhere(0, Some("b"), || None), None);
        assert_eq!(share.next_elsewhere(0, Some("a"), || None), Some(1));
    }

    #[test]
    fn idle_counts_are_visible_to_other_threads() {
        let share = SharedPool::new(3, 2);
        share.set_idle_count(0, 2);
        assert!(share.idle_elsewhere(1) && !share.idle_elsewhere(0));
    }
}
