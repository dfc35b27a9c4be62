//! Connections to servers for one user, database and kind of work, and who waits for one.
//!
//! First come, first served. A connection that is given back goes to whoever
//! waits longest; nobody overtakes, but for a few milliseconds between threads
//! (`share`). Connections that lead to a server which does not lead any more are
//! closed and not given out.

mod access;
pub(crate) mod backoff;
mod balance;
pub(crate) mod context;
mod database_locks;
pub(crate) mod gates;
pub(crate) mod global;
mod idle;
mod lifetime;
mod limits;
mod load;
mod login_check;
pub(crate) mod open;
mod outage;
pub(crate) mod parameter_cache;
mod pinned;
pub(crate) mod pooled;
mod reserve;
pub(crate) mod server_info;
pub(crate) mod session_move;
pub(crate) mod shared;
mod slow_start;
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
use self::slow_start::SlowStart;
use self::waiter::{WaitGuard, Waiter};
use self::warm::WarmServers;
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::{PoolTotals, micros};
use crate::config::Config;
use crate::config::database::{ReservePool, Retention};
use crate::config::target::Target;
use crate::config::timeouts::Timeouts;
use crate::server::{ConnectError, connect_query};
use crate::topology::routing::{RouteRequest, is_same};

/// Longest that DISCARD ALL may take.
const RESET_TIMEOUT: Duration = Duration::from_secs(5);

/// Whose connections.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PoolKey {
    pub database: String,
    pub user: String,
    pub target: Target,
}

