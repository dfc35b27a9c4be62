//! The section `[timeouts]`, and its overrides for databases and users.

use std::time::Duration;

use serde::Deserialize;

use super::{needed_seconds, seconds};

/// What a client may take; `None`: as long as it likes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// For one request, from its being read to the end of its answer.
    pub query: Option<Duration>,
    /// For sitting in a transaction without asking for anything.
    pub idle_transaction: Option<Duration>,
    /// For a whole transaction, or a statement outside of any.
    pub transaction: Option<Duration>,
    /// For sitting between two transactions.
    pub client_idle: Option<Duration>,
}

/// The section `[timeouts]`: those of all clients, and those of what is not a client's.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Common {
    /// As in `Timeouts`.
    #[serde(rename = "query_s", deserialize_with = "seconds")]
    pub query: Option<Duration>,
    /// As in `Timeouts`.
    #[serde(rename = "idle_transaction_s", deserialize_with = "seconds")]
    pub idle_transaction: Option<Duration>,
    /// As in `Timeouts`.
    #[serde(rename = "transaction_s", deserialize_with = "seconds")]
    pub transaction: Option<Duration>,
    /// As in `Timeouts`.
    #[serde(rename = "client_idle_s", deserialize_with = "seconds")]
    pub client_idle: Option<Duration>,
    /// Longest that a client may take to prove itself (PostgreSQL's `authentication_timeout`).
    #[serde(rename = "client_login_s", deserialize_with = "needed_seconds")]
    pub client_login: Duration,
    /// Longest that connecting and logging in at a server may take.
    #[serde(rename = "server_connect_s", deserialize_with = "needed_seconds")]
    pub server_connect: Duration,
    /// Longest that passing on a cancel may take.
    #[serde(rename = "cancel_s", deserialize_with = "needed_seconds")]
    pub cancel: Duration,
}

impl Default for Common {
    fn default() -> Common {
        Common {
            query: None,
            idle_transaction: None,
            transaction: None,
            client_idle: None,
            client_login: Duration::from_secs(60),
            server_connect: Duration::from_secs(5),
            cancel: Duration::from_secs(5),
        }
    }
}

/// The table `timeouts` of a `[[database]]` or a `[[user]]`: what is named there counts instead; 0: none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Own {
    /// As in `Timeouts`.
    #[serde(rename = "query_s", deserialize_with = "own")]
    pub query: Option<Option<Duration>>,
    /// As in `Timeouts`.
    #[serde(rename = "idle_transaction_s", deserialize_with = "own")]
    pub idle_transaction: Option<Option<Duration>>,
    /// As in `Timeouts`.
    #[serde(rename = "transaction_s", deserialize_with = "own")]
    pub transaction: Option<Option<Duration>>,
    /// As in `Timeouts`.
    #[serde(rename = "client_idle_s", deserialize_with = "own")]
    pub client_idle: Option<Option<Duration>>,
}

/// A time in seconds that stands instead of another; 0: none.
///
/// # Errors
/// What is no time.
pub fn own<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Option<Duration>>, D::Error> {
    seconds(from).map(Some)
}

impl Timeouts {
    /// What counts for one user of one database: the user's own, else the database's, else those of all.
    #[must_use]
    pub fn of(common: &Common, database: Own, user: Own) -> Timeouts {
        let first = |user: Option<Option<Duration>>, database: Option<Option<Duration>>, all| {
            user.or(database).unwrap_or(all)
        };
        Timeouts {
            query: first(user.query, database.query, common.query),
            idle_transaction: first(
                user.idle_transaction,
                database.idle_transaction,
                common.idle_transaction,
            ),
            transaction: first(user.transaction, database.transaction, common.transaction),
            client_idle: first(user.client_idle, database.client_idle, common.client_idle),
        }
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Timeouts::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_own_count_before_the_databases_and_those_before_all() {
        let s = |n| Some(Duration::from_secs(n));
        let common = Common { query: s(1), transaction: s(1), client_idle: s(1), ..Common::default() };
        let database = Own { query: Some(s(2)), transaction: Some(s(2)), ..Own::default() };
        let user = Own { query: Some(s(3)), client_idle: Some(None), ..Own::default() };
        let all = Timeouts::of(&common, database, user);
        assert_eq!(
            all,
            Timeouts { query: s(3), transaction: s(2), idle_transaction: None, client_idle: None }
        );
        assert!(!all.is_none() && Timeouts::default().is_none());
    }
}
