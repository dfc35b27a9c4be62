//! One thread of the proxy: its components, and the event loop that drives them.
//!
//! Each component owns its state and belongs to one thread, so nothing here needs a lock. The reactor handles
//! only events that affect several components: routing changes, ticks and shutdown.

mod endpoints;
mod routes;
pub(crate) mod shutdown;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use route::lease::Lease;
use route::merge::MergedRoutes;
use route::readable::Staleness;
use tokio::sync::{Notify, watch};

use self::shutdown::Lifecycle;
use crate::auth::Authenticator;
use crate::auth::secrets::Secrets;
use crate::base::mailbox::{Inbox, Mailboxes};
use crate::base::stats::TICK;
use crate::client::context::ClientContext;
use crate::client::global::GlobalClients;
use crate::client::info::ClientInfo;
use crate::client::tls::TlsTerminator;
use crate::config::Config;
use crate::config::live::LiveConfig;
use crate::pool::context::PoolContext;
use crate::pool::global::GlobalPools;
use crate::server::dialer::Dialer;
use crate::server::tls::Connector;
use crate::topology::lease_gate::LeaseGate;
use crate::topology::reachability::Reachability;
use crate::topology::subscription::TopologySubscriber;

/// The maximum number of cross-thread jobs to run before serving clients again.
const JOBS_AT_ONCE: usize = 64;
/// A virtual IP has left a former primary at most this long after the next one is known. At other times, a missing
/// address may return, as in a restart of the network.
const VIRTUAL_IP_DEPARTURE: Duration = Duration::from_secs(6);
/// Ticks between two checks of the idle connections.
const IDLE_CHECK_TICKS: u32 = 10;
/// Ticks between two heartbeats to a waiting client.
const HEARTBEAT_TICKS: u32 = 2;

/// The job queues of all reactors.
pub type ReactorMailboxes = Mailboxes<Reactor>;

/// Interrupts a waiting console command when its client cancels or disconnects.
pub type Interrupt = Rc<Notify>;

/// An open console connection, for cancel requests and SHOW CLIENTS.
pub struct ConsoleEntry {
    pub user: String,
    pub info: Rc<ClientInfo>,
    pub secret: [u8; 4],
    pub interrupt: Interrupt,
    /// Closes the connection.
    pub disconnect: Rc<Notify>,
}

/// The state of one proxy thread: its pools, clients, authenticator and console connections.
pub struct Reactor {
    pub threads: Arc<ReactorMailboxes>,
    pub config: Rc<LiveConfig>,
    /// Pools and server connections.
    pub pooler: Rc<PoolContext>,
    /// Clients that have logged in.
    pub frontend: Rc<ClientContext>,
    /// The files whose last reading has failed, in words. Only the first thread keeps this.
    pub unusable_files: RefCell<BTreeSet<&'static str>>,
    /// Open consoles, by the process ID in their cancel keys.
    pub consoles: RefCell<BTreeMap<u32, ConsoleEntry>>,
    /// The subscription to the agents; `None` without a cluster.
    pub subscriber: Option<Arc<TopologySubscriber>>,
    pub started: SystemTime,
    pub lifecycle: Lifecycle,
    reachability: Reachability,
    /// When this thread learned of the current primary.
    term_began: Cell<Option<Instant>>,
    staleness: RefCell<Staleness<Instant>>,
    /// The servers that have recently left the cluster, and when.
    removed: RefCell<BTreeMap<Rc<str>, Instant>>,
    /// The last `MergedRoutes::witnessed_loss` for which the clients were disconnected.
    handled_loss: Cell<u64>,
    /// The last term that had a primary.
    served_term: Cell<u64>,
    served_primary: Cell<Option<Rc<str>>>,
}

/// The handles that all reactor threads share.
#[derive(Clone)]
pub struct SharedState {
    pub threads: Arc<ReactorMailboxes>,
    pub pool_threads: Arc<Mailboxes<PoolContext>>,
    pub pools: Arc<GlobalPools>,
    pub clients: Arc<GlobalClients>,
    pub subscriber: Option<Arc<TopologySubscriber>>,
    /// Notified when the process is to exit.
    pub stops: Arc<Notify>,
}

/// The TLS settings that were loaded at startup.
#[derive(Clone)]
pub struct TlsContexts {
    pub clients: Option<TlsTerminator>,
    pub cluster: Option<tokio_rustls::TlsConnector>,
    pub fixed: Option<Connector>,
    pub identity: Option<peers::Identity>,
}

