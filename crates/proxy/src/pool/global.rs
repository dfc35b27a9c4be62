//! What the pools of all threads share: limits, pauses and the current outage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use os::sync::Mutex;
use route::CatalogState;
use tokio::sync::Notify;

use super::PoolKey;
use super::failures::Failures;
use super::gates::AdminState;
use super::load::SharedLoads;
use super::outage::Outage;
use super::shared::SharedPool;
use super::shared_scheduler::SharedScheduler;

/// By database, and by whether the catalog is read only on the primary.
type FunctionCatalogs = BTreeMap<(String, bool), Arc<Mutex<CatalogState>>>;

/// Pool state that all threads share. An ordinary transaction takes none of its locks.
pub struct GlobalPools {
    threads: usize,
    shares: Mutex<BTreeMap<PoolKey, Arc<SharedPool>>>,
    /// The total size of the requests that wait for a server, in bytes.
    pub held: AtomicUsize,
    /// Failed connections to the primary.
    pub(crate) outage: Mutex<Outage>,
    pub(crate) failures: Mutex<Failures>,
    pub(super) loads: Mutex<SharedLoads>,
    pub(crate) scheduler: Arc<SharedScheduler>,
    /// One for each thread.
    pub queues_changed: Box<[Notify]>,
    pub(super) catalogs: Mutex<FunctionCatalogs>,
    pub admin: AdminState,
    /// Notified when a server connection closes, when a client disconnects, and on every tick.
    pub capacity_changed: Notify,
    /// The reference point for timestamps that are stored as integers.
    pub started: Instant,
}

impl GlobalPools {
    #[must_use]
    pub fn new(threads: usize) -> Arc<Self> {
        let started = Instant::now();
        Arc::new(Self {
            threads,
            shares: Mutex::default(),
            held: AtomicUsize::new(0),
            outage: Mutex::default(),
            failures: Mutex::default(),
            loads: Mutex::default(),
            scheduler: Arc::new(SharedScheduler::new(started)),
            queues_changed: (0..threads).map(|_| Notify::new()).collect(),
            catalogs: Mutex::default(),
            admin: AdminState::default(),
            capacity_changed: Notify::new(),
            started,
        })
    }

    /// The cross-thread state for `key`, created on first use.
    #[must_use]
    pub fn share(&self, key: &PoolKey, size: usize) -> Arc<SharedPool> {
        let mut shares = self.shares.lock();
        let share =
            shares.entry(key.clone()).or_insert_with(|| Arc::new(SharedPool::new(size, self.threads)));
        share.clone()
    }

    /// Sums a per-pool value over the pools whose keys match the predicate.
    pub fn sum(&self, ours: impl Fn(&PoolKey) -> bool, what: impl Fn(&SharedPool) -> usize) -> usize {
        self.shares.lock().iter().filter(|(key, _)| ours(key)).map(|(_, share)| what(share)).sum()
    }

    /// Schedules `PoolContext::serve_queues` on every thread.
    pub fn serve_all_queues_soon(&self) {
        self.queues_changed.iter().for_each(Notify::notify_one);
    }
}

/// Whether `count` has reached `max`, where 0 means no limit.
pub(crate) fn is_full(max: usize, count: usize) -> bool {
    max != 0 && count >= max
}
