//! Counters for SHOW STATS and the metrics. Each thread has its own, so counting needs no lock.

use std::cell::Cell;
use std::time::Duration;

/// What is counted per pool, in the order of PgBouncer's SHOW STATS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolStat {
    /// A server was given to a client.
    Assignments,
    /// Transactions, and statements outside of any.
    Transactions,
    /// Queries, and batches up to Sync.
    Queries,
    /// Bytes from clients.
    Received,
    /// Bytes to clients.
    Sent,
    /// Microseconds with a transaction on a server.
    TransactionUs,
    /// Microseconds in which a client waited for an answer.
    QueryUs,
    /// Microseconds in which a client waited for a server.
    WaitUs,
    /// Statements that clients prepared.
    ClientParses,
    /// Statements that were prepared at servers.
    ServerParses,
    /// Portals that were bound.
    Binds,
    /// Connections to servers that were closed.
    Closed,
    /// Microseconds that those had lived.
    LifetimeUs,
}

/// Kinds of `PoolStat`.
pub const COUNTS: usize = PoolStat::LifetimeUs as usize + 1;

/// All counts at one time.
pub type StatsSnapshot = [u64; COUNTS];

/// The counts of one pool since the start.
#[derive(Debug, Default)]
pub struct PoolTotals {
    counts: [Cell<u64>; COUNTS],
    older: Cell<StatsSnapshot>,
    newer: Cell<StatsSnapshot>,
}

impl PoolTotals {
    #[inline]
    pub fn add(&self, what: PoolStat, n: u64) {
        let cell = &self.counts[what as usize];
        cell.set(cell.get().wrapping_add(n));
    }

    /// Adds a time, for those counts that are times.
    #[inline]
    pub fn add_time(&self, what: PoolStat, time: Duration) {
        self.add(what, micros(time));
    }

    #[must_use]
    pub fn now(&self) -> StatsSnapshot {
        std::array::from_fn(|i| self.counts[i].get())
    }

    /// As they were when the period before the present one began.
    #[must_use]
    pub fn before(&self) -> StatsSnapshot {
        self.older.get()
    }

    /// A period ends.
    pub fn roll(&self) {
        self.older.set(self.newer.replace(self.now()));
    }
}

#[must_use]
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// What is counted for the whole proxy, on one thread of it.
#[derive(Debug, Default)]
pub struct ProxyCounters {
    /// Cancels that clients sent and that named one of ours.
    pub cancels: Cell<u64>,
    pub logins_failed: Cell<u64>,
    /// Changes of the term after the first: elections that clients rode through.
    pub terms: Cell<u64>,
    /// Commits whose answer was lost: found committed, not committed, unknown.
    pub settled: [Cell<u64>; 3],
}

pub fn count(cell: &Cell<u64>) {
    cell.set(cell.get() + 1);
}

/// How often clocks are read and queues looked through.
pub const TICK: Duration = Duration::from_millis(100);

/// Averages are of so long a time (PgBouncer's `stats_period`).
pub const STATS_PERIOD: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn averages_are_of_the_last_period() {
        let totals = PoolTotals::default();
        totals.add(PoolStat::Queries, 5);
        totals.roll();
        totals.add(PoolStat::Queries, 7);
        assert_eq!(totals.before()[PoolStat::Queries as usize], 0);
        totals.roll();
        assert_eq!(totals.before()[PoolStat::Queries as usize], 5);
        assert_eq!(totals.now()[PoolStat::Queries as usize], 12);
    }
}
