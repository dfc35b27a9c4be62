//! Relays bytes between a logged-in client and its server, and borrows a server connection when needed.
//!
//! A client is a single poll function, so an idle one costs a few hundred bytes and a waker. The `route`
//! crate makes the protocol decisions; this module does the I/O.

mod admission;
mod assign;
mod cancel;
pub(crate) mod context;
mod departure;
pub(crate) mod global;
mod heartbeat;
pub(crate) mod info;
pub(crate) mod login;
mod orders;
pub(crate) mod peering;
mod pending_logins;
mod pins;
mod pipeline_window;
mod reader;
mod recheck;
pub(crate) mod replication;
mod resolve_commit;
mod server_loss;
mod startup_params;
pub(crate) mod startup_settings;
mod strict_read;
mod switchover;
mod task;
mod terminated;
mod timeouts;
pub(crate) mod tls;
mod write_latency;

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use route::Session;
use route::session::{ClientStep, CommitOutcome, ConnectionLoss, PinPolicy, ServerStep};
use wire::back::{Diagnostic, Severity};
use wire::frame::HEADER_BYTES;

use self::admission::Admission;
use self::context::ClientContext;
use self::info::ClientInfo;
use self::pins::PinWait;
use self::pipeline_window::PipelineWindow;
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::PoolStat;
use crate::config::target::Target;
use crate::net::buffered::BufferedSocket;
use crate::pool::Pool;
use crate::pool::pooled::PooledServer;
use crate::pool::waiter::{HeldBytes, Waiter};
use crate::server::role;

/// The timeout for sending the final error and closing the socket.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// PostgreSQL's message for SQLSTATE 57P01 (`ProcessInterrupts` in tcop/postgres.c).
pub(crate) const ADMIN_SHUTDOWN_MESSAGE: &str = "terminating connection due to administrator command";

pub struct Client {
    ctx: Rc<ClientContext>,
    pool: Rc<Pool>,
    socket: BufferedSocket,
    session: Session,
    server: Option<Box<PooledServer>>,
    waiting: Option<Rc<Waiter>>,
    /// `None` for a client of the write port.
    reader: Option<Box<reader::ReadRouting>>,
    delayed: Option<Box<departure::DelayedInput>>,
    window: PipelineWindow,
    commit_lookup: Option<Rc<RefCell<Option<CommitOutcome>>>>,
    control: Rc<ClientControl>,
    info: Rc<ClientInfo>,
    admission: Rc<Admission>,
    /// The buffered input must be processed again, because the state has changed.
    unread: bool,
    /// The server was just assigned and has received nothing from this client yet.
    fresh: bool,
    /// The client will be disconnected at the next transaction boundary.
    leaving: bool,
    /// Whether this client is currently counted as delaying a switchover.
    busy: bool,
    /// When the client's request began to wait for a read lease.
    lease_wait_since: Option<Instant>,
    /// The client sent Terminate, so the server should finish its earlier requests.
    sent_terminate: bool,
    /// The proxy has sent the client a FATAL error.
    sent_fatal: bool,
    /// The buffered input waits for a reply from the server, so the client's socket is not read.
    stalled: bool,
    pin_wait: PinWait,
    /// The thread's poll count when this client last read from its server. It shows whether other clients
    /// have run since.
    turn: u64,
    /// The address and time of the last lost server, kept until a connection for the retry is assigned.
    lost: Option<Box<(Rc<str>, Instant)>>,
    /// The server has sent a FATAL error. Neither side is read until the cause is known.
    termination: Option<Box<terminated::Termination>>,
    moving: Option<Box<switchover::Moving>>,
    /// Whether the current switchover has already tried to move this session to the new primary.
    has_tried_move: bool,
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(waiter) = &self.waiting {
            waiter.is_abandoned.set(true);
        }
        if self.busy {
            self.ctx.account(-1);
        }
    }
}

/// Signals that the client's connection must be closed.
struct SessionEnd;

