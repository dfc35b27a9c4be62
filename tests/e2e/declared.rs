//! Tests hosts that form a cluster from environment variables alone, with killed processes, wiped disks and
//! invalid input.

mod absence;
mod changes;
mod proxies;
mod volumes;

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Output};

use api::Status;
use api::status::Standing;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::SemaphorePermit;

use crate::harness::{options, run_test, turn, wait_until};

/// Each host has a loopback address of its own, so all use the same ports.
const API_PORT: u16 = 7608;
const PEERS_PORT: u16 = 7609;
const POSTGRES_PORT: &str = "7632";

type Variables<'a> = &'a [(&'a str, &'a str)];

/// Four test hosts. Hosts 0 to 2 are listed in `TANIST_SEEDS`; host 3 is not.
struct Hosts {
    dir: PathBuf,
    binary: PathBuf,
    pg_bin: PathBuf,
    network: String,
    guards: [Option<Child>; 4],
    _turn: SemaphorePermit<'static>,
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in 0..self.guards.len() {
            self.signal(host, Signal::SIGINT);
        }
        crate::cleanup::remove_stamp_records("shop", &self.dir);
        if std::thread::panicking() {
            eprintln!("logs of the failed test are in {}", self.dir.display());
        } else {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

impl Hosts {
    async fn new(name: &str) -> Self {
        let (permit, options) = (turn().await, options(name));
        fs::create_dir_all(&options.dir).unwrap();
        fs::write(options.dir.join("secret"), "the secret of this test\n").unwrap();
        // No other test has this number.
        let [high, low] = options.base_port.unwrap().to_be_bytes();
        Self {
            dir: options.dir,
            binary: options.binary.unwrap(),
            pg_bin: options.pg_bin.unwrap(),
            network: format!("127.{high}.{low}"),
            guards: Default::default(),
            _turn: permit,
        }
    }

    fn address(&self, host: usize) -> String {
        format!("{}.{}", self.network, host + 1)
    }

    fn seeds(&self, order: [usize; 3]) -> String {
        order.map(|host| format!("{}:{PEERS_PORT}", self.address(host))).join(",")
    }

    fn data_dir(&self, host: usize) -> PathBuf {
        self.dir.join(format!("db{host}"))
    }

    fn command(&self, host: usize, variables: Variables<'_>) -> Command {
        let (mut command, address) = (Command::new(&self.binary), self.address(host));
        command
            .current_dir(&self.dir)
            .envs([
                ("TANIST_CLUSTER", "shop"),
                ("TANIST_POSTGRES_PORT", POSTGRES_PORT),
                ("TANIST_PROXY_ENABLED", "false"),
                ("TANIST_FIRST_START_MEMORY_MB", "512"),
            ])
            .env("TANIST_SEEDS", self.seeds([0, 1, 2]))
            .env("TANIST_SECRET_FILE", self.dir.join("secret"))
            .env("TANIST_NAME", format!("db{host}"))
            .env("TANIST_DATA_DIR", self.data_dir(host))
            .env("TANIST_POSTGRES_BIN_DIR", &self.pg_bin)
            .env("TANIST_LISTEN_API", format!("{address}:{API_PORT}"))
            .env("TANIST_LISTEN_PEERS", format!("{address}:{PEERS_PORT}"))
            .env("TANIST_ADDRESS", address)
            .envs(variables.iter().copied());
        command
    }

    /// Starts a host with a new log.
    fn start(&mut self, host: usize, variables: Variables<'_>) {
        self.start_command(host, variables, &["run"]);
    }

    /// Starts host 0 as the only seed.
    fn start_alone(&mut self, variables: Variables<'_>) {
        let seed = self.only_seed();
        let own = [("TANIST_SEEDS", seed.as_str()), ("TANIST_FIRST_START_FAILURE_DETECTION_MS", "3000")];
        self.start(0, &[&own, variables].concat());
    }

    fn only_seed(&self) -> String {
        format!("{}:{PEERS_PORT}", self.address(0))
    }

    async fn wait_until_writable(&self) {
        wait_until(|| self.status(0).is_some_and(|status| status.writable), "a writable cluster").await;
    }

    fn start_command(&mut self, host: usize, variables: Variables<'_>, args: &[&str]) {
        let file = self.data_dir(host).with_extension("log");
        let _ = fs::rename(&file, file.with_extension("old"));
        let log = OpenOptions::new().create(true).append(true).open(file).unwrap();
        self.guards[host] = Some(self.command(host, variables).args(args).stderr(log).spawn().unwrap());
    }

    fn start_seeds(&mut self) {
        for host in [2, 0, 1] {
            self.start(host, &[]);
        }
    }

    /// Signals the host's guard and waits for it to exit. Returns whether its exit status was 0.
    fn signal(&mut self, host: usize, signal: Signal) -> bool {
        let Some(mut guard) = self.guards[host].take() else { return false };
        kill(Pid::from_raw(guard.id().try_into().unwrap()), signal).unwrap();
        guard.wait().unwrap().success()
    }

    fn wipe(&mut self, host: usize) {
        self.signal(host, Signal::SIGINT);
        fs::remove_dir_all(self.data_dir(host)).unwrap();
    }

    fn tanist(&self, host: usize, args: &[&str]) -> Output {
        self.command(host, &[]).args(args).output().unwrap()
    }

    fn status(&self, host: usize) -> Option<Status> {
        serde_json::from_slice(&self.tanist(host, &["status", "--json"]).stdout).ok()
    }

    fn psql(&self, host: usize, sql: &str) -> Command {
        let mut command = Command::new(self.pg_bin.join("psql"));
        command.args(["-XqAt", "-U", "postgres", "-p", POSTGRES_PORT, "-c", sql, "-h"]);
        command.arg(self.data_dir(host).join("run"));
        command
    }

    fn holds(&self, host: usize, sql: &str) -> bool {
        self.psql(host, sql).output().unwrap().stdout == b"t\n"
    }

    fn http_status(&self, host: usize, path: &str) -> String {
        let (mut socket, mut response) =
            (TcpStream::connect((self.address(host), API_PORT)).unwrap(), String::new());
        write!(socket, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        socket.read_to_string(&mut response).unwrap();
        response.split(' ').nth(1).unwrap().to_string()
    }

    fn has(&self, host: usize, file: &str) -> bool {
        self.data_dir(host).join(file).exists()
    }

    fn has_pledged(&self, host: usize) -> bool {
        let record = fs::read(self.data_dir(host).join("founding.json")).unwrap_or_default();
        serde_json::from_slice::<serde_json::Value>(&record).is_ok_and(|record| record["pledged_to"].is_u64())
    }

    async fn wait_until_logged(&self, host: usize, text: &str) {
        let file = self.data_dir(host).with_extension("log");
        wait_until(|| fs::read_to_string(&file).unwrap().contains(text), text).await;
    }

    async fn wait_until_formed(&self) {
        let is_formed = |host| self.status(host).is_some_and(|s| s.writable && s.outlook.may_fail == 1);
        wait_until(|| (0..3).all(is_formed), "a cluster that tolerates a failure").await;
        let authorities = [0, 1, 2].map(|host| fs::read(self.data_dir(host).join("tls/ca.crt")).unwrap());
        assert!(authorities.iter().all(|ca| *ca == authorities[0]), "the hosts are in different clusters");
    }

    async fn wait_until_all_have_the_row(&self) {
        wait_until(|| (0..3).all(|host| self.holds(host, "TABLE kept")), "the row on every host").await;
    }

    async fn wait_until_restore_is_proven(&self) {
        let verified_ms = || self.status(0)?.backups?.last_verified_ms;
        wait_until(|| verified_ms().is_some(), "the first backup and its restore test").await;
    }

    async fn form_and_write(&mut self) {
        self.start_seeds();
        self.wait_until_formed().await;
        self.write().await;
    }

    async fn write(&self) {
        let write = |host| self.holds(host, "CREATE TABLE IF NOT EXISTS kept AS SELECT true; SELECT true");
        wait_until(|| (0..3).any(write), "a commit").await;
        self.wait_until_all_have_the_row().await;
    }
}

#[test]
fn invalid_input_creates_no_cluster() {
    run_test(async {
        let mut hosts = Hosts::new("declared-bad").await;
        let (dir, reordered) = (hosts.dir.display().to_string(), hosts.seeds([1, 0, 2]));
        let [other, short, below_file] =
            ["other", "short", "secret/data"].map(|name| format!("{dir}/{name}"));
        fs::write(&other, "the secret of another test").unwrap();
        fs::write(&short, "short").unwrap();
        fs::write(hosts.dir.join("PG_VERSION"), "15").unwrap();
        for (name, value, code) in [
            ("TANIST_SEEDS", "", "TAN0060"),
            ("TANIST_KIND", "witness", "TAN0060"),
            ("TANIST_SECRET_FILE", short.as_str(), "TAN0061"),
            ("TANIST_DATA_DIR", below_file.as_str(), "TAN0062"),
            ("TANIST_DATA_DIR", dir.as_str(), "TAN0071"),
        ] {
            let output = hosts.command(0, &[(name, value)]).arg("run").output().unwrap();
            assert!(
                !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(code),
                "{output:?}"
            );
        }
        assert!(hosts.tanist(0, &["run", "--check"]).status.success());
        assert!(!hosts.data_dir(0).exists());
        let undeclared = [("TANIST_CLUSTER", ""), ("TANIST_SEEDS", "")];
        assert_eq!(hosts.command(0, &undeclared).arg("proxy").output().unwrap().status.code(), Some(2));
        hosts.start(1, &[]);
        hosts.wait_until_logged(1, "TAN0063").await;
        wait_until(|| hosts.http_status(1, "/readiness?founding=ok") == "200", "a seed that waits alone")
            .await;
        hosts.start(0, &[]);
        hosts.wait_until_logged(0, &format!("{}:{PEERS_PORT}: TAN0063", hosts.address(2))).await;
        assert_eq!(["/liveness", "/readiness"].map(|path| hosts.http_status(0, path)), ["200", "503"]);
        assert_eq!(hosts.http_status(0, "/readiness?founding=ok"), "503");
        let other_major = other_major(&hosts);
        for (name, value, code) in [
            ("TANIST_SECRET_FILE", other.as_str(), "TAN0064"),
            ("TANIST_SEEDS", reordered.as_str(), "TAN0065"),
            ("TANIST_POSTGRES_BIN_DIR", other_major.as_str(), "TAN0065: it has PostgreSQL"),
            ("TANIST_NAME", "db1", "TAN0066"),
        ] {
            hosts.start(2, &[(name, value)]);
            hosts.wait_until_logged(2, code).await;
            hosts.wait_until_logged(0, code).await;
            assert!(hosts.signal(2, Signal::SIGTERM));
        }
        assert!((0..3).all(|host| !hosts.has_pledged(host) && !hosts.has(host, "tls")));
    });
}

/// A directory of programs that claim to be of another major version.
fn other_major(hosts: &Hosts) -> String {
    let major = if postgres::Programs::find(&hosts.pg_bin).unwrap().version.major() == 14 { 15 } else { 14 };
    let script = format!(
        "mkdir bin && ln -s \"$0\"/* bin && rm bin/postgres && \
         printf '#!/bin/sh\\necho \"postgres (PostgreSQL) {major}.9\"\\n' >bin/postgres && chmod +x bin/postgres"
    );
    let made = Command::new("sh").arg("-c").arg(script).arg(&hosts.pg_bin).current_dir(&hosts.dir).status();
    assert!(made.unwrap().success());
    hosts.dir.join("bin").display().to_string()
}

#[test]
fn first_commit_waits_for_a_standby_and_survives_wiping_the_founding_host() {
    run_test(async {
        let mut hosts = Hosts::new("declared-wipe").await;
        // With the wrong token, these two agree to host 0 founding the cluster, but cannot join it.
        let token = hosts.dir.join("secret").display().to_string();
        hosts.start(0, &[("TANIST_FIRST_START_PARAMETERS", "{work_mem = '9 megs'}")]);
        for host in [1, 2] {
            hosts.start(host, &[("TANIST_TOKEN_FILE", token.as_str())]);
        }
        // The invalid `work_mem` is detected after the seeds agree, and can still be corrected.
        hosts.wait_until_logged(0, "TAN0075").await;
        assert_eq!(
            ["/readiness?founding=ok", "/readiness"].map(|path| hosts.http_status(1, path)),
            ["200", "503"]
        );
        hosts.signal(0, Signal::SIGINT);
        let rule = ("TANIST_FIRST_START_HBA", "host a,b all all reject");
        hosts.start(0, &[("TANIST_FIRST_START_PARAMETERS", "{work_mem = '9MB'}"), rule]);
        wait_until(|| hosts.holds(0, "SELECT NOT pg_is_in_recovery()"), "a primary").await;
        let mut commit = hosts.psql(0, "CREATE TABLE kept AS SELECT true").spawn().unwrap();
        let waits =
            "SELECT true FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'psql'";
        wait_until(|| hosts.holds(0, waits), "a waiting commit").await;
        assert!(!hosts.status(0).is_some_and(|status| status.writable));
        for host in [1, 2] {
            hosts.signal(host, Signal::SIGINT);
            hosts.start(host, &[]);
        }
        hosts.wait_until_formed().await;
        wait_until(|| hosts.holds(0, "TABLE kept"), "the commit").await;
        assert!(commit.wait().unwrap().success());
        let declared = "SELECT DISTINCT current_setting('work_mem') = '9MB' FROM pg_hba_file_rules WHERE database = '{a,b}'";
        wait_until(|| hosts.holds(1, declared), "the initial settings on a standby").await;
        wait_until(|| !hosts.has(0, "awaited-standbys"), "the permanent end of the hold").await;
        hosts.signal(1, Signal::SIGKILL);
        hosts.signal(2, Signal::SIGKILL);
        hosts.wipe(0);
        hosts.start(0, &[]);
        hosts.wait_until_logged(0, "TAN0063").await;
        assert!(!hosts.has(0, "tls"));
        hosts.start(1, &[]);
        hosts.start(2, &[]);
        hosts.wait_until_all_have_the_row().await;
    });
}

#[test]
fn soak_a_kill_at_each_step_of_founding_leaves_one_cluster() {
    run_test(async {
        // Each step kills a host after it writes the given file or, for `None`, after it agrees on which host
        // creates the cluster.
        let founder = ["founding.json", "tls/ca.crt", "bootstrap", "store/vows", "pgdata/PG_VERSION"];
        let joiner = ["founding.json", "tls/ca.crt", "store/vows"];
        let steps = [(0, None), (1, None)].into_iter().chain(founder.map(|file| (0, Some(file))));
        for (victim, file) in steps.chain(joiner.map(|file| (1, Some(file)))) {
            let mut hosts = Hosts::new("declared-kill").await;
            // Make the file of peer addresses unwritable. The member must work without it.
            fs::create_dir_all(hosts.data_dir(1).join("tls/members.json")).unwrap();
            hosts.start_seeds();
            let is_reached =
                || file.map_or_else(|| hosts.has_pledged(victim), |file| hosts.has(victim, file));
            // Polling may miss a temporary file, so also stop waiting once the data directory exists.
            wait_until(|| is_reached() || hosts.has(victim, "pgdata/PG_VERSION"), "the step").await;
            eprintln!("killing db{victim} after {file:?}");
            hosts.signal(victim, Signal::SIGKILL);
            hosts.start(victim, &[]);
            hosts.wait_until_formed().await;
        }
    });
}

#[test]
fn soak_two_wiped_seeds_do_not_outvote_the_one_with_the_data() {
    run_test(async {
        let mut hosts = Hosts::new("declared-two").await;
        hosts.form_and_write().await;
        hosts.signal(2, Signal::SIGKILL);
        hosts.wipe(0);
        hosts.wipe(1);
        hosts.start(0, &[]);
        hosts.start(1, &[]);
        hosts.wait_until_logged(0, &format!("{}:{PEERS_PORT}: TAN0063", hosts.address(2))).await;
        hosts.start(2, &[]);
        hosts.wait_until_logged(0, "TAN0070").await;
        hosts.wait_until_logged(1, "TAN0070").await;
        assert_eq!(hosts.http_status(1, "/readiness?founding=ok"), "503");
        assert!(!hosts.has(0, "tls") && !hosts.has(1, "tls"));
        let force = || hosts.tanist(2, &["force-new-store", "--dead", "db0,db1", "--yes"]).status.success();
        wait_until(force, "a new state store").await;
        hosts.wait_until_all_have_the_row().await;
        hosts.wait_until_formed().await;
    });
}

#[test]
fn soak_wiped_seeds_recover_from_a_member_that_is_not_a_seed() {
    run_test(async {
        let mut hosts = wipe_the_seeds_beside_a_member("declared-all").await;
        // The last seed is held back, so that the outcome does not depend on timing.
        hosts.start(0, &[]);
        hosts.start(1, &[]);
        hosts.wait_until_logged(0, "TAN0068").await;
        hosts.start(2, &[]);
        hosts.wait_until_logged(0, &format!("{}:{PEERS_PORT}: TAN0068", hosts.address(2))).await;
        let seeds = format!("{},{}:{PEERS_PORT}", hosts.seeds([0, 1, 2]), hosts.address(3));
        for host in 0..3 {
            hosts.signal(host, Signal::SIGINT);
            assert!(!hosts.has_pledged(host) && !hosts.has(host, "tls"));
            hosts.start(host, &[("TANIST_SEEDS", seeds.as_str())]);
        }
        let force =
            || hosts.tanist(3, &["force-new-store", "--dead", "db0,db1,db2", "--yes"]).status.success();
        wait_until(force, "a new state store").await;
        hosts.wait_until_all_have_the_row().await;
    });
}

#[test]
fn soak_offline_member_keeps_its_data_when_seeds_found_a_new_cluster() {
    run_test(async {
        let mut hosts = wipe_the_seeds_beside_a_member("declared-new").await;
        hosts.signal(3, Signal::SIGINT);
        let control = hosts.data_dir(3).join("pgdata/global/pg_control");
        let before = fs::read(&control).unwrap();
        hosts.start_seeds();
        hosts.wait_until_formed().await;
        // The old member asks to join the new cluster only after its state store is removed.
        fs::remove_dir_all(hosts.data_dir(3).join("store")).unwrap();
        hosts.start(3, &[]);
        hosts.wait_until_logged(3, "TAN0071").await;
        assert_eq!(fs::read(&control).unwrap(), before);
    });
}

async fn wipe_the_seeds_beside_a_member(name: &str) -> Hosts {
    let mut hosts = Hosts::new(name).await;
    hosts.form_and_write().await;
    hosts.start(3, &[]);
    wait_until(|| hosts.holds(3, "TABLE kept"), "a fourth member").await;
    let is_voter =
        |status: Status| status.members.iter().any(|m| m.name == "db3" && m.standing == Standing::Voter);
    wait_until(|| hosts.status(3).is_some_and(is_voter), "a fourth voter").await;
    for host in [2, 1, 0] {
        hosts.wipe(host);
    }
    hosts
}

#[test]
fn soak_duplicate_and_removed_members_cannot_join() {
    run_test(async {
        let mut hosts = Hosts::new("declared-out").await;
        hosts.form_and_write().await;
        hosts.start(3, &[("TANIST_NAME", "db1")]);
        hosts.wait_until_logged(3, "TAN0066").await;
        hosts.wipe(3);
        hosts.start(3, &[]);
        wait_until(|| hosts.holds(3, "TABLE kept"), "a fourth member").await;
        wait_until(|| hosts.tanist(0, &["member", "remove", "db3", "--yes"]).status.success(), "the removal")
            .await;
        hosts.wait_until_logged(3, "TAN0067").await;
        hosts.wipe(3);
        hosts.start(3, &[]);
        hosts.wait_until_logged(3, "TAN0067").await;
        assert!(hosts.tanist(0, &["member", "add", "db3"]).status.success());
        wait_until(|| hosts.holds(3, "TABLE kept"), "the member's return").await;
    });
}

#[test]
fn soak_wiped_hosts_are_restored_from_the_declared_repository() {
    run_test(async {
        let mut hosts = Hosts::new("declared-restore").await;
        let [old, new] = ["old", "new"].map(|name| {
            let dir = hosts.dir.join(name);
            os::durable::make_dir(&dir, 0o700, os::RunAs::for_server().unwrap()).unwrap();
            dir.display().to_string()
        });
        for host in 0..3 {
            hosts.start(host, &[("TANIST_FIRST_START_BACKUP_REPOSITORY", old.as_str())]);
        }
        hosts.wait_until_formed().await;
        hosts.wait_until_restore_is_proven().await;
        hosts.write().await;
        let backup = hosts.tanist(0, &["backup", "now"]);
        assert!(backup.status.success(), "{backup:?}");
        for host in [2, 1, 0] {
            hosts.wipe(host);
        }

        let restore = |target: &'static str| {
            [
                ("TANIST_RESTORE_REPOSITORY", old.as_str()),
                ("TANIST_RESTORE_TO", target),
                ("TANIST_FIRST_START_BACKUP_REPOSITORY", new.as_str()),
            ]
        };
        for host in 0..3 {
            hosts.start(host, &restore("2020-01-01 12:00:00+00"));
        }
        hosts.wait_until_logged(0, "TAN1005").await;
        hosts.wait_until_logged(1, "TAN0063: it must first restore").await;
        assert_eq!(["/liveness", "/readiness"].map(|path| hosts.http_status(0, path)), ["200", "503"]);
        assert!(
            (0..3).all(|host| !hosts.has(host, "pgdata/PG_VERSION")),
            "a failed restore created a database"
        );
        for host in [2, 1, 0] {
            hosts.signal(host, Signal::SIGINT);
            hosts.start(host, &restore("latest"));
        }
        hosts.wait_until_formed().await;
        hosts.wait_until_all_have_the_row().await;
        hosts.wait_until_restore_is_proven().await;

        // Once the cluster exists, a wiped first seed joins it and does not restore again.
        let write = |host| hosts.holds(host, "CREATE TABLE IF NOT EXISTS later AS SELECT true; SELECT true");
        wait_until(|| (0..3).any(write), "a commit").await;
        hosts.wipe(0);
        hosts.start(0, &restore("latest"));
        wait_until(|| hosts.holds(0, "TABLE later"), "the row written after the restore").await;
    });
}
