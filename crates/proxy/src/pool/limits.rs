//! Limits on the server connections of a database or a user, across its pools.

use std::rc::Rc;

use super::context::PoolContext;
use super::global::ConnectionLimit;
use super::shared::PoolPermit;
use super::{Pool, PoolKey};
use crate::server::credential::now;

impl PoolContext {
    /// Takes a slot within the limits of the pool, its database and its user. At a shared limit, an idle
    /// connection of another pool is closed to make room.
    #[must_use]
    pub fn take_slot(&self, pool: &Rc<Pool>) -> Option<PoolPermit> {
        let limited = self.within(pool, |limits| {
            for (_, ours) in self.global.full(limits) {
                let mut pools = self.pools().into_iter().filter(|p| ours(&p.key) && !Rc::ptr_eq(p, pool));
                if !pools.any(|p| p.close_oldest()) {
                    self.close_idle_elsewhere(pool);
                }
            }
            self.global.take_within(&pool.share, pool.slots(), limits, pool.oldest(self))
        });
        limited.unwrap_or_else(|| pool.share.take(pool.slots()))
    }

    /// Whether to close a released connection to make room for another pool that shares its connection limit
    /// and has a client that has waited longer, or for the server's budget. Checked at most once a tick.
    #[must_use]
    pub fn must_yield(&self, pool: &Pool, address: &str) -> bool {
        if pool.yielded.replace(self.now.get()) == self.now.get() {
            return false;
        }
        let yields =
            |limits: &[ConnectionLimit<'_>]| self.global.must_yield(&pool.share, limits, pool.oldest(self));
        self.within(pool, yields).unwrap_or(false)
            || self.budget(address, |budget| budget.must_yield(pool.unpinned(), now()))
    }

    /// Calls the closure with the connection limits of the pool's database and user; `None` if neither is
    /// set.
    fn within<T>(&self, pool: &Pool, what: impl FnOnce(&[ConnectionLimit<'_>]) -> T) -> Option<T> {
        let (database, user) = (&pool.key.database, &pool.key.user);
        let same_database = |key: &PoolKey| key.database == *database;
        let same_user = |key: &PoolKey| key.user == *user;
        let of_database = self.config.connections_of_database(database);
        let of_user = self.config.connections_of_user(user);
        let limits: [ConnectionLimit<'_>; 2] = [(of_database, &same_database), (of_user, &same_user)];
        limits.iter().any(|(most, _)| *most > 0).then(|| what(&limits))
    }

    /// Asks each other thread to close an idle connection of another pool with the same database, and one
    /// with the same user.
    fn close_idle_elsewhere(&self, pool: &Rc<Pool>) {
        let key = pool.key.clone();
        self.threads.post_others(self.index, move |ctx| {
            let pools = ctx.pools();
            let others = || pools.iter().filter(|p| p.key != key);
            let _ = others().filter(|p| p.key.database == key.database).any(|p| p.close_oldest());
            let _ = others().filter(|p| p.key.user == key.user).any(|p| p.close_oldest());
        });
    }
}
