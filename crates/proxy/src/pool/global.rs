//! What the pools of all threads share: limits, pauses and the current outage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use os::sync::Mutex;
use tokio::sync::Notify;

use super::PoolKey;
use super::gates::AdminState;
use super::outage::Outage;
use super::shared::{PoolPermit, SharedPool};
use crate::base::stats::micros;

/// How much longer somebody in another pool must wait than anybody in this one before a connection of this one is
/// closed, so that one of that can be opened: a login takes some milliseconds.
pub const YIELD_AFTER: Duration = Duration::from_millis(50);

/// Shared by all threads. Its locks are not taken for a transaction.
pub struct GlobalPools {
    threads: usize,
    shares: Mutex<BTreeMap<PoolKey, Arc<SharedPool>>>,
    /// Bytes that clients have said who wait for a server.
    pub held: AtomicUsize,
    /// Failed connections to the primary.
    pub(crate) outage: Mutex<Outage>,
    /// What an administrator has closed.
    pub admin: AdminState,
    /// A connection to a server has ended, or a client has left, or a tick has passed.
    pub emptied: Notify,
    /// When it started, to measure by.
    pub started: Instant,
}

/// So many connections at most (0: no limit), of all pools for which this holds.
pub type ConnectionLimit<'a> = (usize, &'a dyn Fn(&PoolKey) -> bool);

fn taken(shares: &BTreeMap<PoolKey, Arc<SharedPool>>, (_, ours): &ConnectionLimit<'_>) -> usize {
    shares.iter().filter(|(key, _)| ours(key)).map(|(_, share)| share.taken()).sum()
}

/// Whether somebody in another pool within a limit has waited for longer than those of `share` do, who do since
/// `since`, by more than a login is worth.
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
            admin: AdminState::default(),
            emptied: Notify::new(),
            started: Instant::now(),
        })
    }

    /// What the pools with this key share, made when it is asked for first.
    #[must_use]
    pub fn share(&self, key: &PoolKey, size: usize) -> Arc<SharedPool> {
        let mut shares = self.shares.lock();
        let share =
            shares.entry(key.clone()).or_insert_with(|| Arc::new(SharedPool::new(size, self.threads)));
        share.clone()
    }

    /// Adds something up over those that these keys share.
    pub fn sum(&self, ours: impl Fn(&PoolKey) -> bool, what: impl Fn(&SharedPool) -> usize) -> usize {
        self.shares.lock().iter().filter(|(key, _)| ours(key)).map(|(_, share)| what(share)).sum()
    }

    /// Those limits that are reached.
    pub fn full<'a>(&self, limits: &'a [ConnectionLimit<'a>]) -> Vec<&'a ConnectionLimit<'a>> {
        let shares = self.shares.lock();
        limits.iter().filter(|limit| is_full(limit.0, taken(&shares, limit))).collect()
    }

    /// Takes one of `slots` for somebody who waits since `since`, unless one of these limits is reached, or the last
    /// place within it is for somebody else.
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

    /// Whether a connection of this pool must make room: a limit is reached, and in another pool within it
    /// somebody waits for longer than whoever waits for this one, since `since`.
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

/// Whether `count` is as many as there may be; 0: no limit.
pub(crate) fn is_full(max: usize, count: usize) -> bool {
    max != 0 && count >= max
}
