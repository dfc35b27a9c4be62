//! The results of SHOW. PgBouncer's columns come first, with the same names and types.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;

use super::command::{Command, ShowTopic};
use super::table::{Column, ColumnType, ColumnValue, Row};
use super::tally::{self, PoolCounts};
use super::{VERSION, config, sockets, stats};
use crate::client::Client;
use crate::client::context::ClientEntry;
use crate::config::CONSOLE_NAMES;
use crate::config::database::ANY;
use crate::config::settings::schema::value::Value as _;
use crate::config::target::Target;
use crate::net::buffered::{BUFFER_BYTES, buffers_spare};
use crate::net::stream;
use crate::pool::pooled::PooledServer;
use crate::pool::{Pool, PoolKey};
use crate::reactor::{Reactor, ReactorMailboxes};
use crate::topology::routing::RouteRequest;

use ColumnType::{Big, Int, Text};

/// The database and user name under which the console lists itself.
const CONSOLE: &str = CONSOLE_NAMES[1];

/// The command list that SHOW HELP returns.
pub const HELP: &str = "
\tSHOW HELP|CONFIG|DATABASES|POOLS|CLIENTS|SERVERS|SOCKETS|USERS|VERSION
\tSHOW LISTS|MEM|STATE|STATS|STATS_TOTALS|STATS_AVERAGES|TOTALS
\tSHOW ROUTES|PINS|PREPARED
\tPAUSE [<db>]
\tRESUME [<db>]
\tDISABLE <db>
\tENABLE <db>
\tRECONNECT [<db>]
\tWAIT_CLOSE [<db>]
\tKILL <db>
\tKILL_CLIENT <client_id>
\tRELOAD
\tSHUTDOWN [WAIT_FOR_SERVERS|WAIT_FOR_CLIENTS]
";

const POOLS: [Column; 20] = [
    ("database", Text),
    ("user", Text),
    ("cl_active", Int),
    ("cl_waiting", Int),
    ("cl_active_cancel_req", Int),
    ("cl_waiting_cancel_req", Int),
    ("sv_active", Int),
    ("sv_active_cancel", Int),
    ("sv_being_canceled", Int),
    ("sv_idle", Int),
    ("sv_used", Int),
    ("sv_tested", Int),
    ("sv_login", Int),
    ("maxwait", Int),
    ("maxwait_us", Int),
    ("pool_mode", Text),
    ("load_balance_hosts", Text),
    ("sv_read", Int),
    ("pool_size", Int),
    ("paused", Int),
];

const DATABASES: [Column; 17] = [
    ("name", Text),
    ("host", Text),
    ("port", Int),
    ("database", Text),
    ("force_user", Text),
    ("pool_size", Int),
    ("min_pool_size", Int),
    ("reserve_pool_size", Int),
    ("server_lifetime", Int),
    ("pool_mode", Text),
    ("load_balance_hosts", Text),
    ("max_connections", Int),
    ("current_connections", Int),
    ("max_client_connections", Int),
    ("current_client_connections", Int),
    ("paused", Int),
    ("disabled", Int),
];

const USERS: [Column; 8] = [
    ("name", Text),
    ("pool_size", Text),
    ("reserve_pool_size", Text),
    ("pool_mode", Text),
    ("max_user_connections", Int),
    ("current_connections", Int),
    ("max_user_client_connections", Int),
    ("current_client_connections", Int),
];

const PINS: [Column; 7] = [
    ("id", Int),
    ("user", Text),
    ("database", Text),
    ("application_name", Text),
    ("addr", Text),
    ("server", Text),
    ("pins", Text),
];

/// The result columns of a command; `None` if it returns no rows.
#[must_use]
pub fn columns(command: &Command) -> Option<Vec<Column>> {
    let topic = match command {
        Command::Show(topic) => *topic,
        Command::Setting(name, _) => return Some(vec![(name, Text)]),
        Command::One => return Some(vec![("?column?", Int)]),
        _ => return None,
    };
    Some(match topic {
        ShowTopic::Help => return None,
        ShowTopic::Version => vec![("version", Text)],
        ShowTopic::Pools => POOLS.to_vec(),
        ShowTopic::Clients | ShowTopic::Servers | ShowTopic::Sockets => sockets::COLUMNS.to_vec(),
        ShowTopic::Databases => DATABASES.to_vec(),
        ShowTopic::Users => USERS.to_vec(),
        ShowTopic::Lists => vec![("list", Text), ("items", Int)],
        ShowTopic::Config => config::COLUMNS.to_vec(),
        ShowTopic::Mem => {
            vec![("name", Text), ("size", Int), ("used", Int), ("free", Int), ("memtotal", Int)]
        }
        ShowTopic::State => vec![("key", Text), ("value", Text)],
        ShowTopic::Stats | ShowTopic::StatsTotals | ShowTopic::StatsAverages | ShowTopic::Totals => {
            stats::columns(topic)
        }
        ShowTopic::Routes => {
            vec![("term", Big), ("primary", Text), ("replicas", Text), ("holding", Int), ("openings", Text)]
        }
        ShowTopic::Pins => PINS.to_vec(),
        ShowTopic::Prepared => {
            vec![("id", Big), ("name", Text), ("references", Int), ("bytes", Int), ("query", Text)]
        }
        ShowTopic::DnsHosts => vec![("hostname", Text), ("ttl", Big), ("addrs", Text)],
        ShowTopic::DnsZones => vec![("zonename", Text), ("serial", Big), ("count", Int)],
        ShowTopic::Peers => vec![("peer_id", Int), ("host", Text), ("port", Int), ("pool_size", Int)],
        ShowTopic::PeerPools => vec![
            ("peer_id", Int),
            ("cl_active_cancel_req", Int),
            ("cl_waiting_cancel_req", Int),
            ("sv_active_cancel", Int),
            ("sv_login", Int),
        ],
    })
}

