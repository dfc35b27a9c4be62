//! One PostgreSQL server and a proxy with a pool of two connections. A mock agent reports the server as a
//! cluster's primary, so the proxy tracks commits as it does in production. Pinned connections count toward
//! the two, so a needless pin makes the test fail.

use std::path::Path;
use std::time::Duration;

use api::routes::{RouteMember, RouteRole, Routes, TermOpening};
use cluster::NodeId;
use peers::certs::CertificateAuthority;
use peers::{Identity, Peers, Subscribers};
use test_support::{Server, initdb, pg_bin, temp_dir_on_disk, wait_until_within};
use tokio::runtime::Runtime;

use crate::client::{Client, Reply};
use crate::harness::{WAIT_TIMEOUT, free_port, run_proxy};

pub const DATABASE: &str = "shop";
/// The proxy's name for `DATABASE` in session mode.
pub const IN_SESSION_MODE: &str = "dedicated";
pub const POOL_SIZE: usize = 2;
/// How long the proxy may take to release a server connection before the test reports a difference.
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RESETS_PER_VACUUM: u32 = 100;

pub struct Servers {
    pub proxy_port: u16,
    /// A superuser's direct connection to `DATABASE`.
    pub admin: Client,
    pub release_timeout: Duration,
    console: Client,
    resets: u32,
    _agent: Runtime,
    pub postgres: Server,
}

impl Servers {
    pub fn start() -> Servers {
        let postgres = start_postgres();
        wait_until_connected(postgres.port, "postgres").rows(&format!("CREATE DATABASE {DATABASE}"));
        let mut admin = wait_until_connected(postgres.port, DATABASE);
        admin.rows(include_str!("setup.sql"));
        let dir = postgres.dir.path();
        let (agent, address) = start_agent(dir, postgres.port);
        let proxy_port = free_port();
        run_proxy(&format!(
            "listen = [\"127.0.0.1:{proxy_port}\"]\nthreads = 1\nauth.kind = \"trust\"\n\
             admin.users = [\"postgres\"]\n[hold]\nnotify_s = 0\n\
             [pool]\nsize = {POOL_SIZE}\nsettle_commits = true\nresolve_autocommit = true\n\
             [[database]]\nname = \"{DATABASE}\"\nmax_connections = {POOL_SIZE}\n\
             [[database]]\nname = \"{IN_SESSION_MODE}\"\ndbname = \"{DATABASE}\"\nmode = \"session\"\n\
             [cluster]\nagents = [\"{address}\"]\nca = {:?}\ncert = {:?}\nkey = {:?}\n",
            dir.join("ca.crt"),
            dir.join("proxy.crt"),
            dir.join("proxy.key"),
        ));
        drop(wait_until_connected(proxy_port, DATABASE));
        let console = wait_until_connected(proxy_port, "pgbouncer");
        let release_timeout = RELEASE_TIMEOUT;
        let mut servers =
            Servers { proxy_port, admin, release_timeout, console, resets: 0, _agent: agent, postgres };
        servers.set_release_timeout(release_timeout);
        servers
    }

    /// Ends all sessions, pooled ones included, so that a run does not depend on the runs before it.
    pub fn end_sessions(&mut self) {
        self.console.rows(&format!("KILL {DATABASE}"));
        self.console.rows(&format!("RESUME {DATABASE}"));
        let others = "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
                      WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        let ended = wait_until(WAIT_TIMEOUT, || self.admin.rows(others).is_empty());
        let activity =
            "SELECT state, wait_event, now() - backend_start, query FROM pg_stat_activity WHERE datid > 0";
        assert!(ended, "a session does not end: {:?}", self.admin.rows(activity));
    }

    /// Sets how long the test waits for the proxy to release a client's locks, and sets the proxy's
    /// `query_wait_timeout` to the same value.
    pub fn set_release_timeout(&mut self, timeout: Duration) {
        self.console.rows(&format!("SET query_wait_timeout = {}", timeout.as_secs()));
        self.release_timeout = timeout;
    }

    /// Creates the tables again.
    pub fn reset(&mut self) {
        self.admin.rows(include_str!("reset.sql"));
        self.resets += 1;
        // Autovacuum is off, because its locks would make runs differ.
        if self.resets.is_multiple_of(RESETS_PER_VACUUM) {
            self.admin.rows("VACUUM");
        }
    }

