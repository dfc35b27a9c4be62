//! Decides whether a switchover waits for a client, makes the client wait, or moves its session to the next
//! primary.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use route::PoolingMode;
use wire::back::Diagnostic;

use super::{ADMIN_SHUTDOWN_MESSAGE, Client, SessionEnd};
use crate::base::control::ClientSignal;
use crate::config::target::Target;
use crate::pool::pooled::PooledServer;
use crate::pool::session_move::SessionMove;

/// A switchover waits for a session that is pinned to its server (for example by a lock) only if the pin is
/// younger than this. An older pin is unlikely to end within the grace period.
const SHORT_PIN_AGE: Duration = Duration::from_secs(5);

type MoveResult = (Box<PooledServer>, io::Result<()>);

/// A session that is being moved to the new primary. The move owns the server connection, and the client's
/// requests wait meanwhile.
pub(super) struct Moving {
    pub since: Instant,
    is_prepared: Rc<Cell<bool>>,
    steps: Pin<Box<dyn Future<Output = MoveResult>>>,
}

impl Client {
    /// Whether a switchover can interrupt the client now: the client is between transactions and holds no
    /// short-lived session state, such as a recently acquired lock.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.session.is_between() && !self.has_short_pin()
    }

    /// Whether something waits for the end of this client's transaction.
    #[inline]
    pub(super) fn needs_boundary(&self) -> bool {
        let Some(server) = &self.server else { return false };
        let pooler = &self.ctx.pooler;
        if self.leaving
            || self.pool.paused.get()
            || pooler.routing.borrow().holds(server.slot.pool.route_request.get())
        {
            return true;
        }
        let may_release = self.session.pins().is_empty() && self.session.mode() != PoolingMode::Session;
        may_release && server.slot.pool.wants_back(pooler, server)
    }

    /// Whether the primary should wait for this client before it shuts down.
    pub(super) fn delays_switchover(&self) -> bool {
        if let Some(moving) = &self.moving {
            return !moving.is_prepared.get();
        }
        // A session that has long been waiting for a lock can resume waiting on the next primary.
        let is_working = || !self.session.is_between() && !self.session.awaits_first_lock();
        self.server.as_ref().is_some_and(|server| server.was_primary)
            && (is_working() || self.has_short_pin() || self.may_move())
    }

    fn has_short_pin(&self) -> bool {
        let since = || self.server.as_ref()?.info.pinned_since.get();
        self.session.pins().are_transient()
            && since().is_none_or(|since| self.ctx.pooler.now.get() < since + SHORT_PIN_AGE)
    }

    /// Whether a switchover can still move this session to the new primary. Outside a switchover, answers for
    /// the next one.
    fn may_move(&self) -> bool {
        let routing = self.ctx.pooler.routing.borrow();
        self.session.is_movable()
            && self.pool.key.target == Target::Primary
            && (!routing.holding
                || !self.has_tried_move && routing.handover.as_ref().is_some_and(|h| !h.quiesced))
    }

    /// Starts or continues moving a pinned session to the new primary, and returns whether the move has
    /// ended.
    pub(super) fn poll_move(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        if self.moving.is_none() {
            self.moving = self.begin_move();
        }
        let Some(Poll::Ready((mut server, result))) =
            self.moving.as_mut().map(|moving| moving.steps.as_mut().poll(cx))
        else {
            return Ok(false);
        };
        self.moving = None;
        self.socket
            .send_bytes(cx, &server.notifications.take().unwrap_or_default())
            .map_err(|_| SessionEnd)?;
        if let Err(why) = result {
            tracing::warn!(client = self.info.id, %why, "TAN0849: could not move a session");
            let detail = format!("TAN0849: could not move this session to the new primary: {why}.");
            self.send_diagnostic(cx, &Diagnostic::fatal("57P01", ADMIN_SHUTDOWN_MESSAGE).detail(&detail));
            return Err(SessionEnd);
        }
        if server.info.client.get() == self.info.id {
            self.server = Some(server);
        } else {
            self.has_tried_move = false;
            self.attach(cx, server)?;
        }
        // Notifications may be buffered, and the routes may have changed.
        self.take_from_server(cx)?;
        self.control.give(ClientSignal::Wake);
        Ok(true)
    }

    fn begin_move(&mut self) -> Option<Box<Moving>> {
        let (target, restarts) = self
            .ctx
            .pooler
            .routing
            .borrow()
            .handover
            .as_ref()
            .map(|to| (Rc::from(&*to.target), to.restarts))?;
        // If the session took a lock recently, wait half the grace period before moving it, because an open
        // transaction may be waiting for that lock.
        let is_due = !self.has_short_pin() || Instant::now() >= self.ctx.moves_short_pins_at.get();
        let is_ready =
            is_due && self.may_move() && !self.is_on_former_primary() && self.termination.is_none();
        let old =
            self.server.take_if(|server| is_ready && server.was_primary && server.cancels.get() == 0)?;
        old.info.client.set(self.info.id);
        self.has_tried_move = true;
        let is_prepared = Rc::<Cell<bool>>::default();
        let steps = SessionMove {
            ctx: self.ctx.pooler.clone(),
            old,
            target,
            restarts,
            is_prepared: is_prepared.clone(),
        };
        Some(Box::new(Moving { since: Instant::now(), is_prepared, steps: Box::pin(steps.run()) }))
    }
}
