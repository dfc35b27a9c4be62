//! One client after its login: bytes in, bytes out, a server when one is needed.
//!
//! Everything happens in one function that is called when something is ready, so
//! an idle client is a few hundred bytes and a waker. What goes where is `route`'s
//! to say; here it is only carried.

mod assign;
mod cancel;
pub(crate) mod context;
pub(crate) mod global;
mod heartbeat;
pub(crate) mod info;
pub(crate) mod login;
mod orders;
pub(crate) mod peering;
mod pending_logins;
mod read_after;
pub(crate) mod replication;
mod resolve_commit;
mod server_loss;
mod startup_params;
mod strict_read;
mod switchover;
mod task;
mod terminated;
mod timeouts;
pub(crate) mod tls;

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use route::session::{ClientStep, CommitOutcome, ConnectionLoss, ServerStep};
use route::{PoolingMode, SendPlans, Session};
use wire::back::{Diagnostic, Severity};
use wire::frame::HEADER_BYTES;

use self::context::ClientContext;
use self::info::ClientInfo;
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::PoolStat;
use crate::net::buffered::BufferedSocket;
use crate::pool::Pool;
use crate::pool::pooled::PooledServer;
use crate::pool::waiter::{HeldBytes, Waiter};

/// Longest that last words may take to be sent.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// PostgreSQL's own words (`ProcessInterrupts` in tcop/postgres.c).
const ADMIN_SHUTDOWN_MESSAGE: &str = "terminating connection due to administrator command";

pub struct Client {
    ctx: Rc<ClientContext>,
    pool: Rc<Pool>,
    socket: BufferedSocket,
    session: Session,
    server: Option<Box<PooledServer>>,
    waiting: Option<Rc<Waiter>>,
    settling: Option<Rc<RefCell<Option<CommitOutcome>>>>,
    control: Rc<ClientControl>,
    info: Rc<ClientInfo>,
    logged_in: Instant,
    /// What has come in was not looked at since something changed.
    unread: bool,
    /// Its server has not been sent anything of its yet.
    fresh: bool,
    /// It goes as soon as it is between two transactions.
    leaving: bool,
    /// It is counted among those for which a switchover waits.
    busy: bool,
    /// Since when what it has said waits for a lease.
    unsure: Option<Instant>,
    /// It ends in order: whatever it asked for before is to be done.
    goodbye: bool,
    /// The proxy has sent it a fatal error.
    dismissed: bool,
    /// Its buffered input waits for an answer from the server, so its socket is not read.
    stalled: bool,
    /// Its task is woken when it says something.
    listening: bool,
    /// When it last looked at its server: which of all clients' turns on this thread.
    turn: u64,
    /// Which server it lost and when, until it has the connection on which its statement is run again.
    lost: Option<Box<(Rc<str>, Instant)>>,
    /// Its server has sent a FATAL error; neither side is read until the cause is known.
    termination: Option<Box<terminated::Termination>>,
    moving: Option<Box<switchover::Moving>>,
    /// The current switchover has already tried to move its session.
    has_tried_move: bool,
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(waiter) = &self.waiting {
            waiter.gone.set(true);
        }
        if self.busy {
            self.ctx.account(-1);
        }
    }
}

/// It is over.
struct SessionEnd;

impl Client {
    /// One that has logged in; it may have sent more already.
    #[must_use]
    pub fn new(
        ctx: Rc<ClientContext>,
        pool: Rc<Pool>,
        socket: BufferedSocket,
        session: Session,
        (control, info): (Rc<ClientControl>, Rc<ClientInfo>),
    ) -> Self {
        Self {
            ctx,
            pool,
            socket,
            session,
            server: None,
            waiting: None,
            settling: None,
            control,
            info,
            logged_in: Instant::now(),
            unread: true,
            fresh: false,
            leaving: false,
            busy: false,
            unsure: None,
            goodbye: false,
            dismissed: false,
            stalled: false,
            listening: false,
            turn: 0,
            lost: None,
            termination: None,
            moving: None,
            has_tried_move: false,
        }
    }

