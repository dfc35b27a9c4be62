//! The list of one thread's clients, and the state that they share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use route::{SendPlans, SessionOptions, StatementCache};

use super::global::GlobalClients;
use super::info::ClientInfo;
use super::tls::TlsTerminator;
use super::write_latency::WriteLatency;
use crate::auth::{Authenticator, LoginError};
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::ProxyCounters;
use crate::config::live::LiveConfig;
use crate::net::liveness;
use crate::pool::context::PoolContext;
use crate::pool::gates::ShutdownMode;
use crate::pool::global::is_full;
use crate::pool::shared::SharedPool;
use crate::pool::{Pool, PoolKey};
use crate::topology::lease_gate::LeaseGate;
use crate::topology::routing::{DatabaseLocation, RouteRequest};

/// The handles through which other tasks inspect and signal a client.
pub struct ClientEntry {
    pub control: Rc<ClientControl>,
    /// The secret of the client's cancel key.
    pub secret: Vec<u8>,
    pub pool: Rc<Pool>,
    pub info: Rc<ClientInfo>,
}

/// Owns the list of one thread's clients and the scratch state that they share.
pub struct ClientContext {
    pub global: Arc<GlobalClients>,
    pub config: Rc<LiveConfig>,
    pub pooler: Rc<PoolContext>,
    pub auth: Authenticator,
    /// TLS towards clients, as it was last loaded.
    pub tls: RefCell<Option<TlsTerminator>>,
    /// This thread's clients, by the process ID in their cancel keys.
    pub clients: RefCell<BTreeMap<u32, ClientEntry>>,
    pub counters: ProxyCounters,
    pub write_latency: RefCell<WriteLatency>,
    pub statement_cache: RefCell<StatementCache>,
    /// Makes strict reads wait while the proxy has no read lease for the current term.
    pub lease: LeaseGate,
    /// The number of clients that would delay a switchover.
    busy: Cell<usize>,
    /// When the current switchover stops waiting for sessions that recently took a lock, and starts moving
    /// them to the new primary.
    pub(super) moves_short_pins_at: Cell<Instant>,
    /// Why this proxy is cut off from the cluster, if it is.
    pub cut_off: Cell<Option<&'static str>>,
    /// Scratch space for the bytes to be sent.
    pub(super) out: RefCell<SendPlans>,
    /// Cancel requests that are being forwarded to other proxies.
    pub(super) forwards: Cell<usize>,
    /// The number of times that any client of this thread was polled.
    pub(super) turns: Cell<u64>,
    reported_drained: Cell<bool>,
}

/// Counts a client toward the connection limits until dropped, even if its login does not complete.
pub(crate) struct ClientSlot(Rc<ClientContext>, Rc<Pool>, u32);

impl ClientSlot {
    pub(super) fn new(ctx: &Rc<ClientContext>, pool: &Rc<Pool>, pid: u32) -> Self {
        pool.share.entered();
        ctx.global.entered(ctx.pooler.index);
        Self(ctx.clone(), pool.clone(), pid)
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.1.share.left();
        let (entry, config) = (self.0.clients.borrow_mut().remove(&self.2), &self.0.config);
        if let Some(ClientEntry { info, .. }) =
            entry.filter(|_| config.log_connections && config.log_disconnections)
        {
            let (PoolKey { user, database, .. }, from) = (&self.1.key, info.address_label());
            let seconds = info.connected.elapsed().unwrap_or_default().as_secs();
            tracing::info!(target: "proxy::auth", id = info.id, %from, user, database, seconds, "disconnection");
        }
        self.0.global.left(self.0.pooler.index);
        self.0.pooler.global.capacity_changed.notify_waiters();
    }
}