/// The result rows of a command, collected from all threads.
pub async fn rows(reactor: &Rc<Reactor>, command: &Command) -> Vec<Row> {
    let topic = match command {
        Command::Show(topic) => *topic,
        Command::Setting(_, value) => return vec![vec![(*value).into()]],
        Command::One => return vec![vec![1_u64.into()]],
        _ => return Vec::new(),
    };
    let (threads, asked) = (&reactor.threads, Instant::now());
    match topic {
        ShowTopic::Version => vec![vec![VERSION.into()]],
        ShowTopic::Clients => threads.call_all(sockets::clients).await.concat(),
        ShowTopic::Servers => threads.call_all(move |r| sockets::servers(r, asked)).await.concat(),
        ShowTopic::Sockets => threads
            .call_all(move |r| [sockets::clients(r), sockets::servers(r, asked)].concat())
            .await
            .concat(),
        ShowTopic::Pins => threads.call_all(|r| pins(r)).await.concat(),
        ShowTopic::Prepared => threads.call_all(|r| prepared(r)).await.concat(),
        ShowTopic::Pools => pools(reactor, &tally::by_key(threads).await),
        ShowTopic::Databases => {
            databases(reactor, &tally::by_key(threads).await, object_counts(threads).await.consoles)
        }
        ShowTopic::Users => users(reactor, &tally::by_key(threads).await, &console_users(threads).await),
        ShowTopic::Lists => lists(reactor, &tally::by_key(threads).await, object_counts(threads).await),
        ShowTopic::Mem => memory(object_counts(threads).await),
        ShowTopic::Config => config::rows(&reactor.config),
        ShowTopic::State => state(reactor),
        ShowTopic::Stats | ShowTopic::StatsTotals | ShowTopic::StatsAverages | ShowTopic::Totals => {
            stats::rows(topic, reactor).await
        }
        ShowTopic::Routes => vec![routes(reactor)],
        ShowTopic::Help
        | ShowTopic::DnsHosts
        | ShowTopic::DnsZones
        | ShowTopic::Peers
        | ShowTopic::PeerPools => Vec::new(),
    }
}

type CountsByPool = BTreeMap<PoolKey, PoolCounts>;

/// One row for each database and user, as exporters expect. Read-only pools are added to that row.
fn pools(reactor: &Rc<Reactor>, by_pool: &CountsByPool) -> Vec<Row> {
    let all = tally::by(by_pool, |key| (key.database.clone(), key.user.clone()));
    all.into_iter().map(|((database, user), counts)| pool(reactor, &database, &user, &counts)).collect()
}

fn pool(reactor: &Reactor, database: &str, user: &str, counts: &PoolCounts) -> Row {
    vec![
        database.into(),
        user.into(),
        (counts.clients - counts.waiting).into(),
        counts.waiting.into(),
        0_u64.into(),
        0_u64.into(),
        counts.active.into(),
        counts.active_cancel.into(),
        counts.being_canceled.into(),
        counts.idle.into(),
        0_u64.into(),
        0_u64.into(),
        counts.logins.into(),
        (counts.longest_wait_ms / 1_000).into(),
        (counts.longest_wait_ms % 1_000 * 1_000).into(),
        reactor.config.mode(database, user).show("").into(),
        ColumnValue::Null,
        counts.reads.into(),
        counts.size.into(),
        counts.paused.into(),
    ]
}

/// The databases that are configured or have a pool.
pub fn database_names(reactor: &Reactor, by_pool: &CountsByPool) -> BTreeSet<String> {
    let configured = reactor.config.databases.iter().map(|d| d.name.clone()).filter(|n| n != ANY);
    configured.chain(by_pool.keys().map(|key| key.database.clone())).collect()
}

