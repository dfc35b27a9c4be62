//! Spreads the readers over the standbys, by moving one at a time away from the standby with the most load.

use std::rc::Rc;

use super::Pool;
use super::context::PoolContext;
use super::load::imbalance;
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

    pub(super) fn may_open(&self, ctx: &PoolContext) -> bool {
        !self.paused.get() && ctx.may_log_in()
    }

    /// Decides whether a reader should move before the next tick.
    pub(super) fn check_balance(&self, ctx: &PoolContext) {
        if self.key.target == Target::Primary {
            return;
        }
        let routing = ctx.routing.borrow();
        let loads = ctx.global.loads.lock();
        let found = imbalance(routing.candidates(self.route_request.get()), |address| loads.of(address));
        self.imbalance.replace(found.map(|(from, to)| (from.clone(), to.clone())));
    }

    /// The server to which a reader of the standby `from` should move now, if any.
    #[inline]
    pub fn claim_move(&self, ctx: &PoolContext, from: &Rc<str>) -> Option<Rc<str>> {
        let (_, to) = self.imbalance.borrow_mut().take_if(|(busiest, _)| busiest == from)?;
        if !ctx.global.loads.lock().may_move(ctx.now.get()) {
            return None;
        }
        ctx.loads.record_move(from, &to);
        Some(to)
    }
}