impl ClientContext {
    pub fn new(
        global: Arc<GlobalClients>,
        pooler: Rc<PoolContext>,
        auth: Authenticator,
        tls: Option<TlsTerminator>,
        lease: LeaseGate,
    ) -> Self {
        let config = pooler.config.clone();
        let statement_cache = StatementCache::new(pooler.index as u64, pooler.threads.count() as u64);
        Self {
            global,
            config,
            pooler,
            auth,
            tls: RefCell::new(tls),
            clients: RefCell::default(),
            counters: ProxyCounters::default(),
            write_latency: RefCell::default(),
            statement_cache: RefCell::new(statement_cache),
            lease,
            busy: Cell::new(0),
            moves_short_pins_at: Cell::new(Instant::now()),
            cut_off: Cell::new(None),
            out: RefCell::default(),
            forwards: Cell::new(0),
            turns: Cell::new(0),
            reported_drained: Cell::new(false),
        }
    }

    /// Sends the signal to each client that matches the predicate.
    pub fn order(&self, signal: ClientSignal, which: impl Fn(&ClientEntry) -> bool) {
        for client in self.clients.borrow().values().filter(|client| which(client)) {
            client.control.give(signal);
        }
    }

    /// Adjusts the count of clients that would delay a switchover. If the count reaches zero during a
    /// switchover, reports this thread as drained.
    pub fn account(&self, change: isize) {
        self.busy.set(self.busy.get().saturating_add_signed(change));
        let awaits_last_value = || self.pooler.pools().iter().any(|pool| pool.awaits_last_value());
        if self.busy.get() == 0 && self.pooler.routing.borrow().holding && !awaits_last_value() {
            self.report_drained(true);
        }
    }

    /// Starts a switchover's grace period. Sessions that recently took a lock get the first half to release
    /// it; the second half is for moving them to the new primary.
    pub fn begin_grace(self: &Rc<Self>, grace: Duration) {
        let (ctx, halfway) = (self.clone(), Instant::now() + grace / 2);
        self.moves_short_pins_at.set(halfway);
        tokio::task::spawn_local(async move {
            tokio::time::sleep_until(halfway.into()).await;
            ctx.order(ClientSignal::Wake, |client| !client.info.pins.get().is_empty());
        });
    }

    /// The number of clients with a transaction on the primary.
    pub fn transactions_on_primary(&self) -> usize {
        let (clients, routing) = (self.clients.borrow(), self.pooler.routing.borrow());
        let servers =
            self.pooler.servers().into_iter().filter(|server| {
                routing.primary_for(server.pool.route_request.get()) == Some(&server.address)
            });
        servers.filter_map(|server| clients.get(&server.client.get())?.info.open_since.get()).count()
    }

    /// Reports whether this thread has no transaction on the primary.
    pub fn report_drained(&self, drained: bool) {
        if self.reported_drained.replace(drained) != drained {
            let term = self.pooler.routing.borrow().term;
            self.global.drained(self.pooler.index, drained.then_some(term));
        }
    }

    /// Tells replication clients and those with a long-running request to check that their server's host is
    /// still reachable.
    pub fn check_servers(&self) {
        let now = self.pooler.now.get();
        for entry in self.clients.borrow().values().filter(|entry| entry.info.server.get() != 0) {
            let waits =
                entry.info.busy_since.get().is_some_and(|since| now >= since + liveness::CHECK_INTERVAL);
            if waits || entry.info.replication.get() != wire::start::Replication::Off {
                entry.control.give(ClientSignal::CheckLiveness);
            }
        }
    }

    /// Tells the clients that have long kept a server, and perhaps locks, to check that their own host is reachable.
    pub fn check_clients(&self) {
        const QUIET: Duration = Duration::from_secs(15);
        let now = self.pooler.now.get();
        for entry in self.clients.borrow().values() {
            if entry.info.server.get() != 0 && now >= entry.info.requested.get() + QUIET {
                entry.control.give(ClientSignal::CheckClient);
            }
        }
    }

    /// Disconnects the clients of a virtual IP that has left this host, so that none of their transactions begins.
    pub fn end_stranded(&self) {
        let mut verdicts = std::collections::BTreeMap::new();
        for entry in self.clients.borrow().values() {
            let Some(local) = entry.info.addresses.1 else { continue };
            if *verdicts.entry(local).or_insert_with(|| liveness::is_address_gone(local)) {
                entry.control.give(ClientSignal::End);
            }
        }
    }