fn databases(reactor: &Rc<Reactor>, by_pool: &CountsByPool, consoles: usize) -> Vec<Row> {
    let all = tally::by(by_pool, |key| key.database.clone());
    let counts_of = |name: &String| all.get(name).copied().unwrap_or_default();
    let mut names = database_names(reactor, by_pool);
    names.insert(CONSOLE.to_string());
    let row = |name: &String| match name.as_str() {
        CONSOLE => console_database(reactor, consoles),
        _ => database(reactor, name, &counts_of(name)),
    };
    names.iter().map(row).collect()
}

/// The console's own row. Its pool size and mode are the constants that PgBouncer shows.
fn console_database(reactor: &Reactor, consoles: usize) -> Row {
    let config = &reactor.config;
    let port = config.listen.first().map(|address| stream::split_address(address).1);
    vec![
        CONSOLE.into(),
        ColumnValue::Null,
        port.or(config.unix_socket.as_ref().and_then(|socket| socket.port).map(Into::into)).into(),
        CONSOLE.into(),
        CONSOLE.into(),
        2_u64.into(),
        0_u64.into(),
        0_u64.into(),
        config.pool.lifetime.map_or(0, |l| l.as_secs()).into(),
        "statement".into(),
        ColumnValue::Null,
        config.limits.database_connections.into(),
        0_u64.into(),
        config.limits.database_clients.into(),
        consoles.into(),
        false.into(),
        false.into(),
    ]
}

/// The user of each open console.
async fn console_users(threads: &ReactorMailboxes) -> Vec<String> {
    let here = |reactor: &Rc<Reactor>| {
        reactor.consoles.borrow().values().map(|c| c.user.clone()).collect::<Vec<_>>()
    };
    threads.call_all(here).await.concat()
}

fn database(reactor: &Rc<Reactor>, name: &str, counts: &PoolCounts) -> Row {
    let entry = reactor.config.database(name);
    let route_request = RouteRequest::of(&reactor.config, name, Target::Primary);
    let primary = reactor.pooler.routing.borrow().primary_for(route_request).cloned();
    let primary = primary.filter(|_| reactor.config.has_database(name));
    let (host, port) = primary.as_deref().map(stream::split_address).unzip();
    vec![
        name.into(),
        host.into(),
        port.into(),
        entry.dbname(name).into(),
        entry.0.and_then(|d| d.user.clone()).into(),
        entry.size(&reactor.config).into(),
        reactor.config.retention(name).min_size.into(),
        reactor.config.reserve_of_database(name).into(),
        reactor.config.retention(name).lifetime.map_or(0, |l| l.as_secs()).into(),
        entry.0.and_then(|d| d.mode).map(|mode| mode.show("")).into(),
        ColumnValue::Null,
        reactor.config.connections_of_database(name).into(),
        counts.servers().into(),
        reactor.config.clients_of_database(name).into(),
        counts.clients.into(),
        reactor.pooler.global.admin.is_paused(name).into(),
        reactor.pooler.global.admin.is_disabled(name).into(),
    ]
}

fn user_names(reactor: &Reactor, by_pool: &CountsByPool) -> BTreeSet<String> {
    let configured = reactor.config.users.iter().map(|u| u.name.clone()).filter(|n| n != ANY);
    let (admin, secrets) = (&reactor.config.admin, reactor.frontend.auth.secrets.borrow());
    let listed = secrets.common.names.iter().chain(&admin.users).chain(&admin.stats_users).cloned();
    let seen = by_pool.keys().map(|key| key.user.clone());
    configured.chain(listed).chain(seen).chain([CONSOLE.to_string()]).collect()
}

fn users(reactor: &Rc<Reactor>, by_pool: &CountsByPool, consoles: &[String]) -> Vec<Row> {
    let all = tally::by(by_pool, |key| key.user.clone());
    let row = |name: String| {
        let limits = reactor.config.user(&name);
        let most = (reactor.config.connections_of_user(&name), reactor.config.clients_of_user(&name));
        let counts = all.get(&name).copied().unwrap_or_default();
        let clients = counts.clients + consoles.iter().filter(|user| **user == name).count();
        vec![
            name.into(),
            limits.and_then(|u| u.pool_size).map_or(String::new(), |n| n.to_string()).into(),
            limits.and_then(|u| u.reserve_pool_size).map_or(String::new(), |n| n.to_string()).into(),
            limits.and_then(|u| u.mode).map_or(ColumnValue::Null, |m| m.show("").into()),
            most.0.into(),
            counts.servers().into(),
            most.1.into(),
            clients.into(),
        ]
    };
    user_names(reactor, by_pool).into_iter().map(row).collect()
}

