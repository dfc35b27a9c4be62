//! Resolves per-database and per-user settings.
//!
//! As in PgBouncer, once any database is configured, unlisted ones are refused unless there is an entry named
//! `*`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::settings::{Database, TimeoutOverrides, UserLimits};
use super::timeouts::Timeouts;
use super::types::{PoolMode, ReadConsistency};
use super::{Config, is_console};

/// The name that stands for every database, or user, that has no entry.
pub const ANY: &str = "*";

/// A database's `[[database]]` entry, if it has one, with accessors that fall back to the defaults.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseEntry<'a>(pub Option<&'a Database>);

impl<'a> DatabaseEntry<'a> {
    /// The database name for server connections. Defaults to the name that the client used.
    #[must_use]
    pub fn dbname(self, name: &'a str) -> &'a str {
        self.0.and_then(|d| d.dbname.as_deref()).unwrap_or(name)
    }

    #[must_use]
    pub fn size(self, config: &Config) -> usize {
        self.0.and_then(|d| d.pool_size).unwrap_or(config.pool.size)
    }

    /// The maximum standby lag for the database's read-only clients.
    #[must_use]
    pub fn lag_ms_max(self, config: &Config) -> u64 {
        self.0.and_then(|d| d.lag_ms_max).unwrap_or(config.pool.lag_ms_max)
    }

    #[must_use]
    pub fn mode(self, config: &Config) -> PoolMode {
        self.0.and_then(|d| d.mode).unwrap_or(config.pool.mode)
    }

    /// Whether requests to the primary require a read lease.
    #[must_use]
    pub fn is_strict(self, config: &Config) -> bool {
        self.0.and_then(|d| d.read_consistency).unwrap_or(config.pool.read_consistency)
            == ReadConsistency::Strict
    }
}

impl Config {
    #[must_use]
    pub fn database(&self, name: &str) -> DatabaseEntry<'_> {
        let by = |name: &str| self.databases.iter().find(|d| d.name == name);
        DatabaseEntry(by(name).or_else(|| by(ANY)))
    }

    /// Whether clients may connect to this database.
    #[must_use]
    pub fn has_database(&self, name: &str) -> bool {
        self.databases.is_empty() || self.database(name).0.is_some()
    }

    /// The limit on a database's server connections; 0 means no limit.
    #[must_use]
    pub fn connections_of_database(&self, name: &str) -> usize {
        let own = self.database(name).0.and_then(|d| d.max_connections);
        own.unwrap_or(self.limits.database_connections)
    }

    /// The limit on a database's clients; 0 means no limit.
    #[must_use]
    pub fn clients_of_database(&self, name: &str) -> usize {
        self.database(name).0.and_then(|d| d.max_clients).unwrap_or(self.limits.database_clients)
    }

    /// The limit on a user's server connections; 0 means no limit.
    #[must_use]
    pub fn connections_of_user(&self, name: &str) -> usize {
        self.user(name).and_then(|u| u.max_connections).unwrap_or(self.limits.user_connections)
    }

    /// The limit on a user's clients; 0 means no limit.
    #[must_use]
    pub fn clients_of_user(&self, name: &str) -> usize {
        self.user(name).and_then(|u| u.max_clients).unwrap_or(self.limits.user_clients)
    }

    #[must_use]
    pub fn timeouts(&self, database: &str, user: &str) -> Timeouts {
        let own = |o: Option<TimeoutOverrides>| o.unwrap_or_default();
        let database = own(self.database(database).0.map(|d| d.timeouts));
        Timeouts::of(&self.timeouts, database, own(self.user(user).map(|u| u.timeouts)))
    }

    #[must_use]
    pub fn pool_size(&self, database: &str, user: &str) -> usize {
        let own = self.user(user).and_then(|u| u.pool_size);
        own.unwrap_or_else(|| self.database(database).size(self))
    }

    #[must_use]
    pub fn mode(&self, database: &str, user: &str) -> PoolMode {
        let own = self.user(user).and_then(|u| u.mode);
        own.unwrap_or_else(|| self.database(database).mode(self))
    }

    #[must_use]
    pub fn resolves_autocommit(&self, database: &str, user: &str) -> bool {
        let of_user = self.user(user).and_then(|u| u.resolve_autocommit);
        let of_database = self.database(database).0.and_then(|d| d.resolve_autocommit);
        of_user.or(of_database).unwrap_or(self.pool.resolve_autocommit)
    }

    #[must_use]
    pub fn has_fresh_reads(&self, database: &str, user: &str) -> bool {
        let of_user = self.user(user).and_then(|u| u.fresh_reads);
        let of_database = self.database(database).0.and_then(|d| d.fresh_reads);
        of_user.or(of_database).unwrap_or(self.pool.fresh_reads)
    }

    #[must_use]
    pub fn user(&self, name: &str) -> Option<&UserLimits> {
        let by = |name: &str| self.users.iter().find(|u| u.name == name);
        by(name).or_else(|| by(ANY))
    }

