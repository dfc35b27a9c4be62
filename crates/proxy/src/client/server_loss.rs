//! Handles the loss of a client's server connection.

use std::task::Context;
use std::time::Instant;

use route::routes::TransactionOrigin;
use route::session::{ConnectionLoss, LossAction};
use route::{SendPlans, Session};

use super::{Client, SessionEnd, resolve_commit};

impl Client {
    /// Passes the outcome of an in-doubt commit to the session, and returns whether it was available.
    pub(super) fn poll_commit_outcome(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let Some(outcome) = self.commit_lookup.as_ref().and_then(|s| s.borrow_mut().take()) else {
            return Ok(false);
        };
        self.commit_lookup = None;
        self.after_loss(cx, TransactionOrigin::default(), |session, out| {
            session.commit_resolved(outcome, out)
        })?;
        Ok(true)
    }

    /// Drops the server connection, and lets the session retry or fail its requests.
    #[cold]
    pub(super) fn lose(
        &mut self,
        cx: &mut Context<'_>,
        loss: ConnectionLoss,
        fatal_body: Option<&[u8]>,
    ) -> Result<(), SessionEnd> {
        let termination = self.termination.take();
        let (loss, fatal_body) = termination
            .as_ref()
            .map_or((loss, fatal_body), |t| (ConnectionLoss::Ended, Some(&t.fatal_body[..])));
        let Some(server) = self.server.take() else { return Ok(()) };
        // Any wait for a read lease ends with the server connection.
        self.lease_wait_since = None;
        let origin = server.backend.transaction_origin();
        self.lost = Some(Box::new((server.address.clone(), Instant::now())));
        drop(server);
        self.after_loss(cx, origin, |session, out| session.lost(loss, fatal_body, out))
    }

    /// Calls `decide` on the session, sends its output to the client, and carries out the returned
    /// `LossAction`.
    fn after_loss(
        &mut self,
        cx: &mut Context<'_>,
        origin: TransactionOrigin,
        decide: impl FnOnce(&mut Session, &mut SendPlans) -> LossAction,
    ) -> Result<(), SessionEnd> {
        let mut out = self.ctx.out.borrow_mut();
        out.clear();
        let action = decide(&mut self.session, &mut out);
        self.socket.send(cx, &out.to_client, &[]).map_err(|_| SessionEnd)?;
        self.unread = true;
        self.info.in_doubt.set(matches!(action, LossAction::ResolveCommit(_)));
        match action {
            LossAction::Continue => self.lost = None,
            LossAction::Disconnect => {
                let _ = self.socket.poll_drain(cx);
                return Err(SessionEnd);
            }
            // The application has given up, and may have repeated the request on another connection.
            LossAction::Retry if self.sent_terminate => return Err(SessionEnd),
            LossAction::Retry => self.socket.input.prepend(&self.session.take_retry()),
            LossAction::ResolveCommit(xid) => {
                self.commit_lookup =
                    Some(resolve_commit::begin(&self.ctx, &self.pool, origin, xid, &self.control));
            }
        }
        Ok(())
    }
}
