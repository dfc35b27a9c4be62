//! Counts the server connections to which clients are pinned by session state, such as LISTEN or an advisory
//! lock.
//!
//! They do not count toward the pool's size, because a few idle listeners would then block all other clients.
//! Instead, the scheduler refuses new pins when they have taken most of a limit.

use std::rc::Rc;

use route::PoolingMode;
use route::scheduler::{BRIEF_PIN, PinId, PinVerdict};

use super::Pool;
use super::context::PoolContext;

impl PoolContext {
    /// Counts the lasting pins of this thread's pools. Brief ones would make a pool open and close connections.
    pub(super) fn count_pinned(&self) {
        let mut servers = self.servers();
        servers.retain(|server| {
            server.pinned_since.get().is_some_and(|since| self.now.get() >= since + BRIEF_PIN)
        });
        servers.retain(|server| {
            let mode = self.config.mode(&server.pool.key.database, &server.pool.key.user);
            PoolingMode::from(mode) != PoolingMode::Session
        });
        for pool in self.pools() {
            let own: Vec<_> = servers.iter().filter(|server| Rc::ptr_eq(&server.pool, &pool)).collect();
            pool.share.set_pinned(self.index, own.len());
            if own.first().is_some_and(|server| pool.refuses_pins(self, &server.address)) {
                // Only the catalog query of a login check detects that other clients have left the server.
                tokio::task::spawn_local(async move { pool.check_login().await });
            }
        }
    }
}

impl Pool {
    fn refuses_pins(&self, ctx: &PoolContext, server: &str) -> bool {
        let shared = &ctx.global.scheduler;
        shared.change(|scheduler| {
            let limits = scheduler.limits(&self.key.user, &self.key.database, server);
            let now = shared.time(ctx.now.get());
            scheduler.decide_on_pin(limits, PinId::MAX, self.share.size(), now) == PinVerdict::Refused
        })
    }
}
