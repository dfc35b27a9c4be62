//! The section `[timeouts]`, and its overrides for databases and users.

use std::time::Duration;

use super::settings::{TimeoutOverrides, TimeoutSettings};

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

impl Timeouts {
    /// What counts for one user of one database: the user's own, else the database's, else those of all.
    #[must_use]
    pub fn of(common: &TimeoutSettings, database: TimeoutOverrides, user: TimeoutOverrides) -> Self {
        let first = |user: Option<Option<Duration>>, database: Option<Option<Duration>>, all| {
            user.or(database).unwrap_or(all)
        };
        Self {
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

    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_own_count_before_the_databases_and_those_before_all() {
        let s = |n| Some(Duration::from_secs(n));
        let common = TimeoutSettings {
            query: s(1),
            transaction: s(1),
            client_idle: s(1),
            ..TimeoutSettings::default()
        };
        let database =
            TimeoutOverrides { query: Some(s(2)), transaction: Some(s(2)), ..TimeoutOverrides::default() };
        let user =
            TimeoutOverrides { query: Some(s(3)), client_idle: Some(None), ..TimeoutOverrides::default() };
        let all = Timeouts::of(&common, database, user);
        assert_eq!(
            all,
            Timeouts { query: s(3), transaction: s(2), idle_transaction: None, client_idle: None }
        );
        assert!(!all.is_none() && Timeouts::default().is_none());
    }
}
