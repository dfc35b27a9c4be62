//! Holds strict and fresh reads while the proxy has no valid lease.

use std::task::Context;

use route::session::ConnectionLoss;
use wire::back::Diagnostic;

use super::{Client, SessionEnd};
use crate::config::target::Target;

impl Client {
    /// Returns true if no read lease is needed or the proxy has one. Otherwise makes the client wait for a
    /// lease and returns false.
    pub(super) fn check_lease(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        if self.must_wait() {
            return self.wait_for_lease(cx).map(|()| false);
        }
        self.lease_wait_since = None;
        Ok(true)
    }

    /// Whether a strict read must wait: the client uses the primary, or is about to, and the proxy has no
    /// read lease for that term.
    fn must_wait(&self) -> bool {
        if self.reader.is_some() && self.has_fresh_reads() && self.lacks_lease_for_fresh_read() {
            return true;
        }
        if !self.pool.strict.get() {
            return false;
        }
        let term = match &self.server {
            Some(server) if server.was_primary => server.backend.term,
            Some(_) => return false,
            None if self.pool.key.target != Target::Primary => return false,
            None => {
                let routing = self.ctx.pooler.routing.borrow();
                // Without a primary, the client waits in the pool's queue instead.
                if routing.holds(self.pool.route_request.get()) {
                    return false;
                }
                routing.term
            }
        };
        !self.ctx.lease.covers(term)
    }

    /// A fresh read relies on the primary's position when its transaction begins, and later only if it runs there.
    fn lacks_lease_for_fresh_read(&self) -> bool {
        let routing = self.ctx.pooler.routing.borrow();
        let term = match &self.server {
            Some(server) if server.was_primary => server.backend.term,
            Some(_) if self.fresh || !self.session.is_between() => return false,
            Some(_) | None if routing.primary.is_none() => return false,
            Some(_) | None => routing.term,
        };
        !self.ctx.lease.covers_on_demand(term, self.ctx.pooler.now.get())
    }

    /// Keeps the request buffered until a lease arrives or `hold.timeout_s` expires.
    #[cold]
    fn wait_for_lease(&mut self, cx: &mut Context<'_>) -> Result<(), SessionEnd> {
        let (limit, most) = (self.ctx.config.hold.timeout, self.ctx.config.hold.clients_max);
        if self.lease_wait_since.is_none() && self.server.is_none() && self.ctx.lease.count() >= most {
            self.refuse("53300", "too many clients are waiting for a read lease (hold.clients_max)");
            return Ok(());
        }
        let since = self.ctx.lease.wait(self.info.id, &self.control, self.lease_wait_since);
        self.unread = true;
        self.lease_wait_since = Some(since);
        // Let forwarded requests complete first, unless they need the input that is being held.
        if since.elapsed() < limit || self.session.completes_without_input() {
            return Ok(());
        }
        self.lease_wait_since = None;
        if !self.session.is_between() {
            return self.lose(cx, ConnectionLoss::Silent, None);
        }
        // Release the server unless the client is pinned to it.
        self.fresh = false;
        self.release();
        let seconds = limit.as_secs_f64();
        let why = format!("could not obtain a read lease for the primary within {seconds} s");
        if self.server.is_some() {
            self.send_diagnostic(cx, &Diagnostic::fatal("57P03", &why));
            return Err(SessionEnd);
        }
        self.refuse("57P03", &why);
        Ok(())
    }
}
