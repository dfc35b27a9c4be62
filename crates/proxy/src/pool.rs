//! A pool of server connections for one database, user and target, with its queue of waiting clients.
//!
//! Clients are served in order of arrival, within a few milliseconds across threads (see `shared`).
//! Connections to a server that is no longer eligible are closed instead of being reused.

mod access;
pub(crate) mod backoff;
mod balance;
pub(crate) mod context;
mod database_locks;
pub(crate) mod exports;
pub(crate) mod failures;
mod functions;
pub(crate) mod gates;
pub(crate) mod global;
mod idle;
mod last_insert;
mod lifetime;
mod load;
mod login_catalogs;
pub(crate) mod login_check;
pub(crate) mod open;
mod outage;
pub(crate) mod parameter_cache;
mod pinned;
pub(crate) mod pooled;
pub(crate) mod position_waits;
mod positions;
mod reader_queue;
mod reserve;
mod scheduling;
pub(crate) mod server_info;
mod server_usage;
pub(crate) mod session_move;
pub(crate) mod shared;
pub(crate) mod shared_scheduler;
mod slow_start;
mod terminations;
mod transfer;
pub(crate) mod wait_timeout;
pub(crate) mod waiter;
mod warm;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use route::{FunctionCache, Session};

use self::backoff::Backoff;
use self::context::PoolContext;
use self::database_locks::LockWatch;
use self::idle::IdleServers;
use self::load::LoadGuard;
use self::pooled::{PoolSlot, PooledServer};
use self::shared::SharedPool;
use self::shared_scheduler::Ticket;
use self::slow_start::SlowStart;
use self::waiter::{WaitGuard, Waiter};
use self::warm::WarmServers;
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::{PoolTotals, micros};
use crate::config::Config;
use crate::config::database::{ReservePool, Retention};
use crate::config::target::Target;
use crate::config::timeouts::Timeouts;
use crate::server::login::TOO_MANY_CONNECTIONS;
use crate::server::{ConnectError, connect_query, relayed};
use crate::topology::routing::{RouteRequest, Routing, is_same};

/// The timeout for DISCARD ALL and the `connect_query` that follows it.
const RESET_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PoolKey {
    pub database: String,
    pub user: String,
    pub target: Target,
}

pub struct Pool {
    pub key: PoolKey,
    /// Selects the servers that the pool may use.
    pub route_request: Cell<RouteRequest>,
    /// The database's name at its servers.
    pub dbname: RefCell<String>,
    /// The state shared with the same pool on other threads.
    pub share: Arc<SharedPool>,
    pub totals: PoolTotals,
    ctx: Weak<PoolContext>,
    pub(crate) idle: IdleServers,
    pub(crate) waiters: RefCell<VecDeque<Rc<Waiter>>>,
    /// Connections that exist or are being opened.
    total: Cell<usize>,
    pub(crate) opening: Cell<usize>,
    /// A server with more than its share of the load, and the one to which a reader should move from there.
    imbalance: RefCell<Option<(Rc<str>, Rc<str>)>>,
    /// The server to which `reopen` connects on the next tick.
    reopens_at: RefCell<Option<(Rc<str>, terminations::Reopen)>>,
    /// Connections to standbys, kept for use after a failover.
    pub(crate) warm: WarmServers,
    pub(crate) slow_start: SlowStart,
    lock_watch: LockWatch,
    /// Set by PAUSE or KILL.
    pub paused: Cell<bool>,
    /// Requests to the primary require a read lease.
    pub strict: Cell<bool>,
    ticket: Ticket,
    /// The tick in which the pool last had all threads close idle connections for it, unless that has helped.
    asked_for_room: Cell<Option<Instant>>,
    pub retention: Cell<Retention>,
    pub reserve: Cell<ReservePool>,
    pub timeouts: Cell<Timeouts>,
    /// The servers at which a login has recently failed.
    pub backoff: Backoff,
    pub functions: Rc<RefCell<FunctionCache>>,
    /// The configuration turns fresh reads on for the pool's clients.
    pub fresh_reads: Cell<bool>,
}

