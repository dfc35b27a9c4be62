//! Counts the server connections to which clients are pinned by session state, such as LISTEN or an advisory
//! lock.
//!
//! They do not count toward the pool's size, because a few idle listeners would then block all other clients.
//! Instead, the scheduler refuses new pins when they have taken most of a limit.

use std::rc::Rc;
use std::time::Duration;

use route::PoolingMode;

use super::Pool;
use super::context::PoolContext;

/// A connection pinned for this long stops counting toward the pool's size. The delay keeps brief locks from
/// making the pool open and close connections.
const COUNTS_AFTER: Duration = Duration::from_millis(200);

impl PoolContext {
    /// Counts the pinned connections of this thread's pools, and decides whether each pool accepts more.
    pub(super) fn count_pinned(&self) {
        let mut servers = self.servers();
        servers.retain(|server| {
            server.pinned_since.get().is_some_and(|since| self.now.get() >= since + COUNTS_AFTER)
        });
        servers.retain(|server| {
            let mode = self.config.mode(&server.pool.key.database, &server.pool.key.user);
            PoolingMode::from(mode) != PoolingMode::Session
        });
        self.global.scheduler.change(|scheduler| {
            let mut pinned = Vec::new();
            for server in &servers {
                pinned.push(scheduler.limits(
                    &server.pool.key.user,
                    &server.pool.key.database,
                    &server.address,
                ));
            }
            scheduler.set_pinned(&self.pinned.borrow(), &pinned);
            self.pinned.replace(pinned);
        });
        for pool in self.pools() {
            let count = servers.iter().filter(|server| Rc::ptr_eq(&server.pool, &pool)).count();
            // The count lets the pool open more connections, so all threads must learn of a refusal first.
            pool.decide_on_pins(self);
            pool.share.set_pinned(self.index, count);
            if pool.share.refuses_pins() && pool.share.pinned() > 0 {
                // Only the catalog query of a login check detects that other clients have left the server.
                tokio::task::spawn_local(async move { pool.check_login().await });
            }
        }
    }
}

impl Pool {
    fn decide_on_pins(&self, ctx: &PoolContext) {
        let routing = ctx.routing.borrow();
        let servers = routing.candidates(self.route_request.get());
        ctx.global.scheduler.change(|scheduler| {
            let refuses = |server: &Rc<str>| {
                let limits = scheduler.limits(&self.key.user, &self.key.database, server);
                scheduler.refuses_pins(limits, self.share.size())
            };
            // Under the lock, an older decision of another thread cannot replace this one.
            self.share.set_refuses_pins(!servers.is_empty() && servers.iter().all(refuses));
        });
    }
}
