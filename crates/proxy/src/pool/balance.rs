//! Rebalances a read pool's connections across servers, one per tick, so that a standby that was unreachable
//! gets its share again.

use std::rc::Rc;
use std::time::Instant;

use super::Pool;
use super::context::PoolContext;
use super::load::imbalance;
use super::pooled::{PoolSlot, PooledServer};
use crate::base::stats::micros;
use crate::config::target::Target;
use crate::server::ConnectError;

impl Pool {
    /// Completes when the server at `address` is no longer eligible for this pool.
    pub(crate) async fn until_ineligible(&self, ctx: &PoolContext, address: &Rc<str>) -> ConnectError {
        loop {
            ctx.global.capacity_changed.notified().await;
            if !ctx.routing.borrow().admits(self.route_request.get(), address) {
                let message = format!("the server at {address} is no longer eligible for this pool");
                return ConnectError::transient("08006", message);
            }
        }
    }

    /// Whether to close this connection because its server has more than its share.
    pub(crate) fn is_shed(&self, server: &PooledServer) -> bool {
        let sheds = self.shed.borrow().as_ref() == Some(&server.address) && !self.has_waiters();
        sheds && self.shed.replace(None).is_some()
    }

    pub(super) fn may_open(&self, ctx: &PoolContext) -> bool {
        !self.paused.get() && ctx.may_log_in()
    }

    /// Moves one connection to a standby that has less than its share. Only an unused connection is closed,
    /// so no client waits.
    pub fn rebalance(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        if self.key.target == Target::Primary {
            return;
        }
        let moves = {
            let routing = ctx.routing.borrow();
            let now = Instant::now();
            let open = |a: &Rc<str>| self.share.distribution.count(a);
            let candidates = routing.candidates(self.route_request.get()).iter();
            let up: Vec<_> = candidates.filter(|a| self.backoff.may_try(a, now, 0)).cloned().collect();
            imbalance(&up, open).map(|(from, to)| (from.clone(), to.clone()))
        };
        let Some((from, to)) = moves else {
            self.shed.replace(None);
            return;
        };
        if !self.share.distribution.may_move(micros(ctx.global.started.elapsed())) {
            return;
        }
        let slot = if self.may_open(ctx) { self.take_permit(ctx, &to) } else { None };
        if let Some(slot) = slot {
            self.open(ctx, &to, PoolSlot::of(self, &to, slot));
        }
        // Dropping an idle connection closes it.
        if !self.has_waiters() && self.idle.one_at(&from).is_none() {
            // All connections to that server are in use, so close the next one that is released.
            self.shed.replace(Some(from));
        }
    }
}
