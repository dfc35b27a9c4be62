//! What the pools of all threads share: limits, pauses and the current outage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use os::sync::Mutex;
use route::CatalogState;
use route::budget::ServerBudget;
use tokio::sync::Notify;

use super::PoolKey;
use super::failures::Failures;
use super::gates::AdminState;
use super::outage::Outage;
use super::shared::{PoolPermit, SharedPool};
use crate::base::stats::micros;

/// When pools share a connection limit, one gives up a connection only if another pool's client has waited
/// this much longer than its own clients. The margin exists because a new login costs several milliseconds.
pub const YIELD_AFTER: Duration = Duration::from_millis(50);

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
    /// By server address.
    pub(super) budgets: Mutex<BTreeMap<String, ServerBudget>>,
    pub(super) catalogs: Mutex<FunctionCatalogs>,
    pub admin: AdminState,
    /// Notified when a server connection closes, when a client disconnects, and on every tick.
    pub capacity_changed: Notify,
    /// The reference point for timestamps that are stored as integers.
    pub started: Instant,
}

/// A maximum number of connections (0 means no limit), and a predicate that selects the pools that share it.
pub type ConnectionLimit<'a> = (usize, &'a dyn Fn(&PoolKey) -> bool);

fn taken(shares: &BTreeMap<PoolKey, Arc<SharedPool>>, (_, ours): &ConnectionLimit<'_>) -> usize {
    shares.iter().filter(|(key, _)| ours(key)).map(|(_, share)| share.taken()).sum()
}

/// Whether another pool under the same connection limit has a client that has waited over `YIELD_AFTER`
/// longer than this pool's. `since` is when this pool's oldest wait began; if it is `None`, any waiting
/// client counts.
fn starves(
    shares: &BTreeMap<PoolKey, Arc<SharedPool>>,
    share: &Arc<SharedPool>,
    (_, ours): &ConnectionLimit<'_>,
    since: Option<u64>,
) -> bool {
    let others = shares.iter().filter(|(key, other)| ours(key) && !Arc::ptr_eq(other, share));
    let longest = others.filter_map(|(_, other)| other.waits_since()).min();
    let grace = micros(YIELD_AFTER);
    longest.is_some_and(|longest| since.is_none_or(|since| longest.saturating_add(grace) < since))
}

impl GlobalPools {
    #[must_use]
    pub fn new(threads: usize) -> Arc<Self> {
        Arc::new(Self {
            threads,
            shares: Mutex::default(),
            held: AtomicUsize::new(0),
            outage: Mutex::default(),
            failures: Mutex::default(),
            budgets: Mutex::default(),
            catalogs: Mutex::default(),
            admin: AdminState::default(),
            capacity_changed: Notify::new(),
            started: Instant::now(),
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

    /// The limits that have been reached.
    pub fn full<'a>(&self, limits: &'a [ConnectionLimit<'a>]) -> Vec<&'a ConnectionLimit<'a>> {
        let shares = self.shares.lock();
        limits.iter().filter(|limit| is_full(limit.0, taken(&shares, limit))).collect()
    }

    /// Takes a connection slot. `slots` is the pool's own limit, and `since` is when its oldest client began
    /// to wait. Fails if any limit is reached, or if a shared limit's last slot must go to another pool whose
    /// client has waited longer.
    pub fn take_within(
        &self,
        share: &Arc<SharedPool>,
        slots: usize,
        limits: &[ConnectionLimit<'_>],
        since: Option<u64>,
    ) -> Option<PoolPermit> {
        let shares = self.shares.lock();
        let full = |limit: &ConnectionLimit<'_>| is_full(limit.0, taken(&shares, limit));
        let last = |limit: &ConnectionLimit<'_>| is_full(limit.0, taken(&shares, limit) + 1);
        let yields = |limit: &ConnectionLimit<'_>| last(limit) && starves(&shares, share, limit, since);
        if limits.iter().any(|limit| full(limit) || yields(limit)) { None } else { share.take(slots) }
    }

    /// Whether this pool must close a connection, because a shared limit is reached and another pool's client
    /// has waited longer.
    pub fn must_yield(
        &self,
        share: &Arc<SharedPool>,
        limits: &[ConnectionLimit<'_>],
        since: Option<u64>,
    ) -> bool {
        let shares = self.shares.lock();
        let reached = |limit: &&ConnectionLimit<'_>| is_full(limit.0, taken(&shares, limit));
        limits.iter().filter(reached).any(|limit| starves(&shares, share, limit, since))
    }
}

/// Whether `count` has reached `max`, where 0 means no limit.
pub(crate) fn is_full(max: usize, count: usize) -> bool {
    max != 0 && count >= max
}
