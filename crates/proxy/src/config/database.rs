//! Databases and users that have names, limits or modes of their own.
//!
//! Once one database is configured, those that are not are refused, as PgBouncer
//! does; one named `*` stands for them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::settings::{Database, TimeoutOverrides, UserLimits};
use super::timeouts::Timeouts;
use super::types::{PoolMode, ReadConsistency};
use super::{Config, is_console};

/// The name that stands for every database, or user, that has no entry.
pub const ANY: &str = "*";

/// The entry of one database, or none.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseEntry<'a>(pub Option<&'a Database>);

impl<'a> DatabaseEntry<'a> {
    /// The database's name at the servers.
    #[must_use]
    pub fn dbname(self, name: &'a str) -> &'a str {
        self.0.and_then(|d| d.dbname.as_deref()).unwrap_or(name)
    }

    /// Connections of one of its pools.
    #[must_use]
    pub fn size(self, config: &Config) -> usize {
        self.0.and_then(|d| d.pool_size).unwrap_or(config.pool.size)
    }

    /// How old what its readers are shown may be, in milliseconds.
    #[must_use]
    pub fn lag_ms_max(self, config: &Config) -> u64 {
        self.0.and_then(|d| d.lag_ms_max).unwrap_or(config.pool.lag_ms_max)
    }

    /// How long its clients keep their servers.
    #[must_use]
    pub fn mode(self, config: &Config) -> PoolMode {
        self.0.and_then(|d| d.mode).unwrap_or(config.pool.mode)
    }

    /// Whether its writers' pools need a lease.
    #[must_use]
    pub fn is_strict(self, config: &Config) -> bool {
        self.0.and_then(|d| d.read_consistency).unwrap_or(config.pool.read_consistency)
            == ReadConsistency::Strict
    }
}

impl Config {
    /// What is configured for a database.
    #[must_use]
    pub fn database(&self, name: &str) -> DatabaseEntry<'_> {
        let by = |name: &str| self.databases.iter().find(|d| d.name == name);
        DatabaseEntry(by(name).or_else(|| by(ANY)))
    }

    /// Whether a database may be asked for.
    #[must_use]
    pub fn has_database(&self, name: &str) -> bool {
        self.databases.is_empty() || self.database(name).0.is_some()
    }

    /// Connections to servers for a database at most; 0: no limit.
    #[must_use]
    pub fn connections_of_database(&self, name: &str) -> usize {
        let own = self.database(name).0.and_then(|d| d.max_connections);
        own.unwrap_or(self.limits.database_connections)
    }

    /// Clients of a database at most; 0: no limit.
    #[must_use]
    pub fn clients_of_database(&self, name: &str) -> usize {
        self.database(name).0.and_then(|d| d.max_clients).unwrap_or(self.limits.database_clients)
    }

    /// Connections to servers for a user at most; 0: no limit.
    #[must_use]
    pub fn connections_of_user(&self, name: &str) -> usize {
        self.user(name).and_then(|u| u.max_connections).unwrap_or(self.limits.user_connections)
    }

    /// Clients of a user at most; 0: no limit.
    #[must_use]
    pub fn clients_of_user(&self, name: &str) -> usize {
        self.user(name).and_then(|u| u.max_clients).unwrap_or(self.limits.user_clients)
    }

    /// What clients of a user of a database may take.
    #[must_use]
    pub fn timeouts(&self, database: &str, user: &str) -> Timeouts {
        let own = |o: Option<TimeoutOverrides>| o.unwrap_or_default();
        let database = own(self.database(database).0.map(|d| d.timeouts));
        Timeouts::of(&self.timeouts, database, own(self.user(user).map(|u| u.timeouts)))
    }

    /// Connections of the pool of a user of a database.
    #[must_use]
    pub fn pool_size(&self, database: &str, user: &str) -> usize {
        let own = self.user(user).and_then(|u| u.pool_size);
        own.unwrap_or_else(|| self.database(database).size(self))
    }

    /// How long clients of a user of a database keep their servers.
    #[must_use]
    pub fn mode(&self, database: &str, user: &str) -> PoolMode {
        let own = self.user(user).and_then(|u| u.mode);
        own.unwrap_or_else(|| self.database(database).mode(self))
    }