    /// Gives the server back if nothing of this client's is in it; else it is closed. What runs there is stopped,
    /// unless the client has said good-bye behind it: then PostgreSQL would finish it as well.
    fn leave(&mut self, cx: &mut Context<'_>) {
        let Some(mut server) = self.server.take().filter(|_| self.termination.is_none()) else { return };
        if !self.dismissed {
            let mut out = SendPlans::default();
            self.session.client_left(&mut out);
            let _ = server.socket.send(cx, &out.to_server, &[]);
        }
        if self.session.is_between() && self.session.pins().is_empty() && server.cancels.get() == 0 {
            let pool = Rc::clone(&server.slot.pool);
            if self.session.mode() == PoolingMode::Session {
                tokio::task::spawn_local(pool.reset(server));
            } else {
                pool.give_back(server);
            }
        } else if self.session.is_busy() && (self.goodbye || !self.session.may_stop()) {
            tokio::task::spawn_local(server.finish());
        } else if self.session.is_busy() {
            cancel::send(server);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.control.wakes(cx.waker());
        self.ctx.turns.set(self.ctx.turns.get() + 1);
        let polled = loop {
            match self.turn(cx) {
                Ok(true) => {}
                Ok(false) => break Poll::Pending,
                Err(SessionEnd) => break Poll::Ready(()),
            }
        };
        self.account();
        polled
    }

    /// Does what can be done now; whether anything was.
    fn turn(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let mut moved = !self.control.is_quiet() && self.obey(cx)?;
        if let Poll::Ready(Err(_)) = self.socket.poll_drain(cx) {
            return Err(SessionEnd);
        }
        moved |= self.termination.is_some() && self.poll_termination(cx)?;
        moved |= self.settled(cx)?;
        moved |= self.linked(cx)?;
        moved |= self.poll_server(cx)?;
        moved |= !self.session.pins().is_empty() && self.poll_move(cx)?;
        let heard = self.poll_client(cx)?;
        if !heard && self.only_listens() {
            return Ok(false);
        }
        moved |= heard;
        if self.leaving && !moved && self.rests() {
            self.send_diagnostic(cx, &Diagnostic::fatal("57P01", ADMIN_SHUTDOWN_MESSAGE));
            return Err(SessionEnd);
        }
        Ok(moved)
    }

    /// Whether it has nothing but a client that has just been listened to in vain: another turn would show the same.
    fn only_listens(&self) -> bool {
        let asks = self.waiting.is_some() || self.settling.is_some() || self.unread || self.leaving;
        self.server.is_none() && !asks && self.socket.is_drained() && self.control.is_quiet()
    }

    /// Whether nothing of it is under way or waits.
    fn rests(&self) -> bool {
        let asks =
            self.waiting.is_some() || self.settling.is_some() || !self.socket.input.filled().is_empty();
        self.session.is_between() && !asks
    }

    fn account(&mut self) {
        self.info.note(self.ctx.pooler.now.get(), &self.pool, &self.session, self.server.as_deref());
        self.info.waits.set(
            self.waiting.as_ref().map(|w| w.since).or(self.unsure).or(self.moving.as_ref().map(|m| m.since)),
        );
        self.info.prepared.set(self.session.prepared());
        let busy = self.delays_switchover();
        if busy != self.busy {
            self.busy = busy;
            self.ctx.account(if busy { 1 } else { -1 });
        }
    }

    /// Says something of ours, mostly the last.
    #[cold]
    fn send_diagnostic(&mut self, cx: &mut Context<'_>, words: &Diagnostic<'_>) {
        self.dismissed |= words.severity == Severity::Fatal;
        let _ = self.socket.send_bytes(cx, &words.to_bytes());
    }

    fn attach(&mut self, cx: &mut Context<'_>, mut server: Box<PooledServer>) -> Result<(), SessionEnd> {
        if server.role_since.is_some_and(|since| self.logged_in < since) {
            return self.turned_down(cx, &self.pool.role_replaced());
        }
        let ctx = self.ctx.clone();
        let mut out = ctx.out.borrow_mut();
        out.clear();
        self.session.attach(&mut server.backend, &mut out);
        self.socket.send(cx, &out.to_client, &[]).map_err(|_| SessionEnd)?;
        let sent = server.socket.send(cx, &out.to_server, &[]);
        drop(out);
        self.pool.totals.add(PoolStat::Assignments, 1);
        self.server = Some(server);
        self.fresh = true;
        if sent.is_err() {
            self.lose(cx, ConnectionLoss::Silent, None)?;
        }
        Ok(())
    }

    fn poll_server(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let Some(server) = self.server.as_mut().filter(|_| self.termination.is_none()) else {
            return Ok(false);
        };
        if let Poll::Ready(Err(_)) = server.socket.poll_drain(cx) {
            // It may have said why before it went.
            let heard = self.read_server(cx)?;
            return if heard { Ok(true) } else { self.lose(cx, ConnectionLoss::Silent, None).map(|()| true) };
        }
        if !self.socket.is_drained() {
            return Ok(false);
        }
        self.read_server(cx)
    }

    fn read_server(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let Some(server) = self.server.as_mut() else { return Ok(false) };
        let alone = self.ctx.turns.get() == self.turn + 1;
        self.turn = self.ctx.turns.get();
        match server.socket.poll_gather(cx, alone) {
            Poll::Pending => Ok(false),
            Poll::Ready(Ok(0) | Err(_)) if server.is_relayed => {
                self.lose(cx, ConnectionLoss::Silent, None).map(|()| true)
            }
            Poll::Ready(Ok(0)) => self.lose(cx, ConnectionLoss::Ended, None).map(|()| true),
            Poll::Ready(Err(why)) => {
                // On the same host nothing is lost on the way: what came before a reset was read.
                let all_read = server.is_local && why.kind() == io::ErrorKind::ConnectionReset;
                let loss = if all_read { ConnectionLoss::Ended } else { ConnectionLoss::Silent };
                self.lose(cx, loss, None).map(|()| true)
            }
            Poll::Ready(Ok(_)) => self.take_from_server(cx).map(|()| true),
        }
    }

    fn take_from_server(&mut self, cx: &mut Context<'_>) -> Result<(), SessionEnd> {
        let ctx = self.ctx.clone();
        let Some(server) = self.server.as_mut() else { return Ok(()) };
        let mut out = ctx.out.borrow_mut();
        out.clear();
        let came_in = server.conn.socket.input.filled();
        let (bytes, heard) = self.session.back(&mut server.conn.backend, came_in, &mut out);
        if self.session.take_catalog_change() {
            ctx.pooler.expire_functions(&self.pool);
        }
        let to_client = self.socket.send(cx, &out.to_client, came_in);
        let last_words = match heard {
            ServerStep::Fatal(n) => Some(came_in[bytes + HEADER_BYTES..bytes + n].to_vec()),
            _ => None,
        };
        server.socket.input.consume(bytes);
        self.pool.totals.add(PoolStat::Sent, bytes as u64);
        let to_server = server.socket.send(cx, &out.to_server, &[]);
        drop(out);
        to_client.map_err(|_| SessionEnd)?;
        server.socket.whole = if let ServerStep::Whole(n) = heard { n } else { 0 };
        // A client that waited for the server's word may go on.
        self.unread |= !self.socket.input.filled().is_empty();
        match heard {
            ServerStep::Fatal(_) => self.terminated(cx, last_words.unwrap_or_default()),
            ServerStep::Broken => {
                self.server = None;
                let message = "terminating connection due to a protocol violation by the server";
                self.send_diagnostic(cx, &Diagnostic::fatal("08P01", message));
                Err(SessionEnd)
            }
            ServerStep::End => {
                self.server = None;
                Err(SessionEnd)
            }
            ServerStep::Unfit => {
                self.server = None;
                self.unread = true;
                Ok(())
            }
            ServerStep::More | ServerStep::Whole(_) if to_server.is_err() => {
                self.lose(cx, ConnectionLoss::Silent, None)
            }
            ServerStep::More | ServerStep::Whole(_) => {
                self.release();
                Ok(())
            }
        }
    }

    /// Gives the server back if it is not needed any more.
    fn release(&mut self) {
        let idle = |s: &PooledServer| {
            s.socket.is_drained() && s.socket.input.filled().is_empty() && s.cancels.get() == 0
        };
        if !self.fresh
            && self.termination.is_none()
            && self.server.as_deref().is_some_and(idle)
            && self.session.is_free()
            && let Some(server) = self.server.take()
        {
            // Of its own pool, or of those who write: a reader may have been sent to the leader.
            Rc::clone(&server.slot.pool).give_back(server);
        }
    }

    /// Whether the client must be kept waiting before its next transaction: the leader is about to change.
    fn is_held(&self) -> bool {
        let routing = self.ctx.pooler.routing.borrow();
        self.moving.is_some()
            || self.server.is_some()
                && (routing.holds(self.pool.wants.get()) || self.pool.paused.get())
                && if routing.primary.is_some() { self.is_at_boundary() } else { self.session.is_between() }
    }

    fn poll_client(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let awaits = self.settling.is_some()
            || self.waiting.is_some()
            || self.termination.is_some()
            || self.moving.is_some();
        if awaits || self.session.is_inspecting() || !self.socket.is_drained() {
            return Ok(false);
        }
        if self.is_held() {
            // Whoever has not sent anything yet need not keep it.
            self.fresh = false;
            self.release();
            self.unread |= self.server.is_none();
            return Ok(self.server.is_none());
        }
        if self.is_outlived() {
            // What is under way may still be answered; nothing else is.
            return if self.session.is_busy() {
                Ok(false)
            } else {
                self.lose(cx, ConnectionLoss::Silent, None).map(|()| true)
            };
        }
        // A cancel that comes too late must not meet its next request either.
        let late = |s: &PooledServer| s.cancels.get() > 0 && !self.session.is_busy();
        if self.server.as_ref().is_some_and(|s| !s.socket.is_drained() || late(s)) {
            return Ok(false);
        }
        self.release();
        let mut moved = std::mem::take(&mut self.unread) && !self.socket.input.filled().is_empty();
        if !moved {
            // Reading on would buffer without limit, and the end of the stream would drop the waiting requests.
            if (self.stalled || self.session.owes_commit()) && self.server.is_some() {
                return Ok(false);
            }
            match self.socket.poll_news(cx, &mut self.listening) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(0) | Err(_)) => return Err(SessionEnd),
                Poll::Ready(Ok(_)) => moved = true,
            }
        }
        // After it came in, and before any of it goes on.
        if self.server.is_some() && !self.is_sure(cx)? {
            return Ok(false);
        }
        self.take_from_client(cx)?;
        Ok(moved && self.unsure.is_none())
    }

    fn take_from_client(&mut self, cx: &mut Context<'_>) -> Result<(), SessionEnd> {
        // Whoever comes with a whole statement gets a server at once.
        let asks = self.server.is_none() && self.session.asks_for_server(self.socket.input.filled());
        if asks && !self.is_linked(cx)? {
            return Ok(());
        }
        loop {
            let (step, sent) = self.feed(cx)?;
            if sent.is_err() {
                // What it has said before it went is read on the next turn.
                if !self.read_server(cx)? && self.server.is_some() {
                    self.lose(cx, ConnectionLoss::Silent, None)?;
                }
                return Ok(());
            }
            (self.socket.whole, self.stalled) = (0, step == ClientStep::Wait);
            if step != ClientStep::Link {
                self.unsure = None;
            }
            match step {
                ClientStep::More => return Ok(()),
                ClientStep::Whole(n) => {
                    self.socket.whole = n;
                    return Ok(());
                }
                // Looked at again when the server has spoken.
                ClientStep::Wait => return Ok(()),
                ClientStep::End => {
                    self.goodbye = true;
                    return Err(SessionEnd);
                }
                ClientStep::Link => {}
            }
            if !self.is_linked(cx)? {
                return Ok(());
            }
        }
    }

    /// Gives it a server, if there is one for it now.
    fn is_linked(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        if !self.is_sure(cx)? {
            return Ok(false);
        }
        match self.pool.try_get(Some(&self.session)) {
            Some(server) => self.link(cx, server)?,
            None => return self.wait().map(|()| false),
        }
        if self.waiting.is_some() {
            self.socket.input.park();
        }
        Ok(self.waiting.is_none())
    }

    fn wait(&mut self) -> Result<(), SessionEnd> {
        let hold = &self.ctx.config.hold;
        if self.pool.counts().2 >= hold.clients_max {
            self.refuse("53300", "too many clients are waiting for a server connection (hold.clients_max)");
            return Ok(());
        }
        let said = self.socket.input.filled().len();
        let Some(held) = HeldBytes::take(&self.ctx.pooler.global, said, hold.bytes_max) else {
            let message =
                "statements waiting for a server connection exceed the memory limit (hold.bytes_max)";
            self.refuse("53200", message);
            return Ok(());
        };
        self.socket.input.park();
        let waiter = self.pool.wait(&self.control);
        waiter.held.replace(Some(held));
        self.waiting = Some(waiter);
        Ok(())
    }

    #[cold]
    fn refuse(&mut self, code: &str, message: &str) {
        self.session.refuse(Diagnostic::error(code, message));
        self.unread = true;
        self.control.give(ClientSignal::Wake);
    }

    fn feed(&mut self, cx: &mut Context<'_>) -> Result<(ClientStep, io::Result<()>), SessionEnd> {
        let ctx = self.ctx.clone();
        let mut out = ctx.out.borrow_mut();
        out.clear();
        let mut statement_cache = ctx.statement_cache.borrow_mut();
        let came_in = self.socket.input.filled();
        let backend = self.server.as_mut().map(|s| &mut s.backend);
        self.session.refuse_pins(self.pool.refuses_pins.get());
        let taken = self.session.front(&mut statement_cache, backend, came_in, &mut out);
        if let Some(statement) = self.session.take_administration() {
            self.pool.expect_administration(statement);
        }
        let sent = match self.server.as_mut() {
            Some(server) => {
                self.fresh &= out.to_server.is_empty() && out.to_client.is_empty();
                server.socket.send(cx, &out.to_server, came_in)
            }
            None => Ok(()),
        };
        self.socket.input.consume(taken.bytes);
        self.pool.totals.add(PoolStat::Received, taken.bytes as u64);
        self.socket.send(cx, &out.to_client, &[]).map_err(|_| SessionEnd)?;
        Ok((taken.step, sent))
    }
}