/// Object counts, summed over all threads.
#[derive(Clone, Copy, Debug, derive_more::Add, derive_more::Sum)]
pub struct ObjectCounts {
    clients: usize,
    servers: usize,
    pools: usize,
    pub consoles: usize,
    /// Entries in the prepared statement cache.
    pub prepared: usize,
    buffers: usize,
}

pub async fn object_counts(threads: &ReactorMailboxes) -> ObjectCounts {
    let asked = Instant::now();
    let here = move |reactor: &Rc<Reactor>| ObjectCounts {
        clients: reactor.frontend.clients.borrow().len(),
        servers: reactor.pooler.servers_since(asked).count(),
        pools: reactor.pooler.pools().len(),
        consoles: reactor.consoles.borrow().len(),
        prepared: reactor.frontend.statement_cache.borrow().len(),
        buffers: buffers_spare(),
    };
    threads.call_all(here).await.into_iter().sum()
}

fn lists(reactor: &Reactor, by_pool: &CountsByPool, object_counts: ObjectCounts) -> Vec<Row> {
    let rows = [
        ("databases", database_names(reactor, by_pool).len() + 1),
        ("users", user_names(reactor, by_pool).len()),
        ("peers", 0),
        ("pools", by_pool.len()),
        ("peer_pools", 0),
        ("free_clients", 0),
        ("used_clients", object_counts.clients),
        ("login_clients", 0),
        ("free_servers", 0),
        ("used_servers", object_counts.servers),
        ("dns_names", 0),
        ("dns_zones", 0),
        ("dns_queries", 0),
        ("dns_pending", 0),
        ("consoles", object_counts.consoles),
        ("prepared", object_counts.prepared),
    ];
    rows.into_iter().map(|(name, n)| vec![name.into(), n.into()]).collect()
}

/// The rows of SHOW MEM. Sizes are lower bounds, which exclude heap allocations and buffers in use.
fn memory(object_counts: ObjectCounts) -> Vec<Row> {
    let rows = [
        ("client_cache", size_of::<Client>(), object_counts.clients),
        ("server_cache", size_of::<PooledServer>(), object_counts.servers),
        ("pool_cache", size_of::<Pool>(), object_counts.pools),
        ("iobuf_cache", BUFFER_BYTES, object_counts.buffers),
    ];
    let row = |(name, size, count): (&str, usize, usize)| {
        let spare = if name == "iobuf_cache" { count } else { 0 };
        vec![name.into(), size.into(), (count - spare).into(), spare.into(), (size * count).into()]
    };
    rows.into_iter().map(row).collect()
}

fn state(reactor: &Reactor) -> Vec<Row> {
    let paused = reactor.pooler.global.admin.all_paused();
    let word = |is| if is { "yes" } else { "no" };
    let rows = [("active", word(!paused)), ("paused", word(paused)), ("suspended", "no")];
    rows.map(|(key, value)| vec![key.into(), value.into()]).to_vec()
}

fn routes(reactor: &Reactor) -> Row {
    let routing = reactor.pooler.routing.borrow();
    let opening = |o: &api::routes::TermOpening| {
        let from = o.next_xid.map_or("unknown".to_string(), |xid| xid.to_string());
        format!("{}: from {from}{}", o.term, if o.survives { "" } else { ", lost" })
    };
    let openings: Vec<String> = routing.openings.iter().map(opening).collect();
    vec![
        routing.term.into(),
        routing.primary.as_ref().map(|p| p.to_string()).into(),
        routing.replicas().join(",").into(),
        routing.holding.into(),
        openings.join("; ").into(),
    ]
}

fn pins(reactor: &Reactor) -> Vec<Row> {
    let servers = reactor.pooler.servers();
    let clients = reactor.frontend.clients.borrow();
    let pinned = clients.iter().filter(|(_, c)| c.info.server.get() != 0 && !c.info.pins.get().is_empty());
    let row = |(id, c): (&u32, &ClientEntry)| {
        let server = servers.iter().find(|s| s.id == c.info.server.get());
        vec![
            (*id).into(),
            c.pool.key.user.clone().into(),
            c.pool.key.database.clone().into(),
            c.info.application_name.clone().into(),
            sockets::host(c.info.addresses.0).into(),
            server.map(|s| s.address.to_string()).into(),
            sockets::format_pins(c.info.pins.get()).into(),
        ]
    };
    pinned.map(row).collect()
}

fn prepared(reactor: &Reactor) -> Vec<Row> {
    let statement_cache = reactor.frontend.statement_cache.borrow();
    let row = |shared: &route::prepared::SharedStatement| {
        let s = &shared.statement;
        vec![
            s.id.into(),
            String::from_utf8_lossy(&s.name()).into_owned().into(),
            shared.users().into(),
            s.tail.len().into(),
            String::from_utf8_lossy(s.text()).into_owned().into(),
        ]
    };
    statement_cache.iter().map(row).collect()
}