impl Client {
    #[must_use]
    fn new(
        ctx: Rc<ClientContext>,
        pool: Rc<Pool>,
        socket: BufferedSocket,
        session: Session,
        (control, info): (Rc<ClientControl>, Rc<ClientInfo>),
        admission: Rc<Admission>,
    ) -> Self {
        Self {
            window: PipelineWindow::new(ctx.pooler.now.get()),
            reader: if pool.key.target == Target::Primary { None } else { Some(Box::default()) },
            ctx,
            pool,
            socket,
            session,
            server: None,
            waiting: None,
            delayed: None,
            commit_lookup: None,
            control,
            info,
            admission,
            unread: true,
            fresh: false,
            leaving: false,
            busy: false,
            lease_wait_since: None,
            sent_terminate: false,
            sent_fatal: false,
            stalled: false,
            pin_wait: PinWait::No,
            turn: 0,
            lost: None,
            termination: None,
            moving: None,
            has_tried_move: false,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.control.register_waker(cx.waker());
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

    /// Does all work that is ready, and returns whether it made progress.
    fn turn(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let mut progressed = !self.control.is_quiet() && self.handle_signals(cx)?;
        if let Poll::Ready(Err(_)) = self.socket.poll_drain(cx) {
            return Err(SessionEnd);
        }
        progressed |= self.termination.is_some() && self.poll_termination(cx)?;
        progressed |= self.poll_commit_outcome(cx)?;
        progressed |= self.poll_assignment(cx)?;
        progressed |= self.poll_server(cx)?;
        progressed |= !self.session.pins().is_empty() && self.poll_move(cx)?;
        let heard = self.poll_client(cx)?;
        if !heard && self.awaits_only_client() {
            return Ok(false);
        }
        progressed |= heard;
        if self.leaving && !progressed && self.is_idle() {
            self.send_diagnostic(cx, &Diagnostic::fatal("57P01", ADMIN_SHUTDOWN_MESSAGE));
            return Err(SessionEnd);
        }
        Ok(progressed)
    }

    /// Whether the task waits only for client input, so that another iteration cannot make progress.
    fn awaits_only_client(&self) -> bool {
        let asks = self.waiting.is_some() || self.commit_lookup.is_some() || self.unread || self.leaving;
        self.server.is_none() && !asks && self.socket.is_drained() && self.control.is_quiet()
    }

    /// Whether the client is between transactions and has no pending input.
    fn is_idle(&self) -> bool {
        let asks =
            self.waiting.is_some() || self.commit_lookup.is_some() || !self.socket.input.filled().is_empty();
        self.session.is_between() && !asks
    }

    fn account(&mut self) {
        self.report_pin();
        self.info.note(self.ctx.pooler.now.get(), &self.pool, &self.session, self.server.as_deref());
        self.info.waits.set(
            self.waiting
                .as_ref()
                .map(|w| w.since)
                .or(self.lease_wait_since)
                .or(self.moving.as_ref().map(|m| m.since)),
        );
        self.info.prepared.set(self.session.prepared());
        if let Some(reader) = &mut self.reader {
            reader.track_export(&self.pool, &self.session, self.server.as_deref());
        }
        let busy = self.delays_switchover();
        if busy != self.busy {
            self.busy = busy;
            self.ctx.account(if busy { 1 } else { -1 });
        }
    }

    /// Sends an error or notice that the proxy generated, unless the client would take it for the rest of a message.
    #[cold]
    fn send_diagnostic(&mut self, cx: &mut Context<'_>, diagnostic: &Diagnostic<'_>) {
        self.sent_fatal |= diagnostic.severity == Severity::Fatal;
        if !self.session.is_mid_reply() {
            let _ = self.socket.send_bytes(cx, &diagnostic.to_bytes());
        }
    }

    fn attach(&mut self, cx: &mut Context<'_>, mut server: Box<PooledServer>) -> Result<(), SessionEnd> {
        if server.role.as_ref().is_some_and(|role| !self.admission.login.borrow_mut().may_use(role)) {
            return self.report_connect_error(cx, &role::replaced(&self.pool.key.user));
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
            // The write failed, but the server may have sent an error first.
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
        let gathered = server.socket.poll_gather(cx, alone);
        if let Poll::Ready(Err(why)) = &gathered {
            server.note_failure(why.kind());
            server.note_loss();
        }
        match gathered {
            Poll::Pending => Ok(false),
            Poll::Ready(Ok(0) | Err(_)) if server.is_relayed() => {
                self.lose(cx, ConnectionLoss::Silent, None).map(|()| true)
            }
            Poll::Ready(Ok(0)) => self.lose(cx, ConnectionLoss::Ended, None).map(|()| true),
            Poll::Ready(Err(why)) => {
                // A local connection loses no data, so everything before the reset has been read.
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
        if let Some(sent) = server.begin_sent.take() {
            ctx.write_latency.borrow_mut().record(sent, sent.elapsed());
        }
        let source = server.conn.socket.input.filled();
        let (bytes, heard) = self.session.back(&mut server.conn.backend, source, &mut out);
        if self.session.take_catalog_change() {
            ctx.pooler.expire_functions(&self.pool);
        }
        if let Some(error) = self.session.take_storage_fault() {
            crate::pool::open::record_storage_fault(&ctx.pooler, &self.pool, &server.conn.address, &error);
        }
        let to_client = self.socket.send(cx, &out.to_client, source);
        let fatal_body = match heard {
            ServerStep::Fatal(n) => Some(source[bytes + HEADER_BYTES..bytes + n].to_vec()),
            _ => None,
        };
        server.socket.input.consume(bytes);
        self.pool.totals.add(PoolStat::Sent, bytes as u64);
        let to_server = server.socket.send(cx, &out.to_server, &[]);
        drop(out);
        to_client.map_err(|_| SessionEnd)?;
        server.socket.whole = if let ServerStep::Whole(n) = heard { n } else { 0 };
        // Client input that waited for this reply can now be processed.
        self.unread |= !self.socket.input.filled().is_empty();
        match heard {
            ServerStep::Fatal(_) => self.terminated(cx, fatal_body.unwrap_or_default()),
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

    /// Returns the server connection to its pool if the session no longer needs it.
    #[inline]
    fn release(&mut self) {
        if self.server.is_some() && !self.fresh && self.session.is_free() && self.termination.is_none() {
            self.give_back();
        }
    }

    fn give_back(&mut self) {
        let is_idle = |s: &mut Box<PooledServer>| {
            s.socket.is_drained() && s.socket.input.filled().is_empty() && s.cancels.get() == 0
        };
        let Some(server) = self.server.take_if(is_idle) else { return };
        let has_request = !self.socket.input.filled().is_empty();
        // The connection may belong to the read-write pool, if a read was redirected to the primary.
        let pool = server.slot.pool.clone();
        pool.give_back_after(&self.ctx.pooler, server, self.session.take_sequence_use(), has_request);
    }

    /// Whether a client that has a server must wait before its next transaction, because of a change of
    /// primary or PAUSE.
    fn is_held(&self) -> bool {
        let routing = self.ctx.pooler.routing.borrow();
        self.moving.is_some()
            || self.server.as_ref().is_some_and(|server| {
                self.session.is_between()
                    && (routing.holds(server.slot.pool.route_request.get()) || self.pool.paused.get())
                    && (routing.primary.is_none() || self.is_at_boundary())
            })
    }

    fn poll_client(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        if self.moving.is_some() || self.lease_wait_since.is_some() {
            self.watch_for_departure(cx)?;
        }
        let awaits = self.commit_lookup.is_some()
            || self.waiting.is_some()
            || self.termination.is_some()
            || self.moving.is_some();
        if awaits || self.session.is_inspecting() || !self.socket.is_drained() {
            return Ok(false);
        }
        if self.is_held() {
            // A client that has not used its server yet can release it.
            self.fresh = false;
            self.release();
            if self.server.is_some() {
                self.watch_for_departure(cx)?;
            }
            self.unread = true;
            return Ok(self.server.is_none());
        }
        if self.is_on_former_primary() {
            // A running request may still complete, but the former primary gets no more input. One that needs
            // input fails when the next term opens, even if the same member leads it.
            let is_term_open = self.ctx.pooler.routing.borrow().primary.is_some();
            return if self.session.completes_without_input() || self.session.is_busy() && !is_term_open {
                Ok(false)
            } else {
                self.lose(cx, ConnectionLoss::Silent, None).map(|()| true)
            };
        }
        // Wait for a cancel request in flight, so that it cannot hit the client's next request.
        let late = |s: &PooledServer| s.cancels.get() > 0 && !self.session.is_busy();
        if self.server.as_ref().is_some_and(|s| !s.socket.is_drained() || late(s)) {
            return Ok(false);
        }
        self.release();
        if self.leaving && self.session.is_at_pipeline_boundary() {
            // A pipelining client always has another request.
            self.send_diagnostic(cx, &Diagnostic::fatal("57P01", ADMIN_SHUTDOWN_MESSAGE));
            return Err(SessionEnd);
        }
        let mut progressed = std::mem::take(&mut self.unread) && !self.socket.input.filled().is_empty();
        if !progressed {
            // Input would be buffered without limit, and an EOF would drop the requests that wait for this server.
            if (self.stalled || self.session.owes_commit()) && self.server.is_some() {
                return Ok(false);
            }
            match self.socket.poll_fill_registered(cx) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(0) | Err(_)) => return Err(SessionEnd),
                Poll::Ready(Ok(_)) => progressed = true,
            }
        }
        // Check the read lease after the request has arrived and before any of it is forwarded.
        if self.server.is_some() && !self.may_use_server(cx)? {
            return Ok(false);
        }
        self.take_from_client(cx)?;
        Ok(progressed && self.lease_wait_since.is_none())
    }

    /// Whether the buffered input may go to the server that the client already has.
    #[inline]
    fn may_use_server(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        let mut begins_read = self.reader.is_some() && !self.fresh;
        if begins_read && self.session.is_between() {
            self.update_fresh_reads();
        } else if begins_read {
            begins_read = self.has_fresh_reads() && self.session.binds_described(self.socket.input.filled());
        }
        Ok(self.check_lease(cx)? && (!begins_read || self.check_freshness(cx)?))
    }

    fn take_from_client(&mut self, cx: &mut Context<'_>) -> Result<(), SessionEnd> {
        // Fast path: assign a server first if a complete request is buffered.
        let asks = self.server.is_none() && self.session.asks_for_server(self.socket.input.filled());
        if asks && !self.try_assign_server(cx)? {
            return Ok(());
        }
        let mut pin_policy = self.take_pin_policy();
        loop {
            let (step, sent) = self.feed(cx, pin_policy)?;
            if sent.is_err() {
                // Read any error that the server sent before the connection failed.
                if !self.read_server(cx)? && self.server.is_some() {
                    self.lose(cx, ConnectionLoss::Silent, None)?;
                }
                return Ok(());
            }
            (self.socket.whole, self.stalled) = (0, step == ClientStep::Wait);
            if step != ClientStep::NeedsServer {
                self.lease_wait_since = None;
            }
            match step {
                ClientStep::More => return Ok(()),
                ClientStep::Whole(n) => {
                    self.socket.whole = n;
                    return Ok(());
                }
                // The input is processed again after the server's next reply.
                ClientStep::Wait => {
                    self.sent_terminate = self.socket.input.filled().first() == Some(&wire::front::TERMINATE);
                    return Ok(());
                }
                ClientStep::End => {
                    self.sent_terminate = true;
                    return Err(SessionEnd);
                }
                ClientStep::NeedsPin => match self.request_pin() {
                    Some(decided) => pin_policy = decided,
                    None => return Ok(()),
                },
                ClientStep::NeedsServer => {
                    if !self.try_assign_server(cx)? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Assigns a server or queues the client, and returns whether the input can be processed now.
    fn try_assign_server(&mut self, cx: &mut Context<'_>) -> Result<bool, SessionEnd> {
        self.update_fresh_reads();
        if !self.check_lease(cx)? {
            return Ok(false);
        }
        if self.reader.is_some() {
            return self.route_read(cx);
        }
        match self.pool.try_get_for(&self.session, self.socket.input.filled()) {
            Some(server) => self.link(cx, server)?,
            None => self.wait_in(&self.pool.clone(), None),
        }
        Ok(self.waiting.is_none())
    }

    /// Takes any connection of `pool`, or joins its queue.
    fn acquire(&mut self, cx: &mut Context<'_>, pool: &Rc<Pool>) -> Result<(), SessionEnd> {
        match pool.try_get(Some(&self.session)) {
            Some(server) => return self.link(cx, server),
            None => self.wait_in(pool, None),
        }
        Ok(())
    }

    /// Joins the queue of `pool`, for a connection to `server` or to any.
    fn wait_in(&mut self, pool: &Rc<Pool>, server: Option<&Rc<str>>) {
        if let Some(waiter) = self.begin_wait(pool.counts().2, server) {
            pool.wait(&waiter);
        }
    }

    /// Makes the request wait behind `ahead` others, or refuses it if that exceeds a limit.
    fn begin_wait(&mut self, ahead: usize, server: Option<&Rc<str>>) -> Option<Rc<Waiter>> {
        let hold = &self.ctx.config.hold;
        if ahead >= hold.clients_max {
            self.refuse("53300", "too many clients are waiting for a server connection (hold.clients_max)");
            return None;
        }
        let buffered_bytes = self.socket.input.filled().len();
        let Some(held) = HeldBytes::take(&self.ctx.pooler.global, buffered_bytes, hold.bytes_max) else {
            let message =
                "statements waiting for a server connection exceed the memory limit (hold.bytes_max)";
            self.refuse("53200", message);
            return None;
        };
        self.socket.input.park();
        let waiter = Waiter::at(&self.control, server.map(|server| (server, &self.ctx.pooler.loads)));
        waiter.held.replace(Some(held));
        self.waiting = Some(waiter.clone());
        Some(waiter)
    }

    #[cold]
    fn refuse(&mut self, code: &str, message: &str) {
        self.session.refuse(Diagnostic::error(code, message));
        self.unread = true;
        self.control.give(ClientSignal::Wake);
    }

    fn feed(
        &mut self,
        cx: &mut Context<'_>,
        pin_policy: PinPolicy,
    ) -> Result<(ClientStep, io::Result<()>), SessionEnd> {
        let ctx = self.ctx.clone();
        let mut out = ctx.out.borrow_mut();
        out.clear();
        let mut statement_cache = ctx.statement_cache.borrow_mut();
        let is_stalled = self.stalled && !self.fresh;
        let window = self.window.update(ctx.pooler.now.get(), self.session.counts().answers, is_stalled);
        let stops = !self.fresh && self.needs_boundary() || self.has_fresh_reads();
        self.session.limit_pipeline(if stops { 1 } else { window });
        let source = self.socket.input.filled();
        let backend = self.server.as_mut().map(|s| &mut s.backend);
        self.session.set_pin_policy(pin_policy);
        let was_busy = self.session.is_busy();
        let taken = self.session.front(&mut statement_cache, backend, source, &mut out);
        if let Some(statement) = self.session.take_administration() {
            self.pool.expect_administration(statement);
        }
        let sent = match self.server.as_mut() {
            Some(server) => {
                if !was_busy && self.session.owes_commit() {
                    server.begin_sent = Some(Instant::now());
                }
                // A client that asks for a pin must keep its connection and its place, although a reset was sent.
                let has_only_asked = taken.step == ClientStep::NeedsPin && taken.bytes == 0;
                self.fresh &= out.to_server.is_empty() && out.to_client.is_empty() || has_only_asked;
                server.socket.send(cx, &out.to_server, source)
            }
            None => Ok(()),
        };
        if taken.bytes > 0 {
            self.delayed = None;
        }
        self.socket.input.consume(taken.bytes);
        self.pool.totals.add(PoolStat::Received, taken.bytes as u64);
        self.socket.send(cx, &out.to_client, &[]).map_err(|_| SessionEnd)?;
        Ok((taken.step, sent))
    }
}
