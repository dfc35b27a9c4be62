//! Keeps an idle connection for the client that has just inserted on it, so that `lastval` and `currval` find the value.
//!
//! That costs capacity where nobody asks, so each such call pays for a number of reservations.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use route::Session;
use route::session::{FollowUp, SequenceUse};

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;

const CREDITS_PER_CALL: usize = 10;
const CREDITS_MAX: usize = 100;

impl Pool {
    /// Releases the connection of a client that stays connected.
    #[inline]
    pub fn give_back_after(
        self: &Rc<Self>,
        ctx: &PoolContext,
        mut server: Box<PooledServer>,
        sequences: SequenceUse,
    ) {
        let credits = &self.share.reservation_credits;
        if sequences.has_read_earlier {
            self.share.reads_last_values.store(true, Ordering::Relaxed);
            credits.fetch_add(CREDITS_PER_CALL, Ordering::Relaxed);
            credits.fetch_min(CREDITS_MAX, Ordering::Relaxed);
            server.reserved_until = None;
        }
        let pay =
            || credits.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok();
        if sequences.has_inserted
            && let Some(period) = ctx.config.pool.last_insert
            && pay()
        {
            server.reserved_until = Some(ctx.now.get() + period);
        }
        server.reserved_until.take_if(|end| *end <= ctx.now.get());
        self.give_back(server);
    }

    /// Takes the connection that is reserved for this client, ahead of the queue, unless `request` begins new work.
    #[inline]
    pub fn try_get_for(self: &Rc<Self>, session: &Session, request: &[u8]) -> Option<Box<PooledServer>> {
        if self.idle.has_reserved_for(session) {
            let reserved = match session.follows_up_on_insert(request) {
                FollowUp::Likely if self.awaits_last_value() => self.take_reserved_despite_hold(session),
                FollowUp::Likely | FollowUp::Possible => self.take_idle(Some(session)),
                FollowUp::No => None,
            };
            if reserved.is_some() {
                return reserved;
            }
            self.end_reservation(session);
        }
        self.try_get(Some(session))
    }

    /// Whether a switchover should wait, because a client is about to ask for a value that only the old primary has.
    pub fn awaits_last_value(&self) -> bool {
        self.idle.has_reserved() && self.share.reads_last_values.load(Ordering::Relaxed)
    }

    fn take_reserved_despite_hold(&self, session: &Session) -> Option<Box<PooledServer>> {
        let ctx = self.context()?;
        let routing = ctx.routing.borrow();
        if self.paused.get() || routing.handover.as_ref().is_some_and(|handover| handover.quiesced) {
            return None;
        }
        let server = self.idle.take_reserved(|server| session.is_own(&server.backend))?;
        self.check_out(&routing, server)
    }

    pub fn end_reservation(self: &Rc<Self>, session: &Session) {
        self.end_reservations(|server| session.is_own(&server.backend));
    }

    pub(super) fn close_reserved(&self, which: impl Fn(&PooledServer) -> bool) {
        std::iter::from_fn(|| self.idle.take_reserved(&which)).for_each(PooledServer::discard);
    }

    pub(super) fn end_reservations(self: &Rc<Self>, which: impl Fn(&PooledServer) -> bool) {
        while let Some(mut server) = self.idle.take_reserved(&which) {
            server.reserved_until = None;
            self.give_back(server);
        }
    }
}
