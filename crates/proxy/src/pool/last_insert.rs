//! Keeps an idle connection for the client that has just inserted on it, so that `lastval` and `currval` find the value.
//!
//! That costs capacity where nobody asks, so it depends on the client's own history. A new client has none, and gets a
//! few reservations if its pool is new or has had such a call.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use route::Session;
use route::session::{FollowUp, Interest, SequenceUse};

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;

/// How often in a row a client may insert again ahead of the queue.
const RENEWALS_MAX: u8 = 2;

impl Pool {
    /// Releases the connection of a client that stays connected. `has_request` says that its next request has
    /// arrived, so that a reservation would end at once unless it is needed.
    #[inline]
    pub fn give_back_after(
        self: &Rc<Self>,
        ctx: &PoolContext,
        mut server: Box<PooledServer>,
        sequences: SequenceUse,
        has_request: bool,
    ) {
        if sequences.has_read_earlier {
            self.share.reads_last_values.store(true, Ordering::Relaxed);
            server.reserved_until = None;
        }
        if sequences.has_inserted
            && let Some(period) = ctx.config.pool.last_insert
            && (has_request || self.claim_reservation(sequences.interest))
        {
            server.renewals =
                if server.reserved_until.is_some() { server.renewals.saturating_add(1) } else { 0 };
            let must_queue = server.renewals > RENEWALS_MAX && self.wants_back(ctx, &server);
            server.reserved_until = if must_queue { None } else { Some(ctx.now.get() + period) };
        }
        server.reserved_until.take_if(|end| *end <= ctx.now.get());
        self.give_back(server);
    }

    fn claim_reservation(&self, interest: Interest) -> bool {
        match interest {
            Interest::Asks => true,
            Interest::Absent => false,
            Interest::Unknown(_) if self.share.reads_last_values.load(Ordering::Relaxed) => true,
            Interest::Unknown(_) => {
                let one_less = |left: usize| left.checked_sub(1);
                self.share
                    .trial_reservations
                    .try_update(Ordering::Relaxed, Ordering::Relaxed, one_less)
                    .is_ok()
            }
        }
    }

    /// Takes the connection that is reserved for this client, or else any, if that needs no wait.
    #[inline]
    pub fn try_get_for(self: &Rc<Self>, session: &Session, request: &[u8]) -> Option<Box<PooledServer>> {
        self.take_reserved_for(session, request).or_else(|| self.try_get(Some(session)))
    }

    /// Takes the connection that is reserved for this client, ahead of the queue, unless `request` begins new work.
    #[inline]
    pub fn take_reserved_for(
        self: &Rc<Self>,
        session: &Session,
        request: &[u8],
    ) -> Option<Box<PooledServer>> {
        if !self.idle.has_reserved_for(session) {
            return None;
        }
        let reserved = match session.follows_up_on_insert(request) {
            FollowUp::Likely if self.awaits_last_value() => self.take_reserved_despite_hold(session),
            FollowUp::Likely | FollowUp::Possible => self.take_idle(Some(session)),
            FollowUp::No => None,
        };
        if reserved.is_none() {
            self.end_reservation(session);
        }
        reserved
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
