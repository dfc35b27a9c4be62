//! Handles the signals that other tasks send to a client.

use std::task::Context;

use route::session::ConnectionLoss;
use wire::back::{Diagnostic, TransactionStatus};

use super::pins::PinWait;
use super::{ADMIN_SHUTDOWN_MESSAGE, Client, SessionEnd, cancel, timeouts};
use crate::base::control::ClientSignal;
use crate::pool::pooled::PooledServer;
use crate::pool::wait_timeout;

impl Client {
    #[cold]
    pub(super) fn handle_signals(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let _ = self.control.take(ClientSignal::Wake);
        self.unread = true;
        self.has_tried_move &= self.ctx.pooler.routing.borrow().holding;
        if self.control.take(ClientSignal::End) {
            self.send_diagnostic(cx, &Diagnostic::fatal("57P01", ADMIN_SHUTDOWN_MESSAGE));
            return Err(SessionEnd);
        }
        if self.control.take(ClientSignal::HistoryChanged) {
            self.send_diagnostic(cx, &history_changed());
            return Err(SessionEnd);
        }
        if self.control.take(ClientSignal::CheckClient) && self.socket.stream().is_client_dead() {
            tracing::info!(client = self.info.id, "disconnecting a client whose host has stopped responding");
            return Err(SessionEnd);
        }
        self.leaving |= self.control.take(ClientSignal::Drain);
        if self.control.take(ClientSignal::ServerDemoted)
            && self.server.as_ref().is_some_and(|server| self.must_abandon(server))
        {
            // Process the replies that have already arrived before giving the server up.
            let heard = self.poll_server(cx)?;
            if self.server.is_some() && !heard {
                self.lose(cx, ConnectionLoss::Silent, None)?;
            } else {
                self.control.give(ClientSignal::ServerDemoted);
            }
        }
        if self.control.take(ClientSignal::CheckLiveness)
            && self
                .server
                .as_ref()
                .is_some_and(|s| s.socket.stream().is_dead(s.was_primary && self.ctx.cut_off.get().is_some()))
        {
            // First process the replies that arrived before the host became unreachable.
            while self.poll_server(cx)? {}
            if let Some(server) = &mut self.server {
                server.note_failure(std::io::ErrorKind::TimedOut);
                server.note_loss();
            }
            self.lose(cx, ConnectionLoss::Silent, None)?;
        }
        if self.control.take(ClientSignal::Cancel) {
            self.cancel(cx);
        }
        if self.control.take(ClientSignal::Timeout) {
            self.end_if_timed_out(cx)?;
        }
        if self.control.take(ClientSignal::WaitNotice) && self.waiting.is_some() {
            self.send_diagnostic(cx, &wait_timeout::wait_notice(&self.ctx.pooler, &self.pool));
        }
        if self.control.take(ClientSignal::Heartbeat) {
            self.heartbeat(cx)?;
        }
        Ok(true)
    }

    /// Whether the server is lost, or keeps a read waiting that another server could answer.
    fn must_abandon(&self, server: &PooledServer) -> bool {
        let routing = self.ctx.pooler.routing.borrow();
        !routing.keeps(server.slot.pool.route_request.get(), &server.address, server.was_primary)
            || routing.stuck.contains(&(server.address.clone(), server.key.0))
                && self.session.can_repeat_read()
    }

    /// Processes the server's latest replies, then disconnects the client if it is still over a timeout.
    fn end_if_timed_out(&mut self, cx: &mut Context<'_>) -> Result<(), SessionEnd> {
        let _ = self.poll_server(cx)?;
        self.account();
        let late = timeouts::overdue(&self.pool.timeouts.get(), self.ctx.pooler.now.get(), &self.info);
        let Some(late) = late else { return Ok(()) };
        self.send_diagnostic(cx, &late.timeout_diagnostic(self.info.id, &self.pool.key));
        Err(SessionEnd)
    }

    fn cancel(&mut self, cx: &mut Context<'_>) {
        if self.pin_wait == PinWait::Waiting {
            self.pin_wait = PinWait::Canceled;
        }
        if let Some(waiter) = self.waiting.take() {
            waiter.is_abandoned.set(true);
            self.lost = None;
            self.session.refuse(Diagnostic::error("57014", "canceling statement due to user request"));
            self.unread = true;
        } else if self.lease_wait_since.is_some() && !self.session.is_busy() {
            // A client that has state on its server cannot release it, and keeps waiting until
            // `hold.timeout_s`.
            self.fresh = false;
            self.release();
            if self.server.is_none() {
                self.lease_wait_since = None;
                self.refuse("57014", "canceling statement due to user request");
            }
        } else if let Some(server) = self.server.as_ref().filter(|_| self.session.may_cancel()) {
            cancel::forward(server, &self.control);
            self.session.cancelled();
        } else if self.moving.is_some()
            || self.session.is_inspecting() && self.session.transaction() == TransactionStatus::Idle
        {
            // The socket is not read while the session is inspected, so it may hold a request.
            let _ = self.socket.poll_fill(cx);
            if !self.socket.input.filled().is_empty() {
                self.refuse("57014", "canceling statement due to user request");
            }
        }
    }
}

/// Drivers and pools reconnect after the SQLSTATE of a server shutdown.
pub(super) fn history_changed() -> Diagnostic<'static> {
    Diagnostic::fatal(
        "57P01",
        "terminating connection because committed transactions may have been discarded",
    )
    .detail("TAN0854: the database was restored to an earlier state, or a failover may have lost commits.")
    .hint("Reconnect, and read any cached rows and generated keys again.")
}