impl Pool {
    #[must_use]
    pub fn new(ctx: &Rc<PoolContext>, key: PoolKey) -> Rc<Self> {
        let config: &Config = &ctx.config;
        let entry = config.database(&key.database);
        let dbname = entry.dbname(&key.database).to_string();
        let share = ctx.global.share(&key, config.pool_size(&key.database, &key.user));
        let idle = IdleServers::new(share.clone(), ctx.index);
        Rc::new(Self {
            strict: Cell::new(entry.is_strict(config)),
            route_request: Cell::new(RouteRequest::of(config, &key.database, key.target)),
            dbname: RefCell::new(dbname),
            share,
            totals: PoolTotals::default(),
            ctx: Rc::downgrade(ctx),
            idle,
            waiters: RefCell::default(),
            total: Cell::new(0),
            opening: Cell::new(0),
            imbalance: RefCell::default(),
            reopens_at: RefCell::default(),
            warm: WarmServers::default(),
            slow_start: SlowStart::default(),
            lock_watch: LockWatch::new(),
            paused: Cell::new(ctx.global.admin.is_paused(&key.database)),
            ticket: Ticket::new(&ctx.global.scheduler),
            asked_for_room: Cell::default(),
            retention: Cell::new(config.retention(&key.database)),
            reserve: Cell::new(config.reserve(&key.database, &key.user)),
            timeouts: Cell::new(config.timeouts(&key.database, &key.user)),
            backoff: Backoff::default(),
            functions: Rc::new(functions::cache(ctx, &key).into()),
            fresh_reads: Cell::new(config.has_fresh_reads(&key.database, &key.user)),
            key,
        })
    }

    #[must_use]
    pub fn context(&self) -> Option<Rc<PoolContext>> {
        self.ctx.upgrade()
    }

