//! Counters for SHOW STATS and the metrics. Each thread has its own, so counting needs no lock.

use std::cell::Cell;
use std::time::Duration;

use route::reader::Reason;
use strum::VariantArray;

/// What is counted per pool, in the order of PgBouncer's SHOW STATS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolStat {
    /// Assignments of a server connection to a client.
    Assignments,
    /// Transactions, including autocommit statements.
    Transactions,
    /// Simple queries, and extended-protocol batches that end with Sync.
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
    /// Bind messages from clients.
    Binds,
    /// Connections to servers that were closed.
    Closed,
    /// The total lifetime of the closed connections, in microseconds.
    LifetimeUs,
}

/// The number of `PoolStat` variants.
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

    #[inline]
    pub fn add_time(&self, what: PoolStat, time: Duration) {
        self.add(what, micros(time));
    }

    #[must_use]
    pub fn now(&self) -> StatsSnapshot {
        std::array::from_fn(|i| self.counts[i].get())
    }

    /// The counters at the start of the previous averaging period.
    #[must_use]
    pub fn before(&self) -> StatsSnapshot {
        self.older.get()
    }

    /// Starts a new averaging period.
    pub fn roll(&self) {
        self.older.set(self.newer.replace(self.now()));
    }
}

#[must_use]
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// One thread's share of the counters that belong to no pool.
#[derive(Debug, Default)]
pub struct ProxyCounters {
    /// Cancel requests that matched a client.
    pub cancels: Cell<u64>,
    pub logins_failed: Cell<u64>,
    /// Term changes since startup.
    pub terms: Cell<u64>,
    /// In-doubt commits by outcome: committed, not committed, unknown.
    pub settled: [Cell<u64>; 3],
    /// Fresh reads that a standby answered.
    pub fresh_on_standby: Cell<u64>,
    /// Fresh reads that the primary answered, by `route::reader::Reason`.
    pub fresh_on_primary: [Cell<u64>; Reason::VARIANTS.len()],
}

pub fn count(cell: &Cell<u64>) {
    cell.set(cell.get() + 1);
}

/// The interval at which each thread reads the clock and does its periodic work.
pub const TICK: Duration = Duration::from_millis(100);

/// The averaging period (PgBouncer's `stats_period`).
pub const STATS_PERIOD: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn averages_are_measured_from_the_start_of_the_previous_period() {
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