    /// Sends the heartbeat signal to clients that may be waiting, if they asked for heartbeats or the proxy
    /// is cut off from the cluster.
    pub fn send_heartbeats(&self) {
        let is_cut_off = self.cut_off.get().is_some() || self.pooler.routing.borrow().is_standby_cluster;
        self.order(ClientSignal::Heartbeat, |ClientEntry { info, .. }| {
            (is_cut_off || info.heartbeats.get())
                && (info.server.get() != 0 || info.waits.get().is_some() || info.in_doubt.get())
        });
    }

    /// The error that sends a client to another proxy while this one is in a standby cluster, or cut off. In the
    /// latter case, a client on loopback or a Unix socket is assumed to have no other proxy and gets `None`, unless it asked for
    /// heartbeats.
    pub(super) fn refusal(
        &self,
        route_request: RouteRequest,
        from: Option<SocketAddr>,
        heartbeats: bool,
    ) -> Option<String> {
        let routing = self.pooler.routing.borrow();
        if routing.is_standby_cluster && routing.candidates(route_request).is_empty() {
            return Some(
                "TAN1304: this is a standby cluster, which has no primary. Connect to the other site".into(),
            );
        }
        let why = self.cut_off.get()?;
        let is_remote = from.is_some_and(|from| !from.ip().to_canonical().is_loopback());
        let needs_primary = route_request.location == DatabaseLocation::Common
            && routing
                .candidates(route_request)
                .iter()
                .all(|server| Some(server) == routing.primary.as_ref());
        (needs_primary && (is_remote || heartbeats))
            .then(|| format!("TAN0845: this proxy is cut off: {why}. Connect to another proxy"))
    }

    #[must_use]
    pub fn session_options(&self, database: &str, user: &str) -> SessionOptions {
        let survives_failover = self.config.cluster.is_some();
        // RDS can restart a server within a term, and the server may then reuse a lost transaction's ID.
        let settles = survives_failover && self.config.rds.is_none();
        SessionOptions {
            mode: self.config.mode(database, user).into(),
            survives_failover,
            settle_commits: settles && self.config.pool.settle_commits,
            settle_autocommit: settles && self.config.resolves_autocommit(database, user),
        }
    }

    /// Checks that the database accepts clients and that no client connection limit is reached. Set
    /// `registered` if the counts already include this client.
    pub fn check_admission(&self, database: &str, user: &str, registered: bool) -> Result<(), LoginError> {
        if self.pooler.global.admin.stop() != ShutdownMode::No {
            return Err(LoginError::new("57P03", "this proxy is shutting down"));
        }
        if !self.config.has_database(database) {
            let message = format!("database \"{database}\" does not exist in this proxy");
            return Err(LoginError::new("3D000", message));
        }
        if self.pooler.global.admin.is_disabled(database) {
            let message = format!("database \"{database}\" was disabled by an administrator");
            return Err(LoginError::Rejected("55000", message));
        }
        let clients = |ours: &dyn Fn(&PoolKey) -> bool| {
            self.pooler.global.sum(ours, SharedPool::clients) - usize::from(registered)
        };
        let most = self.config.clients_of_database(database);
        if is_full(most, clients(&|key| key.database == database)) {
            let message =
                format!("too many clients for database \"{database}\" already (max_db_client_connections)");
            return Err(LoginError::Rejected("53300", message));
        }
        let most = self.config.clients_of_user(user);
        if is_full(most, clients(&|key| key.user == user)) {
            let message =
                format!("too many clients for user \"{user}\" already (max_user_client_connections)");
            return Err(LoginError::new("53300", message));
        }
        self.has_slot(registered)
    }

    /// Checks the `clients_max` limit. Set `registered` if the count already includes this client.
    pub fn has_slot(&self, registered: bool) -> Result<(), LoginError> {
        if self.global.clients() - usize::from(registered) >= self.config.clients_max {
            let why = format!("clients_max is {}", self.config.clients_max);
            self.pooler.global.failures.lock().had_no_room(&why, Instant::now());
            return Err(LoginError::new("53300", "sorry, too many clients already (max_client_conn)"));
        }
        self.pooler.global.failures.lock().had_room();
        Ok(())
    }
}
