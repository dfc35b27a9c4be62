//! Primaries and standbys for the conformance tests, all copied from one template data directory.

pub mod process;
pub mod receiver;
pub mod relay;
pub mod session;

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use cluster::Lsn;
use postgres::RunAs;
pub use test_support::pg_bin as bin;
use test_support::{pg_command, run, run_ok, temp_dir_on_disk, wait_until};

use crate::real::TestServer;
use session::Session;

/// How long a test checks that an event does not happen. The event would take a small fraction of this.
pub const OBSERVATION_TIME: Duration = Duration::from_millis(1200);

/// The result of one `initdb`, shared by all concurrent tests.
struct Template {
    dir: tempfile::TempDir,
}

static TEMPLATE: Mutex<Weak<Template>> = Mutex::new(Weak::new());

fn template() -> Arc<Template> {
    let mut known = TEMPLATE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    known.upgrade().unwrap_or_else(|| {
        let dir = temp_dir_on_disk();
        let server = TestServer::initdb(&bin(), dir.path(), "template", 1);
        drop_template_databases(&server);
        let made = Arc::new(Template { dir });
        *known = Arc::downgrade(&made);
        made
    })
}

/// Drops the unused template databases, which leaves a third of the files to copy.
fn drop_template_databases(server: &TestServer) {
    let mut single = pg_command(&server.bin, "postgres");
    single.arg("--single").arg("-D").arg(&server.pgdata).arg("postgres");
    single.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut running = single.spawn().unwrap();
    let statements =
        "update pg_database set datistemplate = false\ndrop database template0\ndrop database template1\n";
    running.stdin.take().unwrap().write_all(statements.as_bytes()).unwrap();
    assert!(running.wait().unwrap().success());
}

/// The directory of one test. Its servers must be dropped first.
pub struct Harness {
    dir: tempfile::TempDir,
    template: Arc<Template>,
}

impl Harness {
    pub fn new() -> Harness {
        Harness { dir: temp_dir_on_disk(), template: template() }
    }

    /// A stopped copy of the template with additional settings.
    pub fn server(&self, name: &str, settings: &str) -> TestServer {
        let server = TestServer::at(&bin(), self.dir.path(), name);
        let made = self.template.dir.path().join("template/pgdata");
        run_ok(Command::new("cp").args(["-a", "--reflink=auto"]).arg(made).arg(&server.dir));
        server.configure();
        // No test simulates a power failure, and without fsync a crashed server restarts faster.
        add_settings(&server, &format!("fsync = off\n{settings}"));
        server
    }

    /// A server that runs read-write, with a table `t(v text)`.
    pub fn primary(&self, name: &str, settings: &str) -> TestServer {
        let mut server = self.server(name, settings);
        server.start();
        Session::open(&server).sql("set synchronous_commit = local; create table t(v text)");
        server
    }

    /// A standby that streams from `upstream`, with `name` as its `application_name`.
    pub fn standby(&self, name: &str, upstream: &TestServer, settings: &str) -> TestServer {
        let mut server = self.server(name, settings);
        server.start_standby(Some(&conninfo(upstream, name)));
        wait_until_streams(upstream, name);
        server
    }

    /// A copy of a server that is down, under another name.
    pub fn copy(&self, of: &TestServer, name: &str) -> TestServer {
        let server = TestServer::at(&of.bin, self.dir.path(), name);
        run_ok(Command::new("cp").args(["-a", "--reflink=auto"]).arg(&of.pgdata).arg(&server.dir));
        let conf = fs::read_to_string(server.pgdata.join("postgresql.conf")).unwrap();
        let (theirs, ours) = (of.dir.to_str().unwrap(), server.dir.to_str().unwrap());
        fs::write(server.pgdata.join("postgresql.conf"), conf.replace(theirs, ours)).unwrap();
        server
    }

    /// Creates an empty directory owned by the server's user.
    pub fn directory(&self, name: &str) -> PathBuf {
        let dir = self.dir.path().join(name);
        fs::create_dir(&dir).unwrap();
        RunAs::for_server().unwrap().own(&dir).unwrap();
        dir
    }
}

/// Takes effect at the next start, or reload.
pub fn add_settings(server: &TestServer, settings: &str) {
    let conf = fs::OpenOptions::new().append(true).open(server.pgdata.join("postgresql.conf"));
    writeln!(conf.unwrap(), "{settings}").unwrap();
}

pub fn conninfo(upstream: &TestServer, name: &str) -> String {
    format!("{} application_name={name}", upstream.conninfo())
}

pub fn wait_until_streams(upstream: &TestServer, name: &str) {
    let observer = Session::open(upstream);
    let asked = format!(
        "select count(*) from pg_stat_replication where application_name = '{name}' and state = 'streaming'"
    );
    wait_until("a standby to stream", || observer.sql(&asked) == "1");
}

/// Changes a setting and waits until the postmaster has signaled all its children. That is certain once a new
/// session has seen the value and one more session has connected.
pub fn set(server: &TestServer, name: &str, value: &str) {
    let session = Session::open(server);
    session.sql(&format!("alter system set {name} = '{value}'"));
    session.sql("select pg_reload_conf()");
    wait_until("a new session to see the setting", || {
        Session::open(server).sql(&format!("show {name}")) == value
    });
    Session::open(server);
}

/// Asserts that `holds` stays true for `OBSERVATION_TIME`.
pub fn wait_until_proven_stable(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while begun.elapsed() < OBSERVATION_TIME {
        assert!(holds(), "no longer true after {} ms: {what}", begun.elapsed().as_millis());
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub fn flushed(server: &TestServer) -> Lsn {
    Session::open(server).sql("select pg_current_wal_flush_lsn()").parse().unwrap()
}

/// Waits until `standby` has replayed all WAL that `primary` has flushed so far.
pub fn wait_until_caught_up(primary: &TestServer, standby: &TestServer) {
    let goal = flushed(primary);
    let observer = Session::open(standby);
    wait_until("a standby to catch up", || {
        observer.sql("select pg_last_wal_replay_lsn()").parse::<Lsn>().unwrap() >= goal
    });
}

/// Starts a server that is expected to fail, and returns its stderr.
pub fn refusal(server: &TestServer) -> String {
    let (ok, _, output) = run(Command::new(server.bin.join("postgres")).arg("-D").arg(&server.pgdata));
    assert!(!ok, "it was expected to refuse: {output}");
    output
}