    /// Whether any database uses strict reads, which need a read lease.
    #[must_use]
    pub fn needs_leases(&self) -> bool {
        let strict = |c: ReadConsistency| c == ReadConsistency::Strict;
        strict(self.pool.read_consistency)
            || self.databases.iter().filter_map(|d| d.read_consistency).any(strict)
    }

    #[must_use]
    pub fn retention(&self, database: &str) -> Retention {
        let own = self.database(database).0;
        Retention {
            lifetime: own.and_then(|d| d.lifetime).unwrap_or(self.pool.lifetime),
            min_size: own.and_then(|d| d.min_pool_size).unwrap_or(self.pool.min_size),
        }
    }

    /// The reserve pool's settings. The user's size overrides the database's.
    #[must_use]
    pub fn reserve(&self, database: &str, user: &str) -> ReservePool {
        let own = self.user(user).and_then(|u| u.reserve_pool_size);
        let size = own.unwrap_or_else(|| self.reserve_of_database(database));
        ReservePool { size, after: self.pool.reserve_timeout }
    }

    #[must_use]
    pub fn reserve_of_database(&self, database: &str) -> usize {
        let own = self.database(database).0.and_then(|d| d.reserve_pool_size);
        own.unwrap_or(self.pool.reserve_size)
    }

    #[must_use]
    pub fn connect_query(&self, database: &str) -> Option<&str> {
        self.database(database).0.and_then(|d| d.connect_query.as_deref()).filter(|text| !text.is_empty())
    }
}

/// Validates the `[[database]]` and `[[user]]` entries.
pub fn check(config: &Config) -> Result<(), String> {
    if !config.read_suffix.is_empty() && config.read_suffix == config.write_suffix {
        return Err("read_suffix and write_suffix must differ".to_string());
    }
    let mut seen = BTreeSet::new();
    for database in &config.databases {
        if is_console(database.name.as_bytes()) {
            return Err(format!("database name \"{}\" is reserved for the console", database.name));
        }
        if database.name == ANY && database.dbname.is_some() {
            return Err("dbname cannot be set for the wildcard database \"*\"".to_string());
        }
        if !seen.insert(database.name.as_str()) {
            return Err(format!("database \"{}\" is defined twice", database.name));
        }
    }
    let mut seen = BTreeSet::new();
    match config.users.iter().find(|u| !seen.insert(u.name.as_str())) {
        Some(twice) => Err(format!("user \"{}\" is defined twice", twice.name)),
        None => Ok(()),
    }
}

/// The settings that decide when a pool closes connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Older connections are closed when they are released; `None` means no limit.
    pub lifetime: Option<Duration>,
    /// The number of connections that are kept open while the pool has a client.
    pub min_size: usize,
}

impl Retention {
    #[must_use]
    pub fn is_old(self, opened: Instant, now: Instant) -> bool {
        self.lifetime.is_some_and(|limit| opened.checked_add(limit).is_some_and(|end| now > end))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReservePool {
    /// The number of connections allowed beyond the pool's size.
    pub size: usize,
    /// How long a client waits before it may use the reserve; `None` disables the reserve.
    pub after: Option<Duration>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_entry_overrides_dbname_pool_size_and_mode() {
        let given = "[[database]]\nname = \"shop\"\ndbname = \"shop_v2\"\npool_size = 5\n\
                     [[database]]\nname = \"*\"\nmode = \"session\"\n";
        let config = Config::for_test(given).expect("valid input");
        let (shop, other) = (config.database("shop"), config.database("other"));
        assert_eq!(
            (shop.dbname("shop"), shop.size(&config), shop.mode(&config)),
            ("shop_v2", 5, PoolMode::Transaction)
        );
        assert_eq!(
            (other.dbname("other"), other.size(&config), other.mode(&config)),
            ("other", 20, PoolMode::Session)
        );
        assert!(config.has_database("other"));
    }

    #[test]
    fn unlisted_databases_need_a_wildcard_entry() {
        let one = Config::for_test("[[database]]\nname = \"shop\"\n").expect("valid input");
        assert!(one.has_database("shop") && !one.has_database("other"));
        assert!(Config::for_test("").expect("valid input").has_database("other"));
    }

    #[test]
    fn invalid_entries_are_refused() {
        for (bad, why) in [
            ("[[database]]\nname = \"pgbouncer\"\n", "\"pgbouncer\" is reserved"),
            ("[[database]]\nname = \"*\"\ndbname = \"a\"\n", "dbname cannot be set"),
            ("[[database]]\nname = \"a\"\n[[database]]\nname = \"a\"\n", "twice"),
            ("[[user]]\nname = \"a\"\n[[user]]\nname = \"a\"\n", "twice"),
            ("[metrics]\nlisten = \"nowhere\"\n", "metrics.listen"),
            ("[admin]\nuser = [\"a\"]\n", "unknown field"),
            ("[pool]\nread_after_late = \"never\"\n", "unknown variant"),
        ] {
            let error = Config::for_test(bad).expect_err(bad);
            assert!(error.contains(why), "{bad}: {error}");
        }
    }
}
