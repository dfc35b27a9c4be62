//! Reports this proxy's client counts to the agents, for `tanist status`.
//!
//! A report is sent every second, and more often while clients are held, because a failover can be shorter
//! than that.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use api::certificates::FileExpiry;
use api::proxies::{PinnedClients, PoolStatus, ProxyStatus};
use peers::Contents::{Authorities, Chain, RevocationLists};
use tokio::time::{MissedTickBehavior, interval};

use crate::admin::tally;
use crate::base::stats::micros;
use crate::config::Config;
use crate::config::target::Target;
use crate::reactor::Reactor;
use crate::reload::member;
use crate::topology::routing::RouteRequest;

/// The interval between checks of whether clients must wait for a primary.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A report is sent at least once in this many checks.
const CHECKS_PER_REPORT: u64 = 5;
const CHECKS_PER_FILE_READ: u64 = 50;
/// The maximum number of groups of pinned clients in a report, which keeps it well below the 4 kB that agents
/// accept.
const GROUPS_MAX: usize = 6;
const POOLS_MAX: usize = 8;
/// A transaction is reported as long once it exceeds a switchover's default grace period.
const LONG_TRANSACTION: Duration = Duration::from_millis(cluster::policy::GRACE_DEFAULT_MS);

/// Sends reports until the proxy exits; does nothing without a cluster. Also starts the tasks that follow the
/// cluster's access rules and settings.
pub async fn report_status(reactor: Rc<Reactor>) {
    let Some(subscriber) = &reactor.subscriber else { return };
    tokio::task::spawn_local(member::follow(reactor.clone()));
    tokio::task::spawn_local(subscriber.hba().clone().follow());
    let mut looks = interval(CHECK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let started_ms = Some(api::times::now_ms());
    let mut held = false;
    let mut expiries = Vec::new();
    for look in 0..=u64::MAX {
        looks.tick().await;
        if look % CHECKS_PER_FILE_READ == 0 {
            expiries = read_expiries(&reactor.config);
        }
        let holds = holds(&reactor, Target::Primary, reactor.config.pool.lag_ms_max);
        // Report on every check while clients must wait for a primary, once more afterward, and otherwise
        // periodically.
        if holds || held || look % CHECKS_PER_REPORT == 0 {
            let agents_outdated = subscriber.agents.are_outdated();
            subscriber.set_presence(&ProxyStatus {
                expiries: expiries.clone(),
                agents_outdated,
                started_ms,
                ..presence(&reactor).await
            });
        }
        held = holds;
    }
}

/// Tells the agents that this proxy has shut down in order, so that they do not report it as lost.
pub async fn announce_exit(reactor: &Reactor) {
    /// The connections to the agents run on this thread, and need a moment to send.
    const FLUSH: Duration = Duration::from_millis(50);
    if let Some(subscriber) = &reactor.subscriber {
        subscriber.set_stopping();
        tokio::time::sleep(FLUSH).await;
    }
}

/// The cluster's CA is left to the members, which report it.
fn read_expiries(config: &Config) -> Vec<FileExpiry> {
    let cluster = config.cluster.as_ref();
    let tls = config.tls.as_ref();
    api::certificates::read_expiries(&[
        ("cluster.cert", cluster.map(|cluster| &cluster.cert), Chain),
        ("cluster.server_ca", cluster.and_then(|cluster| cluster.server_ca.as_ref()), Authorities),
        ("tls.cert", tls.map(|tls| &tls.cert), Chain),
        ("tls.client_ca", tls.and_then(|tls| tls.client_ca.as_ref()), Authorities),
        ("tls.client_crl", tls.and_then(|tls| tls.client_crl.as_ref()), RevocationLists),
    ])
}

async fn presence(reactor: &Rc<Reactor>) -> ProxyStatus {
    let config = &reactor.config;
    let addresses = config.listen.iter().chain(&config.listen_read);
    let mut all = ProxyStatus { listens: addresses.take(1).cloned().collect(), ..ProxyStatus::default() };
    all.listens_read = config.listen_read.first().cloned();
    all.enforces_hba = !config.auth.ignore_cluster_hba;
    let pools = reactor.pooler.pools();
    let query_timeouts =
        pools.iter().filter_map(|pool| pool.timeouts.get().query).chain(config.timeouts.query);
    let hold = query_timeouts.fold(config.hold.timeout.min(config.timeouts.client_login), Ord::min);
    all.hold_ms = u64::try_from(hold.as_millis()).ok();
    all.unusable_files = reactor.unusable_files.borrow().iter().map(ToString::to_string).collect();
    all.trouble = reactor.pooler.primary_outage();
    (all.follows_settings, all.settings_pending) = (member::is_member(), member::pending());
    let number = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    for (key, counts) in tally::by_key(&reactor.threads).await {
        all.clients += number(counts.clients);
        all.active += number(counts.active + counts.active_cancel);
        all.servers += number(counts.servers());
        all.wait_ms = all.wait_ms.max(counts.longest_wait_ms);
        let held = holds(reactor, key.target, config.pool.lag_ms_max);
        *(if held { &mut all.held } else { &mut all.waiting }) += number(counts.waiting);
        all.pools.push(PoolStatus {
            user: printable(&key.user),
            database: printable(&key.database),
            on_primary: key.target == Target::Primary,
            clients: number(counts.clients),
            active: number(counts.active + counts.active_cancel),
            waiting: number(counts.waiting),
            servers: number(counts.servers()),
        });
    }
    {
        let (failures, now) = (reactor.pooler.global.failures.lock(), Instant::now());
        (all.failures, all.locked_out) = (failures.lasting(now), failures.lockout(all.clients, now));
        all.full = failures.overflow(now);
    }
    all.lacks_tls = config.tls.is_none() && !all.listens.is_empty();
    all.stopping = Some(reactor.lifecycle.is_stopping.get());
    all.pools.retain(|pool| pool.clients + pool.servers > 0);
    all.pools.sort_by_key(|pool| std::cmp::Reverse((pool.waiting, pool.clients)));
    all.pools.truncate(POOLS_MAX);
    let latencies = reactor
        .threads
        .call_all(|reactor| reactor.frontend.write_latency.borrow().shortest(Instant::now()))
        .await;
    all.write_round_trip_ms = latencies.into_iter().flatten().min().map(|time| micros(time) / 1_000);
    let mut groups = BTreeMap::<PinnedClients, u64>::new();
    for (pinned, long_transactions) in reactor.threads.call_all(|reactor| pinned_clients(reactor)).await {
        all.pinned += number(pinned.len());
        all.immovable += number(pinned.iter().filter(|client| client.is_immovable()).count());
        all.long_transactions += long_transactions;
        pinned.into_iter().for_each(|group| *groups.entry(group).or_default() += 1);
    }
    all.pins = groups.into_iter().map(|(group, clients)| PinnedClients { clients, ..group }).collect();
    all.pins.sort_by_key(|group| std::cmp::Reverse((group.is_immovable(), group.clients)));
    all.pins.truncate(GROUPS_MAX);
    all
}

/// The pinned clients of one thread, and the number of its other clients with a long transaction on the primary.
fn pinned_clients(reactor: &Reactor) -> (Vec<PinnedClients>, u64) {
    let (mut pinned, mut long_transactions) = (Vec::new(), 0);
    let (clients, routing) = (reactor.frontend.clients.borrow(), reactor.pooler.routing.borrow());
    for server in reactor.pooler.servers() {
        let Some(client) = clients.get(&server.client.get()) else { continue };
        let on_primary = routing.primary.as_ref() == Some(&server.address);
        let is_long = client.info.open_since.get().is_some_and(|since| since.elapsed() >= LONG_TRANSACTION);
        if let Some(pin) = client.info.pins.get().iter().min_by_key(|pin| pin.is_movable()) {
            let can_move =
                on_primary && client.pool.key.target == Target::Primary && reactor.config.rds.is_none();
            pinned.push(PinnedClients {
                clients: 1,
                user: printable(&client.pool.key.user),
                database: printable(&client.pool.key.database),
                application: printable(&client.info.application_name),
                reason: client.info.describe(pin),
                on_primary,
                movable: can_move && pin.is_movable() && (!is_long || client.info.awaits_lock.get()),
            });
        } else if on_primary && is_long {
            long_transactions += 1;
        }
    }
    (pinned, long_transactions)
}

/// A name that a client chose, made safe for a terminal and limited to about 64 bytes of JSON.
fn printable(name: &str) -> String {
    let kept = name.char_indices().take_while(|(at, _)| *at < 63);
    kept.map(|(_, c)| if c.is_control() || c == '"' || c == '\\' { '?' } else { c }).collect()
}

fn holds(reactor: &Reactor, target: Target, lag_ms_max: u64) -> bool {
    reactor.pooler.routing.borrow().holds(RouteRequest::new(target, lag_ms_max))
}