    /// What is configured for a user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&UserLimits> {
        let by = |name: &str| self.users.iter().find(|u| u.name == name);
        by(name).or_else(|| by(ANY))
    }

    /// Whether any database needs a lease.
    #[must_use]
    pub fn needs_leases(&self) -> bool {
        let strict = |c: ReadConsistency| c == ReadConsistency::Strict;
        strict(self.pool.read_consistency)
            || self.databases.iter().filter_map(|d| d.read_consistency).any(strict)
    }

    /// Of the pools of a database.
    #[must_use]
    pub fn age(&self, database: &str) -> Retention {
        let own = self.database(database).0;
        Retention {
            lifetime: own.and_then(|d| d.lifetime).unwrap_or(self.pool.lifetime),
            least: own.and_then(|d| d.min_pool_size).unwrap_or(self.pool.min_size),
        }
    }

    /// Of the pools of a user of a database: the user's own before the database's.
    #[must_use]
    pub fn reserve(&self, database: &str, user: &str) -> ReservePool {
        let own = self.user(user).and_then(|u| u.reserve_pool_size);
        let size = own.unwrap_or_else(|| self.reserve_of_database(database));
        ReservePool { size, after: self.pool.reserve_timeout }
    }

    /// Connections in reserve for each pool of a database.
    #[must_use]
    pub fn reserve_of_database(&self, database: &str) -> usize {
        let own = self.database(database).0.and_then(|d| d.reserve_pool_size);
        own.unwrap_or(self.pool.reserve_size)
    }

    /// What is run on a new connection for a database.
    #[must_use]
    pub fn connect_query(&self, database: &str) -> Option<&str> {
        self.database(database).0.and_then(|d| d.connect_query.as_deref()).filter(|text| !text.is_empty())
    }
}

/// What can't be of databases and users.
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

/// How old the connections of a pool may become, and how few they may be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Those that are older are closed, once they are free; `None`: never.
    pub lifetime: Option<Duration>,
    /// So many are kept while a client is there.
    pub least: usize,
}

impl Retention {
    /// Whether a connection that was opened then is too old now.
    #[must_use]
    pub fn is_old(self, opened: Instant, now: Instant) -> bool {
        self.lifetime.is_some_and(|limit| opened.checked_add(limit).is_some_and(|end| now > end))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReservePool {
    /// Connections on top of the pool's size; 0: none.
    pub size: usize,
    /// They are for those who have waited for so long; `None`: for nobody.
    pub after: Option<Duration>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_have_names_sizes_and_modes() {
        let given = "[[database]]\nname = \"shop\"\ndbname = \"shop_v2\"\npool_size = 5\n\
                     [[database]]\nname = \"*\"\nmode = \"session\"\n";
        let config = Config::for_test(given).expect("it is right");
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
    fn without_a_star_others_do_not_exist() {
        let one = Config::for_test("[[database]]\nname = \"shop\"\n").expect("it is right");
        assert!(one.has_database("shop") && !one.has_database("other"));
        assert!(Config::for_test("").expect("it is right").has_database("other"));
    }

    #[test]
    fn what_can_not_be_is_refused() {
        for (bad, why) in [
            ("[[database]]\nname = \"pgbouncer\"\n", "\"pgbouncer\" is reserved"),
            ("[[database]]\nname = \"*\"\ndbname = \"a\"\n", "dbname cannot be set"),
            ("[[database]]\nname = \"a\"\n[[database]]\nname = \"a\"\n", "twice"),
            ("[[user]]\nname = \"a\"\n[[user]]\nname = \"a\"\n", "twice"),
            ("[metrics]\nlisten = \"nowhere\"\n", "metrics.listen"),
            ("[admin]\nuser = [\"a\"]\n", "unknown field"),
            ("[pool]\nread_after_late = \"never\"\n", "unknown variant"),
        ] {
            let said = Config::for_test(bad).expect_err(bad);
            assert!(said.contains(why), "{bad}: {said}");
        }
    }
}
