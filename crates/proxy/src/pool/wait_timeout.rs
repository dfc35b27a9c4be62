//! Those who wait for a server: what they are told meanwhile, so that a psql that stands still says why, and when
//! they have waited in vain.
//!
//! Each time that one waits it is told once. A NOTICE may come at any time, and
//! changes nothing for a driver.

use std::time::Duration;

use wire::back::Diagnostic;

use super::Pool;
use super::context::PoolContext;
use crate::base::control::Order;
use crate::server::Refusal;

impl Pool {
    /// Nobody here can be served.
    pub fn refuse_all(&self, refusal: &Refusal) {
        let all = std::mem::take(&mut *self.waiters.borrow_mut());
        all.iter().filter(|w| !w.gone.get()).for_each(|w| w.give(Err(refusal.clone())));
    }

    /// Whoever has waited longer than `limit` is refused.
    pub fn refuse_late(&self, limit: Duration, refusal: &Refusal) {
        let next = || self.waiters.borrow_mut().pop_front_if(|w| w.gone.get() || w.since.elapsed() > limit);
        std::iter::from_fn(next).filter(|w| !w.gone.get()).for_each(|w| w.give(Err(refusal.clone())));
    }

    /// Whoever has waited for longer than this is told so, once.
    pub fn tell_waiting(&self, longer_than: Duration) {
        let waiters = self.waiters.borrow();
        // Those who came first wait longest.
        let long = waiters.iter().take_while(|waiter| waiter.since.elapsed() > longer_than);
        for waiter in long.filter(|waiter| !waiter.gone.get() && !waiter.told.replace(true)) {
            waiter.control.give(Order::Wait);
        }
    }
}

/// The words, by what it waits for.
#[must_use]
pub fn words(ctx: &PoolContext, pool: &Pool) -> Diagnostic<'static> {
    let text = match ctx.routing.borrow().holds(pool.wants.get()) {
        true => "waiting for a server that takes this statement",
        false => "waiting for a connection to a server: all are in use",
    };
    Diagnostic::notice(text)
}

/// The words for a request that took too long, also while it waited for a server.
pub const QUERY_TIMEOUT: &str = "terminating connection due to query timeout (query_timeout)";
