//! Small PostgreSQL servers with fsync on that listen only on Unix sockets, and stop when dropped.
#![allow(dead_code, reason = "each test binary uses its own part")]

pub mod local_server;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use cluster::{Lsn, Timeline};
use postgres::RunAs;
use test_support::{pg_bin, pg_command, run, run_ok, wait_until};

pub struct TestServer {
    pub bin: PathBuf,
    pub dir: PathBuf,
    pub pgdata: PathBuf,
    pub port: u16,
    running: Option<Child>,
}

/// Start of the last record that `pg_waldump` finds from `start` on, if any.
pub fn waldump_last(bin: &Path, pg_wal: &Path, timeline: Timeline, start: Lsn) -> Option<Lsn> {
    let mut command = Command::new(bin.join("pg_waldump"));
    command.arg("-p").arg(pg_wal).args(["-t", &timeline.to_string(), "-s", &start.to_string()]);
    let (_, out, _) = run(&mut command);
    let lsn = out.lines().rev().find_map(|l| l.split("lsn: ").nth(1)?.split(',').next());
    lsn.map(|l| l.trim().parse().unwrap())
}

/// Copies only `pg_wal` and the control file, which is all that the WAL scanner reads.
pub fn copy_wal(server: &TestServer, to: &Path) -> PathBuf {
    let pgdata = to.join("copy");
    run_ok(Command::new("rm").arg("-rf").arg(&pgdata));
    run_ok(Command::new("mkdir").arg("-p").arg(pgdata.join("global")));
    run_ok(Command::new("cp").arg("-r").arg(server.pgdata.join("pg_wal")).arg(&pgdata));
    run_ok(Command::new("cp").arg(server.pgdata.join("global/pg_control")).arg(pgdata.join("global")));
    pgdata
}

impl TestServer {
    pub fn initdb(bin: &Path, dir: &Path, name: &str, segment_mb: u32) -> TestServer {
        let server = TestServer::at(bin, dir, name);
        test_support::initdb(bin, &server.pgdata, &["-k", &format!("--wal-segsize={segment_mb}")]);
        server.configure();
        server
    }

    /// A handle on `<dir>/<name>/pgdata`, which need not exist yet.
    pub fn at(bin: &Path, dir: &Path, name: &str) -> TestServer {
        let dir = dir.join(name);
        if !dir.exists() {
            fs::create_dir(&dir).unwrap();
            RunAs::for_server().unwrap().own(&dir).unwrap();
        }
        let pgdata = dir.join("pgdata");
        TestServer { bin: bin.to_path_buf(), pgdata, dir, port: 5432, running: None }
    }

    /// Writes `postgresql.conf`. With `mmap`, a killed server leaves its shared memory in the data directory
    /// instead of `/dev/shm`.
    pub fn configure(&self) {
        let conf = format!(
            "listen_addresses = ''\nunix_socket_directories = '{}'\nwal_level = replica\nmax_wal_senders = 10\n\
             hot_standby = on\nwal_log_hints = on\nwal_retrieve_retry_interval = '100ms'\nmax_wal_size = '1GB'\n\
             checkpoint_timeout = '1h'\nshared_buffers = '16MB'\nautovacuum = off\nlog_min_messages = info\n\
             restart_after_crash = off\ndynamic_shared_memory_type = mmap\nwal_keep_{} = 64\n",
            self.dir.display(),
            if self.major() < 13 { "segments" } else { "size" },
        );
        fs::write(self.pgdata.join("postgresql.conf"), conf).unwrap();
    }

    pub fn major(&self) -> u32 {
        fs::read_to_string(self.pgdata.join("PG_VERSION")).unwrap().trim().parse().unwrap()
    }

    pub fn start(&mut self) {
        self.spawn();
        wait_until("the server to take connections", || self.try_sql("select 1").is_ok());
    }

    /// Starts the postmaster without waiting for it to accept connections.
    pub fn spawn(&mut self) {
        assert!(self.running.is_none());
        let log = fs::OpenOptions::new().create(true).append(true).open(self.dir.join("log")).unwrap();
        let mut command = pg_command(&self.bin, "postgres");
        command.arg("-D").arg(&self.pgdata).stdout(log.try_clone().unwrap()).stderr(log);
        self.running = Some(command.spawn().unwrap());
    }

    pub fn pid(&self) -> i32 {
        self.running.as_ref().unwrap().id() as i32
    }

