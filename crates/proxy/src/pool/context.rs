//! The pools of one thread, and the state that they share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use route::scheduler::Scheduler;

use super::global::GlobalPools;
use super::load::ServerLoads;
use super::position_waits::PositionQueries;
use super::server_info::ServerInfo;
use super::{Pool, PoolKey};
use crate::base::mailbox::Mailboxes;
use crate::base::stats::STATS_PERIOD;
use crate::config::Config;
use crate::config::live::LiveConfig;
use crate::net::stream::Stream;
use crate::server::dialer::Dialer;
use crate::server::tls::Connector;
use crate::topology::routing::{RouteRequest, Routing};

/// The limit on concurrent server logins across all threads. After a failover, all pools refill at once.
pub const LOGINS_MAX: usize = 16;

/// The number of warm connections to each standby, counted at most once in a pass over all pools.
pub type WarmCounts = BTreeMap<Rc<str>, usize>;

/// Called with a server's address when a login there fails. It may change the routing table before it returns.
pub type LoginFailureHook = Box<dyn Fn(&Rc<str>)>;

/// Owns one thread's pools, and gives them its configuration, routing table and dialer.
pub struct PoolContext {
    /// The number of this thread, from 0.
    pub index: usize,
    pub threads: Arc<Mailboxes<PoolContext>>,
    pub global: Arc<GlobalPools>,
    pub config: Rc<LiveConfig>,
    /// The time of the last tick.
    pub now: Cell<Instant>,
    pub routing: RefCell<Routing>,
    pub dialer: Dialer,
    /// When the current statistics period began, and the one before it.
    pub periods: Cell<(Instant, Instant)>,
    pub loads: ServerLoads,
    pub positions: PositionQueries,
    pub(super) on_login_failure: LoginFailureHook,
    pools: RefCell<BTreeMap<PoolKey, Rc<Pool>>>,
    servers: RefCell<Vec<Weak<ServerInfo>>>,
    server_id: Cell<u64>,
    /// Server logins in progress.
    logins: Cell<usize>,
}

/// Counts a server login as in progress until dropped.
pub struct LoginPermit(Rc<PoolContext>);

impl Drop for LoginPermit {
    fn drop(&mut self) {
        self.0.logins.set(self.0.logins.get() - 1);
    }
}

impl PoolContext {
    /// A context without pools, routing to the configured servers.
    pub fn new(
        index: usize,
        threads: Arc<Mailboxes<Self>>,
        global: Arc<GlobalPools>,
        dialer: Dialer,
        on_login_failure: LoginFailureHook,
    ) -> Self {
        if dialer.config.cluster.is_some() {
            global.scheduler.change(Scheduler::share_servers);
        }
        Self {
            index,
            threads,
            global,
            config: dialer.config.clone(),
            now: Cell::new(Instant::now()),
            routing: RefCell::new(Routing::configured(&dialer.config, BTreeSet::new())),
            dialer,
            periods: Cell::new((Instant::now(), Instant::now())),
            loads: ServerLoads::default(),
            positions: PositionQueries::default(),
            on_login_failure,
            pools: RefCell::default(),
            servers: RefCell::default(),
            server_id: Cell::new(0),
            logins: Cell::new(0),
        }
    }

    /// Advances the clock and does the periodic work of all pools. If `tidy` is true, also closes expired
    /// idle connections.
    pub fn tick(self: &Rc<Self>, tidy: bool) {
        self.now.set(Instant::now());
        self.count_pinned();
        self.loads.sample(self.index, &self.global.loads);
        self.positions.wake_readers();
        let mut warm_counts = WarmCounts::default();
        for pool in self.pools() {
            pool.maintain_functions(self);
            pool.end_reservations(|server| server.reserved_until <= Some(self.now.get()));
            pool.sweep();
            if pool.has_waiters() {
                pool.expire_waiters(self);
            }
            pool.check_balance(self);
            pool.maintain_min_size();
            self.config.hold.notify.into_iter().for_each(|notify| pool.send_wait_notices(notify));
            if tidy {
                pool.close_expired();
            }
            pool.reopen(self);
            pool.warm_up(self, &mut warm_counts);
        }
        if self.global.scheduler.is_contended() {
            self.serve_queues_soon();
        }
        if tidy {
            self.leave_room();
            self.loads.remove_unused();
            self.positions
                .known
                .borrow_mut()
                .retain(|address| self.routing.borrow().drainable.contains(address));
            self.servers.borrow_mut().retain(|s| s.strong_count() > 0);
            self.end_period();
        }
    }

    /// Expires the cached SQL function information of every pool that uses the same database as the given
    /// pool, on all threads.
    pub fn expire_functions(&self, changed: &Pool) {
        let dbname = changed.dbname.borrow().clone();
        let expire = move |ctx: &Self| {
            for pool in ctx.pools.borrow().values().filter(|pool| *pool.dbname.borrow() == dbname) {
                pool.functions.borrow_mut().expire();
            }
        };
        expire(self);
        self.threads.post_others(self.index, move |ctx| expire(ctx));
    }

    /// Applies a new configuration to the existing pools.
    pub fn reconfigure(&self, old: &Config, new: &Config) {
        for pool in self.pools() {
            let (database, user) = (&pool.key.database, &pool.key.user);
            let entry = new.database(database);
            pool.share.set_size(new.pool_size(database, user));
            pool.timeouts.set(new.timeouts(database, user));
            pool.route_request
                .set(RouteRequest { lag_ms_max: entry.lag_ms_max(new), ..pool.route_request.get() });
            pool.strict.set(entry.is_strict(new));
            pool.fresh_reads.set(new.has_fresh_reads(database, user));
            pool.reserve.set(new.reserve(database, user));
            pool.retention.set(new.retention(database));
            let dbname = entry.dbname(database).to_string();
            let other_query = old.connect_query(database) != new.connect_query(database);
            if pool.dbname.replace(dbname.clone()) != dbname || other_query {
                self.close_when_free(|server| Rc::ptr_eq(&server.pool, &pool));
            }
        }
    }

