//! The settings, such as `max_connections`, that a primary records in its WAL and control file as minimums
//! for its standbys.

/// The settings that must be at least as high on a standby as on its primary. Otherwise recovery stops, or
/// from PostgreSQL 14 pauses. A value of 0 is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandbyMinimums {
    pub max_connections: u32,
    pub max_worker_processes: u32,
    pub max_wal_senders: u32,
    pub max_prepared_transactions: u32,
    pub max_locks_per_transaction: u32,
}

impl StandbyMinimums {
    /// Calls `limit` with the name of each setting.
    pub fn of(limit: impl Fn(&str) -> u32) -> Self {
        Self {
            max_connections: limit("max_connections"),
            max_worker_processes: limit("max_worker_processes"),
            max_wal_senders: limit("max_wal_senders"),
            max_prepared_transactions: limit("max_prepared_transactions"),
            max_locks_per_transaction: limit("max_locks_per_transaction"),
        }
    }

    /// Whether any limit is lower than in `other`.
    #[must_use]
    pub fn is_below(&self, other: &Self) -> bool {
        self.shortfalls(other).next().is_some()
    }

    /// The name of each limit that is lower than in `other`, with this value and the other.
    pub fn shortfalls(&self, other: &Self) -> impl Iterator<Item = (&'static str, u32, u32)> {
        let all = [
            ("max_connections", self.max_connections, other.max_connections),
            ("max_worker_processes", self.max_worker_processes, other.max_worker_processes),
            ("max_wal_senders", self.max_wal_senders, other.max_wal_senders),
            ("max_prepared_transactions", self.max_prepared_transactions, other.max_prepared_transactions),
            ("max_locks_per_transaction", self.max_locks_per_transaction, other.max_locks_per_transaction),
        ];
        all.into_iter().filter(|(_, own, other)| own < other)
    }
}
