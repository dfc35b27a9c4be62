//! Whether the server that a client has got, or has had, will do for it.

use std::task::Context;

use route::read_after::READ_AFTER;
use wire::back::Diagnostic;

use super::{Client, SessionEnd, read_after};
use crate::base::stats::PoolStat;
use crate::config::target::Target;
use crate::pool::pooled::PooledServer;
use crate::server::ConnectError;

impl Client {
    /// What came of waiting for a server.
    pub(super) fn linked(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let Some(got) = self.waiting.as_ref().and_then(|w| w.got.borrow_mut().take()) else {
            return Ok(false);
        };
        let waited = self.waiting.take().map(|w| w.since.elapsed()).unwrap_or_default();
        self.pool.totals.add_time(PoolStat::WaitUs, waited);
        self.unread = true;
        match got {
            Ok(server) => self.link(cx, server)?,
            Err(error) => self.turned_down(cx, &error)?,
        }
        Ok(true)
    }

    pub(super) fn turned_down(
        &mut self,
        cx: &mut Context<'_>,
        error: &ConnectError,
    ) -> Result<(), SessionEnd> {
        if error.ends {
            self.send_diagnostic(cx, &Diagnostic::fatal(&error.code, &error.message));
            return Err(SessionEnd);
        }
        self.session.refuse(Diagnostic::error(&error.code, &error.message));
        Ok(())
    }

    /// Takes a server, as soon as it shows what this client must see. The client may be left with neither a server
    /// nor a place in the queue, and then asks again.
    pub(super) fn link(&mut self, cx: &mut Context<'_>, server: Box<PooledServer>) -> Result<(), SessionEnd> {
        // A statement has only one more try. Older connections to the server that was just lost may be about to
        // end as well, so they are closed: only a later login shows that the server still works.
        let lost = self.lost.as_deref();
        if lost.is_some_and(|(address, at)| server.address == *address && server.opened <= *at) {
            return Ok(());
        }
        self.lost = None;
        let after = match self.pool.key.target {
            Target::Primary => None,
            Target::Replica | Target::Any => self.session.settings().get(READ_AFTER),
        };
        let Some(lsn) = after.and_then(|text| read_after::awaited(&server, text)) else {
            return self.attach(cx, server);
        };
        self.waiting = Some(read_after::begin(&self.ctx.pooler, server, lsn, &self.control));
        Ok(())
    }

    /// Whether its server led a term that is over: nothing more may reach it.
    pub(super) fn is_outlived(&self) -> bool {
        let term = || self.ctx.pooler.routing.borrow().term;
        self.server.as_ref().is_some_and(|s| s.led && s.backend.term != term())
    }
}