    /// The address of the primary's agent, if it is reachable.
    pub fn primary_agent(&self) -> Option<String> {
        self.dialer.agent_of(self.routing.borrow().primary.as_ref()?)
    }

    /// Replaces the connector for `[server_tls]`. If it differs, existing connections are closed when they are free.
    pub fn set_fixed_tls(&self, new: Option<Connector>) {
        let old = self.dialer.fixed_tls.replace(new);
        if old != *self.dialer.fixed_tls.borrow() {
            self.close_when_free(|_| true);
        }
    }

    /// Marks the selected server connections to be closed when they are released.
    pub fn close_when_free(&self, which: impl Fn(&ServerInfo) -> bool) {
        self.servers().iter().filter(|server| which(server)).for_each(|server| server.close_needed.set(true));
        self.pools().iter().for_each(|pool| pool.close_unwanted());
    }

    fn end_period(&self) {
        let (newer, _) = self.periods.get();
        if newer.elapsed() >= STATS_PERIOD {
            self.periods.set((Instant::now(), newer));
            self.pools().iter().for_each(|pool| pool.totals.roll());
        }
    }

    /// Assigns an ID to a new server connection and adds it to this thread's list.
    pub fn register(&self, pool: &Rc<Pool>, address: Rc<str>, stream: &Stream, pid: u32) -> Rc<ServerInfo> {
        // Each thread starts at a different ID and counts in steps of the thread count, so IDs are unique
        // across threads.
        let step = self.threads.count() as u64;
        let last = self.server_id.get();
        self.server_id.set(if last == 0 { self.index as u64 + 1 } else { last + step });
        let info = Rc::new(ServerInfo {
            id: self.server_id.get(),
            pool: pool.clone(),
            address,
            local: stream.addresses().1,
            tls: stream.tls_description(),
            pid,
            connected: SystemTime::now(),
            opened: Instant::now(),
            requested: Cell::new(self.now.get()),
            client: Cell::new(0),
            pinned_since: Cell::new(None),
            moved: Cell::new(false),
            close_needed: Cell::new(false),
            warm: Cell::new(false),
            prepared: Cell::new(0),
            replication: Cell::new(wire::start::Replication::Off),
            cancels: Rc::default(),
        });
        self.servers.borrow_mut().push(Rc::downgrade(&info));
        info
    }

    #[must_use]
    pub fn servers(&self) -> Vec<Rc<ServerInfo>> {
        self.servers.borrow().iter().filter_map(Weak::upgrade).collect()
    }

    /// The server connections that this thread already had at the given time. Threads report at different
    /// moments. Without a common cutoff, their sum could count a moved connection twice, or both a closed
    /// connection and its replacement.
    pub fn servers_since(&self, asked: Instant) -> impl Iterator<Item = Rc<ServerInfo>> {
        self.servers().into_iter().filter(move |server| server.opened <= asked)
    }

    /// The reason why the current primary is unreachable, if it is.
    pub fn primary_outage(&self) -> Option<String> {
        let primary = self.routing.borrow().primary.clone()?;
        self.global.outage.lock().at(&primary, Instant::now()).map(ToString::to_string)
    }

    #[must_use]
    pub fn existing_pool(&self, key: &PoolKey) -> Option<Rc<Pool>> {
        self.pools.borrow().get(key).cloned()
    }

    #[must_use]
    pub fn pools(&self) -> Vec<Rc<Pool>> {
        self.pools.borrow().values().cloned().collect()
    }

    /// The pool for `key`, created on first use.
    #[must_use]
    pub fn pool(self: &Rc<Self>, key: &PoolKey) -> Rc<Pool> {
        if let Some(pool) = self.pools.borrow().get(key) {
            return pool.clone();
        }
        let pool = Pool::new(self, key.clone());
        self.pools.borrow_mut().insert(key.clone(), pool.clone());
        pool
    }

    /// Serves all queues. Pools may share a limit, so the pool with the oldest waiter goes first.
    pub fn serve_queues(&self) {
        self.make_room();
        self.pools_by_wait().iter().for_each(Pool::serve_queue);
    }

    /// All pools, beginning with the one whose client has waited longest.
    #[must_use]
    pub fn pools_by_wait(&self) -> Vec<Rc<Pool>> {
        let mut pools = self.pools();
        pools.sort_by_cached_key(|pool| pool.oldest(self).unwrap_or(u64::MAX));
        pools
    }

    /// Schedules `serve_queues` on the event loop, for callers that may hold a borrow.
    pub fn serve_queues_soon(&self) {
        self.global.queues_changed[self.index].notify_one();
    }

    /// Whether this thread is below its share of the limit on concurrent server logins.
    #[must_use]
    pub fn may_log_in(&self) -> bool {
        self.logins.get() < LOGINS_MAX.div_ceil(self.threads.count())
    }

    #[must_use]
    pub fn log_in(self: &Rc<Self>) -> LoginPermit {
        self.logins.set(self.logins.get() + 1);
        LoginPermit(self.clone())
    }

    #[must_use]
    pub fn has_login_in_progress(&self) -> bool {
        self.logins.get() > 0
    }
}
