//! Those who wait for a server: what they are told meanwhile, so that a psql that stands still says why, and when
//! they have waited in vain.
//!
//! Each time that one waits it is told once. A NOTICE may come at any time, and
//! changes nothing for a driver.

use std::time::Duration;

use wire::back::Diagnostic;

use super::Pool;
use super::context::PoolContext;
use crate::base::control::ClientSignal;
use crate::server::ConnectError;

impl Pool {
    /// Nobody here can be served.
    pub fn refuse_all(&self, error: &ConnectError) {
        let all = std::mem::take(&mut *self.waiters.borrow_mut());
        all.iter().filter(|w| !w.gone.get()).for_each(|w| w.give(Err(error.clone())));
    }

    /// Whoever has waited for too long is told why.
    pub(super) fn expire_waiters(&self, ctx: &PoolContext) {
        let limit = ctx.config.hold.timeout;
        if let Some(query) = self.timeouts.get().query.filter(|query| *query < limit) {
            self.refuse_late(query, &ConnectError::fatal("57014", QUERY_TIMEOUT));
        }
        let why = if self.paused.get() {
            format!("database \"{}\" was paused by an administrator", self.key.database)
        } else {
            ctx.why_waiting(self.wants.get())
        };
        self.refuse_late(limit, &ConnectError::for_now("57P03", why));
    }

    /// Whoever has waited longer than `limit` is refused.
    fn refuse_late(&self, limit: Duration, error: &ConnectError) {
        let next = || self.waiters.borrow_mut().pop_front_if(|w| w.gone.get() || w.since.elapsed() > limit);
        std::iter::from_fn(next).filter(|w| !w.gone.get()).for_each(|w| w.give(Err(error.clone())));
    }

    /// Whoever has waited for longer than this is told so, once.
    pub fn send_wait_notices(&self, longer_than: Duration) {
        let waiters = self.waiters.borrow();
        // Those who came first wait longest.
        let long = waiters.iter().take_while(|waiter| waiter.since.elapsed() > longer_than);
        for waiter in long.filter(|waiter| !waiter.gone.get() && !waiter.told.replace(true)) {
            waiter.control.give(ClientSignal::WaitNotice);
        }
    }
}

/// The words, by what it waits for.
#[must_use]
pub fn wait_notice(ctx: &PoolContext, pool: &Pool) -> Diagnostic<'static> {
    let text = match ctx.routing.borrow().holds(pool.wants.get()) {
        true => "waiting for a suitable server to become available",
        false => "waiting for a server connection: all are in use",
    };
    Diagnostic::notice(text)
}

/// The words for a request that took too long, also while it waited for a server.
pub const QUERY_TIMEOUT: &str = "terminating connection due to query timeout (query_timeout)";