impl Reactor {
    pub fn new(
        index: usize,
        shared: SharedState,
        config: Config,
        secrets: Secrets,
        tls: TlsContexts,
    ) -> Rc<Self> {
        let SharedState { threads, pool_threads, pools, clients, subscriber, stops } = shared;
        let config = Rc::new(LiveConfig::new(config));
        let dialer = Dialer {
            config: config.clone(),
            cluster_tls: tls.cluster,
            identity: tls.identity,
            fixed_tls: RefCell::new(tls.fixed),
            routes: subscriber.as_ref().map(|subscriber| subscriber.routes()),
        };
        Rc::new_cyclic(|this: &Weak<Self>| {
            let this = this.clone();
            let hook = move |address: &Rc<str>| {
                this.upgrade().into_iter().for_each(|this| this.on_login_failure(address))
            };
            let pooler = Rc::new(PoolContext::new(index, pool_threads, pools, dialer, Box::new(hook)));
            let auth = Authenticator {
                config: config.clone(),
                pooler: pooler.clone(),
                secrets: RefCell::new(Rc::new(secrets)),
                cluster_hba: subscriber.as_ref().map(|subscriber| subscriber.hba().clone()),
            };
            let leases = subscriber.as_ref().filter(|_| config.rds.is_none()).map(|it| it.leases().clone());
            let lease = LeaseGate::new(leases);
            Self {
                frontend: Rc::new(ClientContext::new(clients, pooler.clone(), auth, tls.clients, lease)),
                threads,
                config,
                pooler,
                unusable_files: RefCell::default(),
                consoles: RefCell::default(),
                subscriber,
                started: SystemTime::now(),
                lifecycle: Lifecycle { stops, ..Lifecycle::default() },
                reachability: Reachability::default(),
                term_began: Cell::new(None),
                staleness: RefCell::default(),
                removed: RefCell::default(),
                handled_loss: Cell::default(),
                served_term: Cell::default(),
                served_primary: Cell::default(),
            }
        })
    }

    /// Applies a new configuration. Connections that it makes obsolete are closed when they are released.
    pub fn reconfigure(self: &Rc<Self>, new: &'static Config) {
        let old = self.config.replace(new);
        self.pooler.reconfigure(old, new);
        if let Some(subscriber) = &self.subscriber {
            subscriber.leases().update(new.needs_leases());
        }
        if new.cluster.is_none() {
            self.reroute_fixed();
        } else if let Some(merged) = self.merged() {
            self.follow(&merged);
        }
        self.pooler.serve_queues();
    }

    /// The event loop: follows routing changes, serves queues, and runs cross-thread jobs and ticks.
    pub async fn run(self: Rc<Self>, mut inbox: Inbox<Self>, mut pool_inbox: Inbox<PoolContext>) {
        let mut routes = self.pooler.dialer.routes.clone();
        if let Some(subscriber) = &self.subscriber {
            subscriber.leases().update(self.config.needs_leases());
            let held = subscriber.leases().held();
            tokio::task::spawn_local(follow_leases(Rc::downgrade(&self.frontend), held));
        }
        if self.config.rds.is_some() {
            endpoints::follow(self.clone());
        }
        let (mut jobs, mut pool_jobs) = (Vec::new(), Vec::new());
        let mut ticks = tokio::time::interval(TICK);
        let mut count = 0_u32;
        let mut followed = Arc::<MergedRoutes>::default();
        loop {
            let changed = async {
                match routes.as_mut() {
                    Some(routes) => routes.changed().await.is_ok(),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                there = changed => {
                    if !there {
                        return;
                    }
                    if let Some(routes) = routes.as_mut() {
                        followed = routes.borrow_and_update().clone();
                        self.follow(&followed);
                    }
                }
                () = self.pooler.global.queues_changed[self.pooler.index].notified() => self.pooler.serve_queues(),
                _ = pool_inbox.recv_many(&mut pool_jobs, JOBS_AT_ONCE) => {
                    pool_jobs.drain(..).for_each(|job| job(&self.pooler));
                }
                _ = inbox.recv_many(&mut jobs, JOBS_AT_ONCE) => {
                    // Run pool jobs first, so that PAUSE sees a connection that another thread handed over
                    // earlier.
                    for _ in 0..pool_inbox.len() {
                        pool_inbox.try_recv().into_iter().for_each(|job| job(&self.pooler));
                    }
                    jobs.drain(..).for_each(|job| job(&self));
                    if self.lifecycle.over.get() {
                        return;
                    }
                }
                _ = ticks.tick() => {
                    // Changes in lag and report age send no notification, so poll for them.
                    let newest = routes.as_ref().map(|routes| routes.borrow().clone());
                    if let Some(newest) = newest.filter(|n| !n.members.is_empty()) {
                        self.probe_standbys(&newest);
                        if self.reachability.take_changed() || !Arc::ptr_eq(&newest, &followed) {
                            followed = newest;
                            self.follow(&followed);
                        }
                    }
                    count = count.wrapping_add(1);
                    self.tick(count.is_multiple_of(IDLE_CHECK_TICKS));
                    if count.is_multiple_of(HEARTBEAT_TICKS) {
                        self.frontend.send_heartbeats();
                    }
                }
            }
        }
    }

    fn tick(self: &Rc<Self>, tidy: bool) {
        self.pooler.tick(tidy);
        if tidy {
            if let Some(subscriber) = &self.subscriber {
                subscriber.leases().update(self.config.needs_leases());
            }
            self.frontend.check_servers();
            self.frontend.check_clients();
            if self.term_began.get().is_some_and(|began| began.elapsed() < VIRTUAL_IP_DEPARTURE) {
                self.frontend.end_stranded();
            }
        }
        self.frontend.end_overdue();
        // A switchover may have waited for a reservation that has ended.
        self.frontend.account(0);
        self.frontend.lease.wake_waiters();
        self.pooler.global.capacity_changed.notify_waiters();
        shutdown::advance_shutdown(self);
        self.pooler.serve_queues();
    }
}

/// Copies each renewed read lease to this thread.
async fn follow_leases(frontend: Weak<ClientContext>, mut held: watch::Receiver<Lease>) {
    while held.changed().await.is_ok() {
        let Some(frontend) = frontend.upgrade() else { return };
        frontend.lease.renew(*held.borrow_and_update());
        frontend.pooler.positions.wake_readers();
    }
}
