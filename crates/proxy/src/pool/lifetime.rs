//! Connections that are kept though nobody needs them now, and those that have become too old.

use std::rc::Rc;

use super::Pool;
use super::pooled::PooledServer;

impl Pool {
    /// Closes idle connections that nobody may use any more, or that nobody has used for long.
    pub fn close_expired(&self) {
        let Some(ctx) = self.context() else { return };
        let idle = self.idle.take();
        let routing = ctx.routing.borrow();
        let (limit, age) = (ctx.config.pool.idle_timeout, self.age.get());
        let kept = idle.into_iter().filter_map(|mut server| {
            let needed = self.share.taken() <= age.least;
            let fresh = needed || limit.is_none_or(|limit| server.used.elapsed() < limit);
            let good = fresh && !age.is_old(server.opened, ctx.now.get());
            (routing.admits(self.wants.get(), &server.address) && good && server.is_alive()).then_some(server)
        });
        self.idle.put_back(kept.collect());
        self.watch_locks(&ctx);
    }

    /// Closes those that are idle and wanted no more.
    pub fn close_unwanted(&self) {
        let idle = self.idle.take();
        self.idle.put_back(idle.into_iter().filter(|server| !self.is_unwanted(server)).collect());
    }

    /// Whether a connection is to be closed as soon as it is free.
    #[inline]
    pub(crate) fn is_unwanted(&self, server: &PooledServer) -> bool {
        server.info.close_needed.get()
            || self.is_retired(server)
            || server.is_relayed && !self.share.credential.lock().is_outdated
    }

    /// Whether a connection was opened before the last change to its database or role.
    #[inline]
    pub(crate) fn is_retired(&self, server: &PooledServer) -> bool {
        server.slot.shared.as_ref().is_some_and(|slot| slot.generation != self.share.access.generation())
    }

    /// Opens one connection if there are fewer than are to be kept: on each tick one, so that no server is stormed.
    pub fn maintain_min_size(self: &Rc<Self>) {
        let too_few = self.share.taken() < self.age.get().least;
        if too_few
            && self.share.clients() > 0
            && self.opening.get() == 0
            && let Some(ctx) = self.context()
        {
            self.open_one(&ctx);
        }
    }
}
