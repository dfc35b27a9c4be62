//! Enforces a pool's idle timeout, connection lifetime and minimum size.

use std::rc::Rc;

use super::Pool;
use super::pooled::PooledServer;

impl Pool {
    /// Closes the idle connections that have expired, are broken or lead to an ineligible server.
    pub fn close_expired(&self) {
        let Some(ctx) = self.context() else { return };
        let idle = self.idle.take();
        let routing = ctx.routing.borrow();
        self.close_reserved(|server| !self.may_keep(&routing, server));
        let (limit, retention) = (ctx.config.pool.idle_timeout, self.retention.get());
        let kept = idle.into_iter().filter_map(|mut server| {
            if !self.may_keep(&routing, &server) || !server.is_usable() {
                return None;
            }
            if retention.is_old(server.opened, ctx.now.get()) {
                self.replace_if_last(&ctx, &server);
                return None;
            }
            let needed = self.is_last_for_clients(&ctx, &server) || self.share.taken() <= retention.min_size;
            (needed || limit.is_none_or(|limit| server.used.elapsed() < limit)).then_some(server)
        });
        self.idle.put_back(kept.collect());
        self.watch_locks(&ctx);
    }

    /// Closes the idle connections for which `is_unwanted` is true.
    pub fn close_unwanted(&self) {
        self.close_reserved(|server| self.is_unwanted(server));
        let mut idle = self.idle.take();
        idle.extract_if(.., |server| self.is_unwanted(server)).for_each(PooledServer::discard);
        self.idle.put_back(idle);
    }

    /// A poll does not count as use: the connection keeps its position and its idle timeout.
    pub(super) fn return_after_poll(self: &Rc<Self>, server: Box<PooledServer>) {
        if self.has_waiters() || self.share.waits_since().is_some() || self.share.access.is_requested() {
            self.give_back(server);
        } else if !self.paused.get() && !self.is_unwanted(&server) {
            self.idle.put_back(vec![server]);
        }
    }

    /// Whether a connection is to be closed as soon as it is free.
    #[inline]
    pub(crate) fn is_unwanted(&self, server: &PooledServer) -> bool {
        server.info.close_needed.get()
            || self.is_retired(server)
            || server.is_relayed() && !self.share.credential.lock().is_relayed()
    }

    /// Whether a connection was opened before the last change to its database or role.
    #[inline]
    pub(crate) fn is_retired(&self, server: &PooledServer) -> bool {
        server.slot.shared.as_ref().is_some_and(|slot| slot.generation != self.share.access.generation())
    }

    /// Opens a connection if the pool is below `pool.min_size`. Only one is opened on each tick, to spare the
    /// server.
    pub fn maintain_min_size(self: &Rc<Self>) {
        let too_few = self.share.taken() < self.retention.get().min_size;
        if too_few
            && self.share.clients() > 0
            && self.opening.get() == 0
            && let Some(ctx) = self.context()
        {
            self.open_one(&ctx);
        }
    }
}
