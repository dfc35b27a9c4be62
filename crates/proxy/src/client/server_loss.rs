//! What a client's server left undone when it went, and what is done about it.

use std::task::Context;
use std::time::Instant;

use route::routes::TransactionOrigin;
use route::session::{ConnectionLoss, LossAction};
use route::{SendPlans, Session};

use super::{Client, SessionEnd, resolve_commit};

impl Client {
    /// What came of asking for the fate of a commit.
    pub(super) fn settled(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let Some(outcome) = self.settling.as_ref().and_then(|s| s.borrow_mut().take()) else {
            return Ok(false);
        };
        self.settling = None;
        self.after_loss(cx, TransactionOrigin::default(), |session, out| {
            session.commit_resolved(outcome, out)
        })?;
        Ok(true)
    }

    /// Its server is gone.
    #[cold]
    pub(super) fn lose(
        &mut self,
        cx: &mut Context<'_>,
        loss: ConnectionLoss,
        last_words: Option<&[u8]>,
    ) -> Result<(), SessionEnd> {
        let termination = self.termination.take();
        let (loss, last_words) = termination
            .as_ref()
            .map_or((loss, last_words), |t| (ConnectionLoss::Ended, Some(&t.last_words[..])));
        let Some(server) = self.server.take() else { return Ok(()) };
        // Whatever waited for a lease at that server is answered otherwise.
        self.unsure = None;
        let origin = server.backend.transaction_origin();
        self.lost = Some(Box::new((server.address.clone(), Instant::now())));
        drop(server);
        self.after_loss(cx, origin, |session, out| session.lost(loss, last_words, out))
    }

    /// Sends the client what the session answers, and does what the session asks for.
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
        self.info.in_doubt.set(matches!(action, LossAction::Settle(_)));
        match action {
            LossAction::Goes => self.lost = None,
            LossAction::End => {
                let _ = self.socket.poll_drain(cx);
                return Err(SessionEnd);
            }
            LossAction::Again => self.socket.input.prepend(&self.session.take_retry()),
            LossAction::Settle(xid) => {
                self.settling =
                    Some(resolve_commit::begin(&self.ctx, &self.pool, origin, xid, &self.control));
            }
        }
        Ok(())
    }
}
