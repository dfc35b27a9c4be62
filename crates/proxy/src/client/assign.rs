//! Assigns server connections to a client, and checks that they are suitable.

use std::task::Context;

use wire::back::Diagnostic;

use super::{Client, SessionEnd};
use crate::base::stats::PoolStat;
use crate::pool::pooled::PooledServer;
use crate::server::ConnectError;

impl Client {
    /// Handles the result of waiting for a server. Returns `true` if the wait has ended.
    pub(super) fn poll_assignment(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        if self.waiting.is_some() {
            self.watch_for_departure(cx)?;
            if self.reader.as_ref().is_some_and(|reader| reader.is_searching(self.waiting.as_ref())) {
                return self.poll_search(cx);
            }
        }
        let Some(result) = self.waiting.as_ref().and_then(|w| w.result.borrow_mut().take()) else {
            return Ok(false);
        };
        let waited = self.waiting.take().map(|w| w.since.elapsed()).unwrap_or_default();
        self.pool.totals.add_time(PoolStat::WaitUs, waited);
        self.unread = true;
        match result {
            Ok(server) => self.link(cx, server)?,
            Err(error) => self.report_connect_error(cx, &error)?,
        }
        Ok(true)
    }

    pub(super) fn report_connect_error(
        &mut self,
        cx: &mut Context<'_>,
        error: &ConnectError,
    ) -> Result<(), SessionEnd> {
        if error.is_fatal {
            self.send_diagnostic(cx, &Diagnostic::fatal(&error.code, &error.message));
            return Err(SessionEnd);
        }
        self.lost = None;
        self.session.refuse(Diagnostic::error(&error.code, &error.message));
        Ok(())
    }

    /// Attaches the server connection if it is suitable. A connection that predates the loss of its server is
    /// closed instead, one that a reader may not use is released, and the client then requests another.
    pub(super) fn link(&mut self, cx: &mut Context<'_>, server: Box<PooledServer>) -> Result<(), SessionEnd> {
        // Close connections that were opened before this server was lost. They could be about to fail too,
        // and a statement is retried only once. Only a newer login shows that the server still works.
        let lost = self.lost.as_deref();
        if lost.is_some_and(|(address, at)| server.address == *address && server.opened <= *at) {
            return Ok(());
        }
        if self.reader.is_some() && !self.admit_read(&server) {
            server.slot.pool.clone().give_back(server);
            return Ok(());
        }
        self.lost = None;
        let terminated = server.slot.pool.share.terminations.last();
        if self.admission.login.borrow().needs_recheck(terminated, server.role.as_deref()) {
            server.slot.pool.clone().give_back(server);
            self.waiting = Some(self.recheck());
            self.socket.input.park();
            return Ok(());
        }
        self.attach(cx, server)
    }

    /// Whether the server was the primary of an earlier term, and so must receive no more requests.
    pub(super) fn is_on_former_primary(&self) -> bool {
        let term = || self.ctx.pooler.routing.borrow().term;
        self.server.as_ref().is_some_and(|s| s.was_primary && s.backend.term != term())
    }
}
