//! Timeouts and notices for clients that wait for a server.
//!
//! Each wait causes at most one NOTICE, which tells a psql user why the query hangs and does not affect
//! drivers.

use std::time::Duration;

use route::scheduler::Scope;
use wire::back::Diagnostic;

use super::context::PoolContext;
use super::shared_scheduler::Ticket;
use super::{Pool, PoolKey};
use crate::base::control::ClientSignal;
use crate::server::ConnectError;

impl Pool {
    /// Fails all waiters with `error`.
    pub fn refuse_all(&self, error: &ConnectError) {
        let all = std::mem::take(&mut *self.waiters.borrow_mut());
        all.iter().filter(|w| !w.is_abandoned.get()).for_each(|w| w.give(Err(error.clone())));
    }

    /// Fails the waiters that have exceeded the query timeout or `hold.timeout_s`.
    pub(super) fn expire_waiters(&self, ctx: &PoolContext) {
        let limit = ctx.config.hold.timeout;
        if let Some(query) = self.timeouts.get().query.filter(|query| *query < limit) {
            self.refuse_late(query, &ConnectError::fatal("57014", QUERY_TIMEOUT));
        }
        if self.waiters.borrow().front().is_some_and(|first| first.since.elapsed() > limit) {
            self.refuse_late(limit, &ConnectError::transient("57P03", self.timeout_message(ctx, None)));
        }
    }

    /// The error for a client that has waited for `hold.timeout_s`, with the setting that was in its way. A client
    /// outside the queue has its own `ticket`.
    pub(crate) fn timeout_message(&self, ctx: &PoolContext, ticket: Option<&Ticket>) -> String {
        let PoolKey { database, user, .. } = &self.key;
        if self.paused.get() {
            return format!("database \"{database}\" was paused by an administrator");
        }
        let seconds = ctx.config.hold.timeout.as_secs_f64();
        let pool = format!("the pool of database \"{database}\" and user \"{user}\"");
        if ctx.routing.borrow().candidates(self.route_request.get()).is_empty() {
            return format!(
                "no suitable server could be reached within {seconds} s (hold.timeout_s) for {pool}"
            );
        }
        let cause = match ticket.unwrap_or(&self.ticket).waits_at.get() {
            _ if ctx.routing.borrow().holds(self.route_request.get()) => "waits for a switchover".to_string(),
            Some(Scope::User) => limit_reached(ctx.config.connections_of_user(user), "user"),
            Some(Scope::Database) => limit_reached(ctx.config.connections_of_database(database), "database"),
            Some(Scope::Server) => "has reached the server's max_connections".to_string(),
            None if self.share.taken() >= self.share.capacity() && self.opening.get() == 0 => {
                format!(
                    "has reached its size of {} (pool.size, or pool_size of the database or user)",
                    self.share.size()
                )
            }
            None => "could not log in to the server, perhaps at a CONNECTION LIMIT; see the proxy's log"
                .to_string(),
        };
        format!("no server connection became available within {seconds} s (hold.timeout_s): {pool} {cause}")
    }

    fn refuse_late(&self, limit: Duration, error: &ConnectError) {
        let next =
            || self.waiters.borrow_mut().pop_front_if(|w| w.is_abandoned.get() || w.since.elapsed() > limit);
        std::iter::from_fn(next).filter(|w| !w.is_abandoned.get()).for_each(|w| w.give(Err(error.clone())));
    }

    /// Sends one notice to each client that has waited longer than the given duration.
    pub fn send_wait_notices(&self, longer_than: Duration) {
        let waiters = self.waiters.borrow();
        // The queue is in order of arrival.
        let long = waiters.iter().take_while(|waiter| waiter.since.elapsed() > longer_than);
        for waiter in long.filter(|waiter| !waiter.is_abandoned.get() && !waiter.is_notified.replace(true)) {
            waiter.control.give(ClientSignal::WaitNotice);
        }
    }
}

fn limit_reached(configured: usize, owner: &str) -> String {
    if configured == 0 {
        return format!("has reached the {owner}'s CONNECTION LIMIT");
    }
    format!(
        "has reached the limit of {configured} (max_connections for this {owner}, or limits.{owner}_connections)"
    )
}

/// The notice that explains what a client is waiting for.
#[must_use]
pub fn wait_notice(ctx: &PoolContext, pool: &Pool) -> Diagnostic<'static> {
    let text = match ctx.routing.borrow().holds(pool.route_request.get()) {
        _ if pool.paused.get() => "waiting for an administrator to resume this database",
        true => "waiting for a suitable server to become available",
        false => "waiting for a server connection: all are in use",
    };
    Diagnostic::notice(text)
}

/// The message for a query timeout, which includes the wait for a server.
pub const QUERY_TIMEOUT: &str = "terminating connection due to query timeout (query_timeout)";
