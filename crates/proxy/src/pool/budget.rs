//! Applies [`route::budget`]: observes the servers, and closes the idle connections that are in the way.

use std::rc::Rc;
use std::time::Duration;

use route::budget::{POOL_FLOOR, ServerBudget, ServerUsage};

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;
use crate::base::stats::TICK;
use crate::server::credential::now;

/// Returns the number of sessions, `max_connections` and the reserved connections, in one column.
pub(super) const USAGE: &str = "SELECT pg_catalog.concat_ws(' ', pg_catalog.count(usesysid), \
    pg_catalog.current_setting('max_connections'), pg_catalog.current_setting('superuser_reserved_connections'), \
    pg_catalog.current_setting('reserved_connections', true)) \
    FROM pg_catalog.pg_stat_get_activity(NULL) WHERE datid IS NOT NULL";
/// A connection that has been idle this long is closed for clients that may come. For one that waits, a tick suffices.
const UNUSED_AFTER: Duration = Duration::from_secs(1);

impl PoolContext {
    pub(super) fn budget<T>(&self, address: &str, action: impl FnOnce(&mut ServerBudget) -> T) -> T {
        action(self.global.budgets.lock().entry(address.to_string()).or_default())
    }

    /// Records a result of `USAGE`. Outside a cluster, only the configured limits apply, as in PgBouncer.
    pub(super) fn observe_usage(&self, address: &str, text: &str) -> Option<ServerUsage> {
        self.config.cluster.as_ref()?;
        let mut numbers = text.split(' ').flat_map(str::parse::<usize>);
        let usage =
            ServerUsage { used: numbers.next()?, limit: numbers.next()?.saturating_sub(numbers.sum()) };
        self.budget(address, |budget| budget.observe(usage, now()));
        Some(usage)
    }

    /// Closes one idle connection of the pools that `counts` selects, and returns whether there was one.
    pub(super) fn close_one_idle(&self, address: &str, counts: impl Fn(&Pool) -> bool) -> bool {
        self.take_unused(address, TICK, counts).map(PooledServer::discard).is_some()
    }

    /// Frees unused connections of servers that are nearly full, and keeps watching the others.
    pub(super) fn leave_room(self: &Rc<Self>) {
        if self.routing.borrow().is_unknown {
            return;
        }
        let mut addresses: Vec<Rc<str>> =
            self.servers().iter().map(|server| server.address.clone()).collect();
        addresses.sort_unstable();
        for connections in addresses.chunk_by(PartialEq::eq) {
            let address = &connections[0];
            let is_surplus =
                |pool: &Pool| pool.share.clients() == 0 || pool.share.taken() > pool.retention.get().min_size;
            while self.budget(address, |budget| budget.is_tight()) {
                let is_over = !self.budget(address, |budget| budget.has_room(0));
                let is_last = |pool: &Pool| pool.share.clients() > 0 && pool.share.taken() == 1;
                let may_close = |pool: &Pool| is_surplus(pool) && (is_over || !is_last(pool));
                let Some(server) = self.take_unused(address, UNUSED_AFTER, may_close) else { break };
                server.discard();
            }
            if connections.len() > 1
                && let Some(server) = self.take_unused(address, UNUSED_AFTER, is_surplus)
            {
                if self.budget(address, |budget| budget.claim_observation(now())) {
                    tokio::task::spawn_local(observe(self.clone(), server));
                } else {
                    server.slot.pool.clone().idle.put_back(vec![server]);
                }
            }
        }
    }

    /// Prefers pools without clients, and then those with the most idle connections.
    fn take_unused(
        &self,
        address: &str,
        idle_for: Duration,
        counts: impl Fn(&Pool) -> bool,
    ) -> Option<Box<PooledServer>> {
        let mut pools = self.pools();
        pools.retain(|pool| pool.idle.count() > 0 && counts(pool));
        pools.sort_by_cached_key(|pool| (pool.share.clients() == 0, pool.idle.count()));
        let is_unused =
            |server: &PooledServer| *server.address == *address && server.used + idle_for <= self.now.get();
        pools.iter().rev().find_map(|pool| pool.idle.oldest_where(is_unused))
    }
}

impl Pool {
    /// Whether the server's budget allows another connection, if necessary in exchange for an idle one of another pool.
    pub(super) fn fits_budget(&self, ctx: &PoolContext, address: &str) -> bool {
        let has_room = ctx.budget(address, |budget| budget.has_room(1));
        if !self.has_waiters() {
            return has_room;
        }
        if !has_room && self.asked_for_room.get() != Some(ctx.now.get()) {
            if ctx.close_one_idle(address, |other| other.key != self.key) {
                return true;
            }
            self.asked_for_room.set(Some(ctx.now.get()));
            self.make_room_at(ctx, address, "");
        }
        ctx.budget(address, |budget| budget.may_open(self.unpinned(), now()))
    }

    /// Whether a new connection may stay although it has entered the server's reserve.
    pub(super) fn may_use_reserve(&self, ctx: &PoolContext, address: &str) -> bool {
        ctx.close_one_idle(address, |other| other.key != self.key)
            || self.unpinned() < self.opening.get() + POOL_FLOOR
    }

    /// The connections that the pool's clients can share, on all threads.
    pub(super) fn unpinned(&self) -> usize {
        self.share.taken().saturating_sub(self.share.pinned())
    }
}

async fn observe(ctx: Rc<PoolContext>, mut server: Box<PooledServer>) {
    let pool = server.slot.pool.clone();
    let Ok(rows) = pool.query_idle(&ctx, &mut server, USAGE).await else { return };
    if let Some(text) = rows.into_iter().flatten().flatten().flatten().next() {
        ctx.observe_usage(&server.address, &text);
    }
    pool.return_after_poll(server);
}