    /// `upstream` is the value of `primary_conninfo`.
    pub fn start_standby(&mut self, upstream: Option<&str>) {
        self.make_standby(upstream);
        self.start();
    }

    pub fn make_standby(&self, upstream: Option<&str>) {
        let conninfo = upstream.unwrap_or_default();
        if self.major() < 12 {
            let conf = format!(
                "standby_mode = on\nrecovery_target_timeline = latest\nprimary_conninfo = '{conninfo}'\n"
            );
            fs::write(self.pgdata.join("recovery.conf"), conf).unwrap();
            RunAs::for_server().unwrap().own(&self.pgdata.join("recovery.conf")).unwrap();
            return;
        }
        fs::write(self.pgdata.join("standby.signal"), "").unwrap();
        RunAs::for_server().unwrap().own(&self.pgdata.join("standby.signal")).unwrap();
        fs::write(self.pgdata.join("postgresql.auto.conf"), format!("primary_conninfo = '{conninfo}'\n"))
            .unwrap();
    }

    pub fn conninfo(&self) -> String {
        format!("host={} port={} user=postgres", self.dir.display(), self.port)
    }

    pub fn try_sql(&self, sql: &str) -> Result<String, String> {
        let own = self.bin.join("psql");
        let mut psql = Command::new(if own.exists() { own } else { pg_bin().join("psql") });
        psql.args(["-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", "-d"])
            .arg(self.conninfo() + " dbname=postgres");
        let (ok, out, err) = run(psql.arg("-c").arg(sql));
        if ok { Ok(out.trim().to_string()) } else { Err(err) }
    }

    pub fn sql(&self, sql: &str) -> String {
        self.try_sql(sql).unwrap_or_else(|e| panic!("{sql}: {e}"))
    }

    pub fn lsn(&self, function: &str) -> Lsn {
        self.sql(&format!("select coalesce({function}, '0/0')")).parse().unwrap()
    }

    pub fn replayed(&self) -> Lsn {
        self.lsn("pg_last_wal_replay_lsn()")
    }

    pub fn stop_fast(&mut self) {
        self.stop_by(nix::sys::signal::Signal::SIGINT);
    }

    /// Immediate shutdown: all processes end at once and nothing is written.
    pub fn crash(&mut self) {
        self.stop_by(nix::sys::signal::Signal::SIGQUIT);
    }

    fn stop_by(&mut self, signal: nix::sys::signal::Signal) {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.pid()), signal).unwrap();
        self.wait_until_ended();
    }

    pub fn wait_until_ended(&mut self) {
        wait_until("the server to end", || self.has_ended());
    }

    /// Reaps the postmaster if it has exited.
    pub fn has_ended(&mut self) -> bool {
        self.running.take_if(|child| child.try_wait().unwrap().is_some());
        self.running.is_none()
    }

    pub fn promote(&self) {
        run_ok(Command::new(self.bin.join("pg_ctl")).arg("promote").arg("-D").arg(&self.pgdata));
        wait_until("promotion", || self.sql("select pg_is_in_recovery()") == "f");
    }

    pub fn pgdata_text(&self, name: &str) -> String {
        fs::read_to_string(self.pgdata.join(name)).unwrap()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Writes WAL records of many sizes and types, including segment switches.
    pub fn load(&self, rounds: u32) {
        self.sql(
            "create table if not exists t(id serial primary key, v text); \
             create table if not exists big(v text); alter table big alter v set storage external",
        );
        for i in 0..rounds {
            self.sql(&format!(
                "insert into t(v) select repeat('x', (g * 37 + {i}) % 1500) from generate_series(1, 1500) g; \
                 update t set v = v || 'y' where id % 7 = {i} % 7; \
                 insert into big select repeat(md5(g::text), 3000) from generate_series(1, 3) g; \
                 select pg_logical_emit_message(true, 'test', repeat('m', 13 * {i}))",
            ));
            if i % 3 == 2 {
                self.sql("select pg_switch_wal()");
            }
        }
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if self.running.is_some() && !std::thread::panicking() {
            self.crash();
        } else if let Some(child) = &mut self.running {
            eprintln!(
                "log of {}:\n{}",
                self.dir.display(),
                fs::read_to_string(self.dir.join("log")).unwrap_or_default()
            );
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(child.id() as i32),
                nix::sys::signal::Signal::SIGQUIT,
            );
            let _ = child.wait();
        }
    }
}