    /// The numbers of all connections, idle connections and waiting clients on this thread.
    #[must_use]
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.total.get(), self.idle.count(), self.waiters.borrow().len())
    }

    #[must_use]
    pub fn longest_wait_ms(&self) -> u64 {
        let since = self.waiters.borrow().front().map(|w| w.since.elapsed());
        since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }

    /// Takes an idle connection, unless other clients are already waiting.
    pub fn try_get(&self, session: Option<&Session>) -> Option<Box<PooledServer>> {
        if !self.waiters.borrow().is_empty() {
            return None;
        }
        self.take_idle(session)
    }

    fn take_idle(&self, session: Option<&Session>) -> Option<Box<PooledServer>> {
        let ctx = self.ctx.upgrade()?;
        let routing = ctx.routing.borrow();
        if routing.holds(self.route_request.get()) || self.paused.get() {
            return None;
        }
        let choose = routing.candidates(self.route_request.get()).len() > 1;
        loop {
            let server = match session {
                Some(session) if self.idle.has_reserved_for(session) => {
                    self.idle.take_reserved(|server| session.is_own(&server.backend))
                }
                _ if choose => self.idle.least(&ctx.loads),
                Some(session) => self.idle.best_for(session),
                None => self.idle.pop(),
            }?;
            if let Some(server) = self.check_out(&routing, server) {
                if choose {
                    ctx.loads.record_choice(&server.load);
                }
                return Some(server);
            }
        }
    }

    /// Marks an idle connection as in use, or closes it if it can no longer be used.
    #[inline]
    fn check_out(&self, routing: &Routing, mut server: Box<PooledServer>) -> Option<Box<PooledServer>> {
        let request = self.route_request.get();
        if !routing.admits(request, &server.address) || !server.is_usable() || self.is_retired(&server) {
            return None;
        }
        // The connection is idle, so its next transaction belongs to the current term.
        server.backend.term = routing.term;
        server.was_primary =
            routing.primary_for(request).is_some_and(|primary| is_same(primary, &server.address));
        server.in_use = Some(LoadGuard::of(&server.load));
        Some(server)
    }

    /// Joins the queue. The waiter is woken when it has a connection or an error.
    pub fn wait(self: &Rc<Self>, waiter: &Rc<Waiter>) {
        self.waiters.borrow_mut().push_back(waiter.clone());
        self.serve_queue();
    }

    /// Waits in the queue for a connection.
    pub async fn get(self: &Rc<Self>) -> Result<Box<PooledServer>, ConnectError> {
        if let Some(server) = self.try_get(None) {
            return Ok(server);
        }
        let control = Rc::new(ClientControl::default());
        let waiter = Waiter::new(&control);
        self.wait(&waiter);
        // Leave the queue if this future is dropped, so that no connection is assigned to it.
        let _leaves = WaitGuard(&waiter);
        std::future::poll_fn(|cx| {
            control.register_waker(cx.waker());
            let _ = control.take(ClientSignal::Wake);
            waiter.result.borrow_mut().take().map_or(std::task::Poll::Pending, std::task::Poll::Ready)
        })
        .await
    }

    /// Releases a connection, which goes to the next waiter, becomes idle or is closed.
    pub fn give_back(self: &Rc<Self>, mut server: Box<PooledServer>) {
        let Some(ctx) = self.ctx.upgrade() else { return };
        let admitted = self.may_keep(&ctx.routing.borrow(), &server);
        server.in_use = None;
        let old = self.retention.get().is_old(server.opened, ctx.now.get());
        server.info.client.set(0);
        server.info.pinned_since.set(None);
        if let Some(grant) = server.slot.grant() {
            grant.unpin();
        }
        if server.reserved_until.is_some() && server.backend.clean && admitted && !self.is_unwanted(&server) {
            self.idle.reserve(server);
            if self.slow_start.is_active() && self.has_waiters() {
                self.slow_start.record_transaction();
                self.serve_queue();
            }
            return;
        }
        let too_many = self.share.taken() > self.max_size();
        let unwanted = self.is_unwanted(&server) || self.paused.get() || too_many;
        if !server.backend.clean || !admitted || old || unwanted {
            if old || !server.backend.clean {
                self.replace_if_last(&ctx, &server);
            }
            drop(server);
            return;
        }
        if self.share.access.claim() {
            return self.check_on(ctx, server);
        }
        server.used = ctx.now.get();
        if ctx.global.scheduler.is_contended() && self.must_yield(&ctx, &server) {
            return;
        }
        // While logins are paced after a promotion, serve this thread's waiters first. Handing a TLS
        // connection to another thread would close it and cost a new login.
        let oldest = || self.oldest(&ctx).map(|since| if self.slow_start.is_active() { 0 } else { since });
        if let Some(thread) = self.share.next_elsewhere(ctx.index, Some(&server.address), oldest) {
            return self.hand_over(&ctx, server, thread);
        }
        if self.has_waiters() {
            self.slow_start.record_transaction();
            self.idle.push(server);
            return self.serve_queue();
        }
        self.rest(server);
    }

    /// Whether a client should release `server` at its next transaction boundary, even if it has further requests.
    #[inline]
    pub fn wants_back(&self, ctx: &PoolContext, server: &PooledServer) -> bool {
        let is_contended = self.has_waiters() || self.share.is_asked() || ctx.global.scheduler.is_contended();
        is_contended
            || !self.may_keep(&ctx.routing.borrow(), server)
            || self.is_unwanted(server)
            || self.retention.get().is_old(server.opened, ctx.now.get())
            || self.share.taken() > self.max_size()
    }

    /// Adds a connection to the idle list, or closes it if the pool is paused.
    pub(crate) fn rest(&self, server: Box<PooledServer>) {
        if !self.paused.get() {
            self.idle.push(server);
        }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.borrow().is_empty()
    }

    /// When the oldest waiter joined the queue, in microseconds since startup.
    pub(crate) fn oldest(&self, ctx: &PoolContext) -> Option<u64> {
        let waiters = self.waiters.borrow();
        let first = waiters.iter().find(|w| !w.is_abandoned.get())?;
        Some(micros(first.since.saturating_duration_since(ctx.global.started)))
    }

    /// Runs DISCARD ALL on the connection of a session-mode client, and then releases it.
    pub async fn reset(self: Rc<Self>, mut server: Box<PooledServer>) {
        let Some(ctx) = self.context() else { return };
        let reset = async {
            server.reset().await?;
            connect_query::run(&ctx.config, &self.key.database, &mut server)
                .await
                .map_err(|r| io::Error::other(r.message))
        };
        match tokio::time::timeout(RESET_TIMEOUT, reset).await {
            Ok(Ok(())) => self.give_back(server),
            Ok(Err(why)) => tracing::debug!(%why, "could not reset server connection"),
            Err(_) => tracing::debug!("timed out resetting server connection"),
        }
    }

    /// Serves the queue with idle connections from any thread, and opens more if needed.
    pub fn serve_queue(self: &Rc<Self>) {
        self.serve(true);
    }

    /// Assigns connections to waiting clients. If `borrows` is true, asks other threads for their idle
    /// connections before opening new ones.
    pub(crate) fn serve(self: &Rc<Self>, borrows: bool) {
        self.ticket.renew(|| self.assign_or_open(borrows));
    }

    fn assign_or_open(self: &Rc<Self>, borrows: bool) {
        let Some(ctx) = self.ctx.upgrade() else { return };
        let has_readers = self.key.target != Target::Primary;
        if has_readers {
            self.assign_to_readers(&ctx);
        }
        loop {
            self.drop_abandoned();
            if self.waiters.borrow().is_empty() {
                return self.publish_waiters(&ctx, false);
            }
            if has_readers {
                break;
            }
            let Some(server) = self.take_idle(None) else { break };
            let first = self.waiters.borrow_mut().pop_front();
            match first {
                Some(first) => first.give(Ok(server)),
                None => return,
            }
        }
        // Transferring an idle connection is faster than opening one.
        let borrows = borrows && self.share.idle_elsewhere(ctx.index);
        if !borrows {
            self.open_missing(&ctx);
        }
        self.publish_waiters(&ctx, borrows);
    }

    /// The first waiter for which no login is under way.
    fn first_unserved(&self) -> Option<Rc<Waiter>> {
        self.waiters
            .borrow()
            .iter()
            .filter(|waiter| !waiter.is_abandoned.get())
            .nth(self.opening.get())
            .cloned()
    }

    /// Removes abandoned waiters from the head of the queue. `sweep` handles the rest on each tick.
    fn drop_abandoned(&self) {
        let mut waiters = self.waiters.borrow_mut();
        while waiters.pop_front_if(|w| w.is_abandoned.get()).is_some() {}
    }

    /// Removes all abandoned waiters.
    pub(crate) fn sweep(&self) {
        self.waiters.borrow_mut().retain(|w| !w.is_abandoned.get());
    }

    fn open_missing(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        loop {
            let full = self.share.taken() >= self.max_size();
            let missing = !full && self.eligible_waiters() > self.opening.get();
            if !missing || self.defers_login() || !self.open_one(ctx) {
                return;
            }
        }
    }

    /// Starts opening a server connection if routing, backoff and the connection limits allow it. Returns
    /// whether it did.
    pub(crate) fn open_one(self: &Rc<Self>, ctx: &Rc<PoolContext>) -> bool {
        if !self.may_open(ctx) {
            return false;
        }
        let least = {
            let routing = ctx.routing.borrow();
            if routing.holds(self.route_request.get()) {
                return false;
            }
            let (now, under_way) = (Instant::now(), self.opening.get());
            let wanted = self.first_unserved().and_then(|waiter| self.server_of(&routing, &waiter));
            let candidates =
                wanted.as_ref().map_or(routing.candidates(self.route_request.get()), std::slice::from_ref);
            ctx.loads.least(candidates.iter().filter(|a| self.backoff.may_try(a, now, under_way)))
        };
        // If every server is in backoff, the queue is served again when a backoff ends.
        let Some((address, load)) = least else { return false };
        let Some(slot) = self.take_permit(ctx, &address) else { return false };
        ctx.loads.record_choice(&load);
        self.open(ctx, &address, PoolSlot::of(self, &address, slot));
        true
    }

    pub(crate) fn open(self: &Rc<Self>, ctx: &Rc<PoolContext>, address: &Rc<str>, slot: PoolSlot) {
        self.opening.set(self.opening.get() + 1);
        // Logins that wait for a directory server have their own limit, so that they delay no other pool.
        let login = (!self.share.credential.lock().needs_directory()).then(|| ctx.log_in());
        let opening = LoadGuard::login(&ctx.loads.of(address));
        let (pool, ctx, address) = (self.clone(), ctx.clone(), address.clone());
        tokio::task::spawn_local(async move {
            let begun = Instant::now();
            let opened = tokio::select! {
                opened = open::open(&ctx, &pool, address.clone(), slot) => opened,
                error = pool.until_ineligible(&ctx, &address) => Err(error),
            };
            drop((login, opening));
            pool.opening.set(pool.opening.get() - 1);
            let pause = match opened {
                Ok(server) => {
                    pool.backoff.succeeded(&address);
                    open::record_success(&ctx, &address);
                    pool.opened(server);
                    None
                }
                Err(error) => {
                    tracing::debug!(database = %pool.key.database, why = %error.message, "could not open server connection");
                    if !error.is_fatal && error.code != relayed::RETRY_IN_POOL
                        || error.is_connection_failure()
                    {
                        (ctx.on_login_failure)(&address);
                        open::record_failure(&ctx, &pool, &address, begun, &error);
                    }
                    if error.code == TOO_MANY_CONNECTIONS {
                        pool.note_refusal(&ctx, &address, &error.message);
                    }
                    // The waiting clients may have been routed elsewhere meanwhile.
                    if error.is_fatal && ctx.routing.borrow().admits(pool.route_request.get(), &address) {
                        pool.explain_refusal(&ctx, &address, &error);
                        pool.login_refused(&error);
                    }
                    Some(pool.backoff.failed(&address, begun, Instant::now()))
                }
            };
            // End any catalog check that client logins are waiting for. Either the new connection has just
            // read the catalogs, or the pool has no connection with which to read them.
            if pause.is_none() || pool.share.taken() == 0 {
                pool.share.access.finish(Instant::now());
            }
            ctx.serve_queues();
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
                ctx.serve_queues_soon();
            }
        });
    }

    pub(crate) fn opened(self: &Rc<Self>, server: Box<PooledServer>) {
        self.share.parameters.opened(&server.backend.reported);
        if self.is_retired(&server) {
            return;
        }
        // `rest` closes the connection if the pool was paused during the login.
        self.rest(server);
        self.serve_queue();
    }

    /// Takes a slot for a replication connection, closing an idle connection if the pool is full. `client` is the
    /// place and the arrival time of the client that waits for it.
    pub(crate) fn take_slot(
        self: &Rc<Self>,
        address: &Rc<str>,
        client: (&Ticket, Instant),
    ) -> Option<PoolSlot> {
        let ctx = self.ctx.upgrade()?;
        if self.paused.get() {
            client.0.withdraw();
            return None;
        }
        if self.share.taken() >= self.share.capacity() && !self.close_oldest() {
            let key = self.key.clone();
            ctx.threads.post_others(ctx.index, move |ctx| {
                let _ = ctx.existing_pool(&key).map(|pool| pool.close_oldest());
            });
        }
        let mut permit = None;
        client.0.renew(|| permit = self.take_permit_for(&ctx, scheduling::NO_SERVER, Some(client)));
        permit.map(|permit| PoolSlot::of(self, address, permit))
    }

    /// Counts a connection to `address` that exists or is being opened.
    pub(crate) fn slot_taken(&self, address: &Rc<str>) {
        self.total.set(self.total.get() + 1);
        self.share.distribution.change(address, 1);
    }

    /// Records that a connection was closed or moved to another thread.
    pub(crate) fn slot_freed(&self, address: &Rc<str>) {
        self.total.set(self.total.get() - 1);
        self.share.distribution.change(address, -1);
        let Some(ctx) = self.ctx.upgrade() else { return };
        ctx.global.capacity_changed.notify_waiters();
        if ctx.global.scheduler.is_contended() {
            ctx.global.serve_all_queues_soon();
        }
        ctx.serve_queues_soon();
        if let Some(thread) = self.share.next_elsewhere(ctx.index, None, || self.oldest(&ctx)) {
            let key = self.key.clone();
            ctx.threads.post(thread, move |ctx| ctx.pool(&key).serve_queue());
        }
    }

    /// Closes the least recently used idle connection, and returns whether there was one.
    pub fn close_oldest(&self) -> bool {
        self.idle.oldest().map(PooledServer::discard).is_some()
    }

    pub fn close_idle(&self) {
        self.warm.close();
        self.close_reserved(|_| true);
        self.idle.take().into_iter().for_each(PooledServer::discard);
    }

    /// The pool of the same user and database with another target.
    #[must_use]
    pub fn sibling(self: &Rc<Self>, ctx: &Rc<PoolContext>, target: Target) -> Rc<Self> {
        if self.key.target == target {
            return self.clone();
        }
        let other = ctx.pool(&PoolKey { target, ..self.key.clone() });
        // Keep the other pool's credential if it has clients, who may have logged in with a newer password.
        if other.share.clients() == 0 || other.share.credential.lock().is_empty() {
            let credential = self.share.credential.lock().clone();
            *other.share.credential.lock() = credential;
        }
        other
    }
}
