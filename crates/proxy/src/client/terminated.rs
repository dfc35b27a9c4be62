//! Distinguishes a backend that was terminated on purpose from a server that is shutting down.
//!
//! Both send the same FATAL error. But a postmaster refuses logins before it signals its backends to shut
//! down, so a test login shows which it was.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use route::session::ConnectionLoss;
use tokio::time::timeout;

use super::{Client, SessionEnd};
use crate::pool::context::PoolContext;
use crate::pool::{Pool, open};

/// The timeout of the test login. If it expires, the client gets the FATAL error, as it would without a
/// proxy.
const LOGIN_LIMIT: Duration = Duration::from_secs(3);

/// A FATAL error from the server, held back until a test login shows whether the server is shutting down.
pub(super) struct Termination {
    pub fatal_body: Vec<u8>,
    is_deliberate: Pin<Box<dyn Future<Output = bool>>>,
}

impl Client {
    /// Handles a FATAL error from the server.
    #[cold]
    pub(super) fn terminated(&mut self, cx: &mut Context<'_>, fatal_body: Vec<u8>) -> Result<(), SessionEnd> {
        if let Some(server) = &mut self.server {
            server.note_error(&fatal_body);
            server.note_loss();
        }
        let Some(server) = self.server.as_ref().filter(|_| self.session.may_be_deliberate(&fatal_body))
        else {
            return self.lose(cx, ConnectionLoss::Ended, Some(&fatal_body));
        };
        let check = keeps_running(self.ctx.pooler.clone(), server.slot.pool.clone(), server.address.clone());
        self.termination = Some(Box::new(Termination { fatal_body, is_deliberate: Box::pin(check) }));
        Ok(())
    }

    /// Acts on the cause of the FATAL error, and returns whether the cause is known yet.
    #[cold]
    pub(super) fn poll_termination(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let Some(termination) = self.termination.as_mut() else { return Ok(false) };
        let Poll::Ready(is_deliberate) = termination.is_deliberate.as_mut().poll(cx) else {
            return Ok(false);
        };
        if !is_deliberate {
            return self.lose(cx, ConnectionLoss::Ended, None).map(|()| true);
        }
        let mut error = self.session.take_interrupted_answer();
        wire::put::message(&mut error, wire::back::ERROR, |to| to.extend_from_slice(&termination.fatal_body));
        let _ = self.socket.send_bytes(cx, &error);
        self.server = None;
        Err(SessionEnd)
    }
}

/// Whether the server at `address` still accepts logins, and no change of the primary is under way. During such a
/// change the agents themselves terminate sessions that block replay.
async fn keeps_running(ctx: Rc<PoolContext>, pool: Rc<Pool>, address: Rc<str>) -> bool {
    let term = ctx.routing.borrow().term;
    let is_steady = || {
        let routing = ctx.routing.borrow();
        routing.term == term && routing.primary.is_some() && !routing.holding
    };
    if !is_steady() {
        return false;
    }
    let is_down = match timeout(LOGIN_LIMIT, open::probe(&ctx, &pool, &address)).await {
        Ok(Err(error)) => error.code == "08006" || error.code.starts_with("57P0"),
        Ok(Ok(())) | Err(_) => false,
    };
    !is_down && is_steady()
}
