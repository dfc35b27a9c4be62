//! Tells the scheduler how full the servers are, and frees unused connections for their other clients.

use std::rc::Rc;
use std::time::{Duration, Instant};

use route::scheduler::{Scope, Usage};

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;
use crate::base::stats::TICK;

/// Returns the number of sessions, `max_connections` and the reserved connections, in one column.
pub(super) const USAGE: &str = "SELECT pg_catalog.concat_ws(' ', pg_catalog.count(usesysid), \
    pg_catalog.current_setting('max_connections'), pg_catalog.current_setting('superuser_reserved_connections'), \
    pg_catalog.current_setting('reserved_connections', true)) \
    FROM pg_catalog.pg_stat_get_activity(NULL) WHERE datid IS NOT NULL";
/// A connection that has been idle this long is closed for clients that may come. For one that waits, a tick suffices.
const UNUSED_AFTER: Duration = Duration::from_secs(1);

impl PoolContext {
    /// Closes one idle connection of the pools that `counts` selects, and returns whether there was one.
    pub(super) fn close_one_idle(&self, address: &str, counts: impl Fn(&Pool) -> bool) -> bool {
        self.take_unused(address, TICK, counts).map(PooledServer::discard).is_some()
    }

    /// Frees unused connections of servers that are nearly full, and keeps watching the others.
    pub(super) fn leave_room(self: &Rc<Self>) {
        if self.routing.borrow().is_unknown {
            return;
        }
        let shared = &self.global.scheduler;
        let mut addresses: Vec<Rc<str>> =
            self.servers().iter().map(|server| server.address.clone()).collect();
        addresses.sort_unstable();
        for connections in addresses.chunk_by(PartialEq::eq) {
            let address = &connections[0];
            let is_surplus =
                |pool: &Pool| pool.share.clients() == 0 || pool.share.taken() > pool.retention.get().min_size;
            while shared.read(|scheduler| scheduler.is_nearly_full(address)) {
                let is_last = |pool: &Pool| pool.share.clients() > 0 && pool.share.taken() == 1;
                let may_close = |pool: &Pool| is_surplus(pool) && !is_last(pool);
                let Some(server) = self.take_unused(address, UNUSED_AFTER, may_close) else { break };
                server.discard();
            }
            if connections.len() > 1
                && self.config.cluster.is_some()
                && let Some(server) = self.take_unused(address, UNUSED_AFTER, is_surplus)
            {
                if shared
                    .change(|scheduler| scheduler.claim_observation(address, shared.time(Instant::now())))
                {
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
    /// Records a result of `USAGE`, and returns whether the proxy has taken connections that are left to others.
    pub(super) fn observe_server(&self, ctx: &PoolContext, address: &str, text: &str) -> bool {
        let mut numbers = text.split(' ').flat_map(str::parse::<usize>);
        let (Some(used), Some(max)) = (numbers.next(), numbers.next()) else { return false };
        let usage = Usage { used, limit: max.saturating_sub(numbers.sum()) };
        self.observe(ctx, address, Scope::Server, Some(usage));
        let exceeds_share = ctx.global.scheduler.change(|scheduler| {
            let limits = scheduler.limits(&self.key.user, &self.key.database, address);
            scheduler.exceeds_share(limits)
        });
        exceeds_share && usage.is_in_headroom()
    }

    pub(super) fn observe(&self, ctx: &PoolContext, address: &str, scope: Scope, usage: Option<Usage>) {
        let shared = &ctx.global.scheduler;
        shared.change(|scheduler| {
            let limits = scheduler.limits(&self.key.user, &self.key.database, address);
            scheduler.observe(limits, scope, usage, shared.time(Instant::now()));
        });
    }
}

async fn observe(ctx: Rc<PoolContext>, mut server: Box<PooledServer>) {
    let pool = server.slot.pool.clone();
    let Ok(rows) = pool.query_idle(&ctx, &mut server, USAGE).await else { return };
    if let Some(text) = rows.into_iter().flatten().flatten().flatten().next() {
        pool.observe_server(&ctx, &server.address, &text);
    }
    pool.return_after_poll(server);
}