pub struct Pool {
    pub key: PoolKey,
    /// Where they lead.
    pub wants: Cell<RouteRequest>,
    /// The database's name at its servers.
    pub dbname: RefCell<String>,
    /// What it has in common with the same pool on other threads.
    pub share: Arc<SharedPool>,
    /// What was done here.
    pub totals: PoolTotals,
    ctx: Weak<PoolContext>,
    pub(crate) idle: IdleServers,
    pub(crate) waiters: RefCell<VecDeque<Rc<Waiter>>>,
    /// Connections that exist or are being opened.
    total: Cell<usize>,
    pub(crate) opening: Cell<usize>,
    /// A server that has more than its share: the next connection to it that comes back is not kept.
    pub(crate) shed: RefCell<Option<Rc<str>>>,
    /// Connections to standbys, for when one of them leads.
    pub(crate) warm: WarmServers,
    pub(crate) slow_start: SlowStart,
    lock_watch: LockWatch,
    /// Stands still on request (PAUSE).
    pub paused: Cell<bool>,
    /// What its clients say goes to the leader only while a lease says that it leads.
    pub strict: Cell<bool>,
    /// When it was last looked whether it must make room for other pools.
    pub(crate) yielded: Cell<Instant>,
    /// How old its connections may become, and how few they may be.
    pub age: Cell<Retention>,
    /// Connections on top of its size, for those who have waited for long.
    pub reserve: Cell<ReservePool>,
    /// What its clients may take.
    pub timeouts: Cell<Timeouts>,
    /// Addresses that have just refused it.
    pub backoff: Backoff,
    pub functions: Rc<RefCell<FunctionCache>>,
    /// Whether statements that would pin another client are refused.
    pub refuses_pins: Cell<bool>,
    /// When a reader last made the primary flush its WAL.
    pub flushed_wal: Cell<Option<Instant>>,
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
            wants: Cell::new(RouteRequest::of(config, &key.database, key.target)),
            dbname: RefCell::new(dbname),
            share,
            totals: PoolTotals::default(),
            ctx: Rc::downgrade(ctx),
            idle,
            waiters: RefCell::default(),
            total: Cell::new(0),
            opening: Cell::new(0),
            shed: RefCell::default(),
            warm: WarmServers::default(),
            slow_start: SlowStart::default(),
            lock_watch: LockWatch::new(),
            paused: Cell::new(ctx.global.admin.is_paused(&key.database)),
            yielded: Cell::new(Instant::now()),
            age: Cell::new(config.age(&key.database)),
            reserve: Cell::new(config.reserve(&key.database, &key.user)),
            timeouts: Cell::new(config.timeouts(&key.database, &key.user)),
            backoff: Backoff::default(),
            functions: Rc::default(),
            refuses_pins: Cell::new(false),
            flushed_wal: Cell::new(None),
            key,
        })
    }

    /// The context that it belongs to, unless that is gone.
    #[must_use]
    pub fn context(&self) -> Option<Rc<PoolContext>> {
        self.ctx.upgrade()
    }

    /// Connections that exist, that are idle, and clients that wait.
    #[must_use]
    pub fn counts(&self) -> (usize, usize, usize) {
        (self.total.get(), self.idle.count(), self.waiters.borrow().len())
    }

    /// How long the first in the queue waits.
    #[must_use]
    pub fn longest_wait_ms(&self) -> u64 {
        let since = self.waiters.borrow().front().map(|w| w.since.elapsed());
        since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }

    /// A connection, if one is there for whoever comes now.
    pub fn try_get(&self, session: Option<&Session>) -> Option<Box<PooledServer>> {
        if !self.waiters.borrow().is_empty() {
            return None;
        }
        self.take_idle(session)
    }

    fn take_idle(&self, session: Option<&Session>) -> Option<Box<PooledServer>> {
        let ctx = self.ctx.upgrade()?;
        let routing = ctx.routing.borrow();
        if routing.holds(self.wants.get()) || self.paused.get() {
            return None;
        }
        let choose = routing.candidates(self.wants.get()).len() > 1;
        loop {
            let mut server = match session {
                _ if choose => self.idle.least(&ctx.loads),
                Some(session) => self.idle.best_for(session),
                None => self.idle.pop(),
            }?;
            let current = !self.is_retired(&server);
            if current && routing.admits(self.wants.get(), &server.address) && server.is_alive() {
                // From now on it works in this term; whatever it did before is over.
                server.backend.term = routing.term;
                server.led = routing
                    .primary_for(self.wants.get())
                    .is_some_and(|primary| is_same(primary, &server.address));
                server.in_use = Some(LoadGuard::of(&server.load));
                if choose {
                    ctx.loads.took(&server.load);
                }
                return Some(server);
            }
        }
    }

    /// Stands in the queue; `control` is told when something came of it.
    pub fn wait(self: &Rc<Self>, control: &Rc<ClientControl>) -> Rc<Waiter> {
        let waiter = Waiter::new(control);
        self.waiters.borrow_mut().push_back(waiter.clone());
        self.pump();
        waiter
    }

    /// A connection, as soon as there is one, in the order of the queue.
    pub async fn get(self: &Rc<Self>) -> Result<Box<PooledServer>, ConnectError> {
        if let Some(server) = self.try_get(None) {
            return Ok(server);
        }
        let control = Rc::new(ClientControl::default());
        let waiter = self.wait(&control);
        // Whoever stops waiting must not be given a connection that nobody takes.
        let _leaves = WaitGuard(&waiter);
        std::future::poll_fn(|cx| {
            control.wakes(cx.waker());
            let _ = control.take(ClientSignal::Wake);
            waiter.got.borrow_mut().take().map_or(std::task::Poll::Pending, std::task::Poll::Ready)
        })
        .await
    }

    /// Gives a connection back. It goes to the next in the queue, or rests.
    pub fn give_back(self: &Rc<Self>, mut server: Box<PooledServer>) {
        let Some(ctx) = self.ctx.upgrade() else { return };
        let admitted = ctx.routing.borrow().admits(self.wants.get(), &server.address);
        server.in_use = None;
        let old = self.age.get().is_old(server.opened, ctx.now.get());
        server.info.client.set(0);
        server.info.pinned_since.set(None);
        let too_many = self.share.taken() > self.max_size();
        let unwanted = self.is_unwanted(&server) || self.paused.get() || too_many || self.is_shed(&server);
        if !server.backend.clean || !admitted || old || unwanted {
            drop(server);
            return;
        }
        if self.share.access.claim() {
            return self.check_on(ctx, server);
        }
        if ctx.must_yield(self) {
            drop(server);
            return ctx.threads.post_others(ctx.index, |ctx| ctx.pump_all());
        }
        // Moving a TLS connection closes it, so during a slow start this thread's clients come first.
        let oldest = || self.oldest(&ctx).map(|since| if self.slow_start.is_active() { 0 } else { since });
        if let Some(thread) = self.share.next_elsewhere(ctx.index, oldest) {
            return self.hand_over(&ctx, server, thread);
        }
        if self.has_waiters() {
            self.slow_start.record_transaction();
            self.idle.push(server);
            return self.pump();
        }
        server.used = ctx.now.get();
        self.rest(server);
    }

    /// A connection rests until somebody needs it; none does where an administrator has stopped the pool.
    pub(crate) fn rest(&self, server: Box<PooledServer>) {
        if !self.paused.get() {
            self.idle.push(server);
        }
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.borrow().is_empty()
    }

    /// Since when the first waits, in microseconds since the start.
    pub(crate) fn oldest(&self, ctx: &PoolContext) -> Option<u64> {
        let waiters = self.waiters.borrow();
        let first = waiters.iter().find(|w| !w.gone.get())?;
        Some(micros(first.since.saturating_duration_since(ctx.global.started)))
    }

    /// Gives a connection back that one client had for all its life: what only it could know goes.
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

    /// Serves the queue with what there is, here and on other threads, and opens what is missing.
    pub fn pump(self: &Rc<Self>) {
        self.serve(true);
    }

    /// Serves the queue; unless it `asks` other threads, what is missing is opened at once.
    pub(crate) fn serve(self: &Rc<Self>, asks: bool) {
        let Some(ctx) = self.ctx.upgrade() else { return };
        loop {
            self.drop_gone();
            if self.waiters.borrow().is_empty() {
                return self.publish_waiters(&ctx, false);
            }
            let Some(server) = self.take_idle(None) else { break };
            let first = self.waiters.borrow_mut().pop_front();
            match first {
                Some(first) => first.give(Ok(server)),
                None => return,
            }
        }
        // One that is there is sooner here than one that is to be opened.
        let asks = asks && self.share.idle_elsewhere(ctx.index);
        if !asks {
            self.open_missing(&ctx);
        }
        self.publish_waiters(&ctx, asks);
    }

    /// Those who have left go from the head of the queue; the rest of it, which may be long, is swept on the tick.
    fn drop_gone(&self) {
        let mut waiters = self.waiters.borrow_mut();
        while waiters.pop_front_if(|w| w.gone.get()).is_some() {}
    }

    /// Those who have left go from all of the queue.
    pub(crate) fn sweep(&self) {
        self.waiters.borrow_mut().retain(|w| !w.gone.get());
    }

    fn open_missing(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        loop {
            let full = self.share.taken() >= self.max_size();
            let missing = !full && self.wanting() > self.opening.get();
            if !missing || self.defers_login() || !self.open_one(ctx) {
                return;
            }
        }
    }

    /// Begins to open one connection more, if that may be now.
    pub(crate) fn open_one(self: &Rc<Self>, ctx: &Rc<PoolContext>) -> bool {
        if !self.may_open(ctx) {
            return false;
        }
        let least = {
            let routing = ctx.routing.borrow();
            if routing.holds(self.wants.get()) {
                return false;
            }
            let (now, under_way) = (Instant::now(), self.opening.get());
            let candidates = routing.candidates(self.wants.get()).iter();
            ctx.loads.least(candidates.filter(|a| self.backoff.may_try(a, now, under_way)))
        };
        // When the pause of the last of them is over, it is looked again.
        let Some((address, load)) = least else { return false };
        let Some(slot) = ctx.take_slot(self) else { return false };
        ctx.loads.took(&load);
        self.open(ctx, &address, PoolSlot::of(self, &address, slot));
        true
    }

    pub(crate) fn open(self: &Rc<Self>, ctx: &Rc<PoolContext>, address: &Rc<str>, slot: PoolSlot) {
        self.opening.set(self.opening.get() + 1);
        let (login, opening) = (ctx.log_in(), LoadGuard::login(&ctx.loads.of(address)));
        let (pool, ctx, address) = (self.clone(), ctx.clone(), address.clone());
        tokio::task::spawn_local(async move {
            let begun = Instant::now();
            let opened = tokio::select! {
                opened = open::open(&ctx, &pool, address.clone(), slot) => opened,
                error = pool.given_up(&ctx, &address) => Err(error),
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
                    if !error.ends || error.is_connection_failure() {
                        (ctx.on_login_failure)(&address);
                        open::record_failure(&ctx, &pool, &address, begun, &error);
                    }
                    // The waiting clients may have been routed elsewhere meanwhile.
                    if error.ends && ctx.routing.borrow().admits(pool.wants.get(), &address) {
                        pool.login_refused(&error);
                    }
                    Some(pool.backoff.failed(&address, begun, Instant::now()))
                }
            };
            // A new connection has read the catalogs, and a pool without connections cannot read them.
            if pause.is_none() || pool.share.taken() == 0 {
                pool.share.access.finish(Instant::now());
            }
            ctx.pump_all();
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
                ctx.pump_soon();
            }
        });
    }

    pub(crate) fn opened(self: &Rc<Self>, server: Box<PooledServer>) {
        self.share.parameters.opened(&server.backend.reported);
        if self.is_retired(&server) {
            return;
        }
        // It may have been stopped during the login.
        self.rest(server);
        self.pump();
    }

    /// A place for a connection to `address` that is for one client only, if there is room; an idle one makes room.
    pub(crate) fn take_slot(self: &Rc<Self>, address: &Rc<str>) -> Option<PoolSlot> {
        let ctx = self.ctx.upgrade()?;
        if self.paused.get() {
            return None;
        }
        if self.share.taken() >= self.share.capacity() && !self.close_oldest() {
            let key = self.key.clone();
            ctx.threads.post_others(ctx.index, move |ctx| {
                let _ = ctx.existing_pool(&key).map(|pool| pool.close_oldest());
            });
        }
        ctx.take_slot(self).map(|slot| PoolSlot::of(self, address, slot))
    }

    /// There is one connection more, or it is about to be opened, to a server at `address`.
    pub(crate) fn slot_taken(&self, address: &Rc<str>) {
        self.total.set(self.total.get() + 1);
        self.share.distribution.change(address, 1);
    }

    /// A connection is gone, or went to another thread.
    pub(crate) fn slot_freed(&self, address: &Rc<str>) {
        self.total.set(self.total.get() - 1);
        self.share.distribution.change(address, -1);
        let Some(ctx) = self.ctx.upgrade() else { return };
        ctx.global.emptied.notify_waiters();
        ctx.pump_soon();
        if let Some(thread) = self.share.next_elsewhere(ctx.index, || self.oldest(&ctx)) {
            let key = self.key.clone();
            ctx.threads.post(thread, move |ctx| ctx.pool(&key).pump());
        }
    }

    /// Closes the idle one that was unused longest; whether there was one.
    pub fn close_oldest(&self) -> bool {
        self.idle.oldest().is_some()
    }

    pub fn close_idle(&self) {
        self.warm.close();
        drop(self.idle.take());
    }

    /// The pool of the same user and database for another kind of work.
    #[must_use]
    pub fn sibling(self: &Rc<Self>, ctx: &Rc<PoolContext>, target: Target) -> Rc<Self> {
        if self.key.target == target {
            return self.clone();
        }
        let other = ctx.pool(&PoolKey { target, ..self.key.clone() });
        // Its own clients may have logged in with a newer password.
        if other.share.clients() == 0 || other.share.credential.lock().value.is_none() {
            let credential = self.share.credential.lock().clone();
            *other.share.credential.lock() = credential;
        }
        other
    }
}