    /// The advisory locks and the locks on the workload's tables.
    pub fn locks(&mut self) -> Vec<Reply> {
        self.admin.rows(
            "SELECT coalesce(relation::regclass::text, objid::text), mode FROM pg_locks \
             WHERE mode <> 'SIReadLock' AND (locktype = 'advisory' OR relation IN \
             ('items'::regclass, 'other.items'::regclass, 'prices'::regclass, 'orders'::regclass)) ORDER BY 1, 2",
        )
    }

    pub fn contents(&mut self) -> Vec<Reply> {
        self.admin.rows(
            "SELECT 'items', t::text FROM items t UNION ALL SELECT 'other.items', t::text FROM other.items t \
             UNION ALL SELECT 'prices', t::text FROM prices t UNION ALL SELECT 'orders', t::text FROM orders t \
             UNION ALL SELECT 'ids', last_value || ' ' || is_called FROM ids ORDER BY 1, 2",
        )
    }
}

/// Polls until `holds` returns true, and returns whether that happened within `limit`.
pub fn wait_until(limit: Duration, holds: impl FnMut() -> bool) -> bool {
    wait_until_within(limit, Duration::from_millis(1), holds)
}

fn wait_until_connected(port: u16, database: &str) -> Client {
    let mut client = None;
    wait_until(WAIT_TIMEOUT, || {
        client = Client::connect(port, "postgres", database, &[]).ok().filter(|client| !client.closed);
        client.is_some()
    });
    let mut client = client.unwrap_or_else(|| panic!("cannot connect to {database} on port {port}"));
    client.take_replies();
    client
}

fn start_postgres() -> Server {
    let (bin, dir) = (pg_bin(), temp_dir_on_disk());
    initdb(&bin, &dir.path().join("pgdata"), &[]);
    // The workloads cause many errors, which would fill the log in a long run.
    let mut settings = vec![
        "log_min_messages=panic",
        "autovacuum=off",
        "jit=off",
        "shared_buffers=32MB",
        "max_connections=20",
        "max_wal_size=64MB",
    ];
    if test_support::pg_major(&bin) < 19 {
        settings.push("escape_string_warning=off");
    }
    Server::spawn(&bin, dir, &settings)
}

/// Writes the certificates to `dir` and starts the agent. Returns its runtime and address.
fn start_agent(dir: &Path, postgres_port: u16) -> (Runtime, String) {
    let name = NodeId::new("n1").unwrap();
    let authority = CertificateAuthority::create("shop").unwrap();
    authority.save(dir).unwrap();
    authority.issue(&name, &[]).unwrap().save_as(dir, "n1").unwrap();
    authority.issue_to_proxy(&NodeId::new("proxy-1").unwrap()).unwrap().save_as(dir, "proxy").unwrap();
    let identity = Identity::load(&dir.join("ca.crt"), &dir.join("n1.crt"), &dir.join("n1.key")).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (subscribers, lease_requests) = Subscribers::open();
    let config =
        peers::PeersConfig { identity, listen: "127.0.0.1:0".into(), subscribers: subscribers.clone() };
    let (peers, incoming) = runtime.block_on(Peers::start(config)).unwrap();
    let address = peers.listens_on().to_string();
    let routes = Routes {
        has_quorum: None,
        is_standby_cluster: false,
        handover: None,
        cluster: "shop".to_string(),
        from: name.clone(),
        term: 1,
        phase: cluster::state::Phase::Open,
        since_ms: 0,
        leader: Some(name.clone()),
        handing_over: false,
        paused: false,
        members: vec![RouteMember {
            name,
            postgres: format!("127.0.0.1:{postgres_port}"),
            agent: address.clone(),
            zone: String::new(),
            role: RouteRole::Leader,
            streaming: false,
            replay_lag_ms: None,
            lag_bytes: None,
            maintenance: false,
            unreachable: false,
            obstacles: Default::default(),
        }],
        openings: vec![TermOpening { term: 1, timeline: 1, next_xid: Some(3), survives: true }],
        lossy_term: None,
        lag_ms_max: None,
    };
    let body = bytes::Bytes::from(routes.to_bytes());
    subscribers.publish(body.clone(), true);
    runtime.spawn(async move {
        let _open = (peers, incoming, lease_requests);
        let mut heartbeat = tokio::time::interval(Duration::from_millis(100));
        loop {
            heartbeat.tick().await;
            subscribers.publish(body.clone(), false);
        }
    });
    (runtime, address)
}
