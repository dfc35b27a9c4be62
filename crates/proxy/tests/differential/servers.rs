//! One PostgreSQL server and a proxy with a pool of two. A stand-in agent reports the server as a cluster's primary, so
//! the proxy tracks commits as it does in production. The limit includes pinned connections, so a needless pin shows.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use api::routes::{RouteMember, RouteRole, Routes, TermOpening};
use cluster::NodeId;
use peers::certs::CertificateAuthority;
use peers::{Identity, Peers, Subscribers};
use tokio::runtime::Runtime;

use crate::client::{Client, Reply};
use crate::harness::{BIN, WAIT_TIMEOUT, free_port, run_proxy};

pub const DATABASE: &str = "shop";
pub const POOL_SIZE: usize = 2;
/// How long the proxy gets to free a server. Exceeding it is a difference.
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
    pub postgres: Postgres,
}

pub struct Postgres {
    pub port: u16,
    child: Child,
    dir: tempfile::TempDir,
}

impl Servers {
    pub fn start() -> Servers {
        let postgres = Postgres::start();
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

    /// Sets how long the proxy gets to free a server.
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

/// Polls until `holds` does, and says whether that happened within `limit`.
pub fn wait_until(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let begun = Instant::now();
    while !holds() {
        if begun.elapsed() > limit {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    true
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

impl Postgres {
    fn start() -> Postgres {
        let dir = tempfile::Builder::new().prefix("tanist-differential-").tempdir_in("/var/tmp").unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        let flags = ["-A", "trust", "-U", "postgres", "--no-sync", "-E", "UTF8", "--locale=C"];
        let out = program("initdb", dir.path()).args(flags).output().unwrap();
        assert!(out.status.success(), "initdb: {}", String::from_utf8_lossy(&out.stderr));
        let port = free_port();
        let mut command = program("postgres", dir.path());
        command.args(["-p", &port.to_string(), "-k", "", "-h", "127.0.0.1"]);
        command.args(["--fsync=off", "--autovacuum=off", "--jit=off", "--shared_buffers=32MB"]);
        command.args(["--max_connections=20", "--max_wal_size=64MB", "--escape_string_warning=off"]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        Postgres { port, child, dir }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = program("pg_ctl", self.dir.path()).args(["stop", "-m", "immediate"]).output();
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One of PostgreSQL's programs, with its data directory in `dir`. They refuse to run as root.
fn program(name: &str, dir: &Path) -> Command {
    let path =
        std::env::var_os("TANIST_DIFFERENTIAL_BIN").map_or(PathBuf::from(BIN), PathBuf::from).join(name);
    assert!(
        path.exists(),
        "{path:?} does not exist: set TANIST_DIFFERENTIAL_BIN to PostgreSQL's bin directory"
    );
    let mut command = Command::new(&path);
    if Command::new("id").arg("-u").output().unwrap().stdout == b"0\n" {
        command = Command::new("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]).arg(path);
    }
    command.env("PGDATA", dir.join("pgdata")).env("LC_ALL", "C").current_dir("/").stdin(Stdio::null());
    command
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
        }],
        openings: vec![TermOpening { term: 1, timeline: 1, next_xid: Some(3), survives: true }],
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
