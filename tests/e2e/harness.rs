//! A real cluster under a write load, and the operations that the tests share.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use api::Status;
use api::client::ClientError;
use api::requests::{CommandOutcome, SwitchoverBody};
use checker::{CommitOutcome, History};
use drill::load::{CLIENTS, INSERT_LIMIT, PAUSE, Pace, WriteLoad, WriterOptions, prepare};
use drill::verdict::examine;
use playground::LocalCluster;
use playground::layout::{ClusterOptions, PlannedNode};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::cleanup;

pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// How the history names a rebuild by `pg_rewind`.
pub const REWIND: &str = "(pg_rewind)";
/// How the history names a rebuild by a full copy.
pub const FULL_COPY: &str = "(base backup)";
/// The error code of a switchover that is refused because every standby is still starting or catching up.
const NO_STANDBY_READY: &str = "TAN0118";
/// Enough for five members.
const PORTS_PER_CLUSTER: u16 = 50;
/// Limits concurrent clusters to what two cores can run, regardless of `--test-threads`.
static CLUSTERS: Semaphore = Semaphore::const_new(2);

/// The path of `tanist`. Builds it unless `TANIST_E2E_BUILT` is set, which avoids a rebuild with other
/// features.
pub fn binary() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap().canonicalize().unwrap();
    let profile = test.ancestors().find(|dir| dir.parent() == Some(&target)).unwrap();
    if std::env::var_os("TANIST_E2E_BUILT").is_none() {
        let built = Command::new(env!("CARGO"))
            .args(["build", "--quiet", "--locked", "--package", "tanist"])
            .status();
        assert!(built.is_ok_and(|s| s.success()), "the binary could not be built");
    }
    profile.join("tanist")
}

/// The PostgreSQL `bin` directory. `make soak-versions` sets `TANIST_E2E_PG_BIN` to run the tests on each
/// version.
pub fn pg_bin() -> PathBuf {
    test_support::pg_bin_from("TANIST_E2E_PG_BIN")
}

/// Default options, with free ports and a directory that is removed after the test passes.
pub fn options(name: &str) -> ClusterOptions {
    let dir = test_support::data_dir().join(format!("tanist-e2e-{}-{name}", std::process::id()));
    cleanup::track(&dir);
    ClusterOptions {
        dir,
        nodes: None,
        wal_witness: false,
        base_port: Some(test_support::reserve_ports(PORTS_PER_CLUSTER)),
        pg_bin: Some(pg_bin()),
        durability: None,
        binary: Some(binary()),
        isolate: false,
        store: None,
    }
}

/// Waits for a permit to run a cluster. A test must keep the permit while its cluster exists.
pub async fn turn() -> SemaphorePermit<'static> {
    CLUSTERS.acquire().await.unwrap()
}

pub struct TestCluster {
    pub stage: LocalCluster,
    pub load: Option<WriteLoad>,
    dir: PathBuf,
    _turn: SemaphorePermit<'static>,
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("logs of the failed test are in {}", self.dir.display());
        }
        let _ = self.stage.down(false);
        cleanup::remove_stamp_records("playground", &self.dir);
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

impl TestCluster {
    pub async fn begin(name: &str, nodes: u16) -> TestCluster {
        TestCluster::begin_with(name, |options| options.nodes = Some(nodes)).await
    }

    /// Starts three members, with the load connected through the proxy.
    pub async fn begin_behind_proxy(name: &str) -> TestCluster {
        TestCluster::begin_behind_proxy_with(name, |options| options.nodes = Some(3)).await
    }

    pub async fn begin_behind_proxy_with(
        name: &str,
        customize: impl FnOnce(&mut ClusterOptions),
    ) -> TestCluster {
        let mut cluster = TestCluster::begin_with(name, customize).await;
        let url = cluster.stage.document().write_url;
        cluster.redirect_load(&url, 100).await;
        cluster
    }

    /// Restarts the load on `url`. Client numbers begin at `first`, and must differ from earlier ones to
    /// avoid duplicate rows.
    pub async fn redirect_load(&mut self, url: &str, first: u32) {
        let pace = self.set_pace(Pace::Slow);
        self.load.take().unwrap().finish().await;
        self.load = Some(TestCluster::load(url, first));
        self.set_pace(pace);
        self.writes_flow().await;
    }

    pub fn load(url: &str, first: u32) -> WriteLoad {
        Self::load_with_timeout(url, first, INSERT_LIMIT)
    }

    pub fn load_with_timeout(url: &str, first: u32, limit: Duration) -> WriteLoad {
        let options = |client| WriterOptions { client: first + client, pause: PAUSE, limit };
        WriteLoad::start_with(url, &(0..CLIENTS).map(options).collect::<Vec<_>>()).unwrap()
    }

    pub async fn begin_with(name: &str, customize: impl FnOnce(&mut ClusterOptions)) -> TestCluster {
        let turn = turn().await;
        let mut options = options(name);
        let dir = options.dir.clone();
        customize(&mut options);
        let stage = LocalCluster::up(&options).await.unwrap();
        let url = stage.document().direct_url;
        prepare(&url).await.unwrap();
        let load = Some(WriteLoad::start(&url, CLIENTS).unwrap());
        let cluster = TestCluster { stage, load, dir, _turn: turn };
        cluster.set_pace(Pace::Slow);
        cluster.writes_flow().await;
        cluster
    }

    /// Writes at full speed from now on, so that a fault races with commits. The load is otherwise slow, except in
    /// `hand_over` and `lose_leader`.
    pub async fn full_load(&self) {
        self.set_pace(Pace::Full);
        self.writes_flow().await;
    }

    /// Returns the previous pace.
    pub fn set_pace(&self, pace: Pace) -> Pace {
        self.load.as_ref().map_or(pace, |load| load.set_pace(pace))
    }

    pub async fn wait_until(&self, what: &str, holds: impl Fn(&Status) -> bool) -> Status {
        let began = Instant::now();
        loop {
            match self.stage.status().await {
                Some(status) if holds(&status) => return status,
                now => assert!(began.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}: {now:?}"),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub async fn leader(&self) -> PlannedNode {
        let status = self.wait_until("a leader", |s| s.writable && s.leader.is_some()).await;
        self.stage.plan.node(&status.leader.unwrap()).unwrap().clone()
    }

    pub async fn standby(&self) -> PlannedNode {
        let leader = self.leader().await;
        self.stage.plan.data_nodes().find(|n| n.name != leader.name).unwrap().clone()
    }

    pub async fn term(&self) -> u64 {
        self.wait_until("a term", |s| s.term > 0).await.term
    }

    /// Does one switchover, which must succeed. It is requested again only while no standby is ready.
    pub async fn hand_over(&self) {
        let pace = self.set_pace(Pace::Full);
        let (from, term) = (self.leader().await, self.term().await);
        let (client, body) = (self.stage.client(), SwitchoverBody::default());
        let accepted = async || match client.send("POST", "/v1/switchover", &body).await {
            Ok(CommandOutcome { .. }) => true,
            Err(ClientError::Refused(problem)) if problem.code == NO_STANDBY_READY => false,
            Err(why) => panic!("the switchover was refused: {why}"),
        };
        wait_until_async(accepted, "a standby that is ready for a switchover").await;
        let over = |s: &Status| s.writable && s.switchover.is_none() && s.term > term;
        let status = self.wait_until("the next term", over).await;
        assert_ne!(
            status.leader,
            Some(from.name.to_string()),
            "the switchover left the primary where it was"
        );
        self.set_pace(pace);
    }

    /// Waits until 20 more writes are acknowledged.
    pub async fn writes_flow(&self) {
        let load = self.load.as_ref().unwrap();
        let (before, began) = (load.acknowledged(), Instant::now());
        let pace = load.set_pace(Pace::Full);
        wait_until_more(load, before + 20, began).await;
        load.set_pace(pace);
    }

    /// Waits until a term after `term` is writable and the load has resumed.
    pub async fn next_term(&self, term: u64) {
        self.wait_until("the next term", |s| s.term > term && s.writable).await;
        if self.load.is_some() {
            self.writes_flow().await;
        }
    }

    /// Kills the primary's host, waits for the failover, and starts the host again.
    pub async fn lose_leader(&self) {
        let pace = self.set_pace(Pace::Full);
        let (leader, term) = (self.leader().await, self.term().await);
        if self.load.is_some() {
            self.writes_flow().await;
        }
        fault_matrix::fault::kill_node(&self.stage, &leader);
        self.next_term(term).await;
        self.set_pace(pace);
        self.stage.start(&leader).unwrap();
    }

    /// Requests a re-clone of `node`.
    pub async fn reinit(&self, node: &PlannedNode) {
        let path = format!("/v1/reinit/{}", node.name);
        let _: CommandOutcome = self.stage.client().send("POST", &path, &()).await.unwrap();
    }

    pub fn agent_log(&self, node: &PlannedNode) -> String {
        std::fs::read_to_string(self.stage.plan.node_dir(node).join("tanist.log")).unwrap()
    }

    /// The revision of the cluster state.
    pub async fn revision(&self) -> u64 {
        self.wait_until("a status", |s| s.term > 0).await.revision
    }

    /// Waits until the short history shows that `node` was rebuilt after revision `since`, and returns that line.
    pub async fn wait_until_rejoined(&self, node: &PlannedNode, since: u64) -> String {
        let rejoined = format!("member {} rejoined", node.name);
        let mut line = None;
        let is_shown = || {
            let history = tanist(self, &["history", "--since", &since.to_string()]);
            line = history.lines().rfind(|l| l.contains(&rejoined)).map(String::from);
            line.is_some()
        };
        wait_until(is_shown, &rejoined).await;
        line.unwrap()
    }

    pub async fn whole(&self) {
        self.stage.wait_whole(WAIT_TIMEOUT).await.unwrap();
    }

    /// Like `end`, without the restart, but allows lost commits. All members must have lost the same number,
    /// and no rejected write may appear.
    pub async fn end_allowing_lost_commits(mut self) {
        self.whole().await;
        let history = self.load.take().unwrap().finish().await;
        let findings = examine(&self.stage, &history).await.unwrap();
        let lost: BTreeSet<usize> = findings.lost.iter().map(|(_, lost)| *lost).collect();
        let back: usize = findings.resurrected.iter().map(|(_, back)| back).sum();
        assert!(findings.acknowledged > 0 && lost.len() == 1 && back == 0, "{findings:?}");
    }

    /// Stops the load and verifies every member's data, before and after a restart of the whole cluster.
    pub async fn end(mut self) {
        let _ = self.end_with_history().await;
    }

    /// Like `end`, and returns the outcome of each write. The logs remain until the cluster is dropped.
    pub async fn end_with_history(&mut self) -> History {
        self.whole().await;
        let history = self.load.take().unwrap().finish().await;
        let findings = examine(&self.stage, &history).await.unwrap();
        assert!(findings.acknowledged > 0 && findings.is_clean(), "{findings:?}");
        self.stage.stop_all();
        for node in &self.stage.plan.nodes {
            self.stage.start(node).unwrap();
        }
        self.whole().await;
        let again = examine(&self.stage, &history).await.unwrap();
        assert!(again.is_clean(), "after a restart of everything: {again:?}");
        history
    }
}

/// Polls until `holds` returns true, and panics after `WAIT_TIMEOUT`. It polls often, because a condition may
/// be brief. Each pause lasts as long as the previous check (1 to 50 ms), so that checks that start a program
/// do not take a whole core from the cluster.
pub async fn wait_until(mut holds: impl FnMut() -> bool, what: &str) {
    let began = Instant::now();
    let mut checked = began;
    while !holds() {
        assert!(began.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(checked.elapsed().clamp(Duration::from_millis(1), Duration::from_millis(50)))
            .await;
        checked = Instant::now();
    }
}

/// Like `wait_until`, for an asynchronous check.
pub async fn wait_until_async(mut holds: impl AsyncFnMut() -> bool, what: &str) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn wait_until_more(load: &WriteLoad, wanted: usize, began: Instant) {
    while load.acknowledged() < wanted {
        assert!(began.elapsed() < WAIT_TIMEOUT, "timed out waiting for writes to flow");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits for a second without an acknowledged write, and returns the number acknowledged so far.
pub async fn wait_until_quiet(load: &WriteLoad) -> usize {
    let began = Instant::now();
    loop {
        let before = load.acknowledged();
        tokio::time::sleep(Duration::from_secs(1)).await;
        if load.acknowledged() == before {
            return before;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "writes went on");
    }
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs SQL that must succeed, as the superuser on a server's Unix socket. That works even when its network is cut.
#[track_caller]
pub fn local_sql(cluster: &TestCluster, node: &PlannedNode, sql: &str) -> String {
    local_sql_within(cluster, node, sql, WAIT_TIMEOUT).expect(sql)
}

/// Like [`local_sql`], for SQL that may fail or block. It gives up after `PROBE_TIMEOUT`.
pub fn try_local_sql(cluster: &TestCluster, node: &PlannedNode, sql: &str) -> Result<String, String> {
    local_sql_within(cluster, node, sql, PROBE_TIMEOUT)
}

/// The error is empty if `limit` was reached.
fn local_sql_within(
    cluster: &TestCluster,
    node: &PlannedNode,
    sql: &str,
    limit: Duration,
) -> Result<String, String> {
    let limit = limit.as_secs().to_string();
    let out = Command::new("timeout")
        .args(["-s", "KILL", &limit])
        .arg(cluster.stage.plan.pg_bin.join("psql"))
        .args(["-XqAt", "-U", "postgres", "-d", "postgres", "-p", &node.postgres.to_string(), "-h"])
        .arg(cluster.stage.plan.node_dir(node).join("run"))
        .args(["-c", sql])
        .output()
        .unwrap();
    let text = |b: &[u8]| String::from_utf8_lossy(b).trim().to_string();
    if out.status.success() { Ok(text(&out.stdout)) } else { Err(text(&out.stderr)) }
}

/// Ends the test, and asserts that every write of the load was acknowledged.
pub async fn end_without_client_errors(mut cluster: TestCluster) {
    assert_no_client_errors(&cluster.end_with_history().await);
}

pub fn assert_no_client_errors(history: &History) {
    let bad: Vec<_> = history.operations.iter().filter(|o| o.fate != CommitOutcome::Acknowledged).collect();
    assert!(bad.is_empty(), "not acknowledged through the proxy: {bad:?}");
}

/// Runs a `tanist` command. Returns its stdout, or its stderr if it fails.
pub fn try_tanist(cluster: &TestCluster, args: &[&str]) -> Result<String, String> {
    let document = cluster.stage.document();
    let apis: Vec<&str> = document.nodes.iter().map(|n| n.api.as_str()).collect();
    let out = Command::new(&cluster.stage.plan.binary)
        .args(["--api", &apis.join(","), "--token-file"])
        .arg(&document.token_file)
        .args(args)
        .output()
        .unwrap();
    let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
    if out.status.success() { Ok(text(&out.stdout)) } else { Err(text(&out.stderr)) }
}

/// Like `try_tanist`, but the command must succeed.
pub fn tanist(cluster: &TestCluster, args: &[&str]) -> String {
    try_tanist(cluster, args).unwrap_or_else(|why| panic!("{args:?}: {why}"))
}

/// Whether this process is root, as namespaces and mounts require. If not, reports the test as skipped.
pub fn require_root(name: &str) -> bool {
    let root = nix::unistd::geteuid().is_root();
    if !root {
        test_support::skip(name, "it needs root");
    }
    root
}

pub fn run_test(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
        .block_on(test);
    cleanup::remove_tracked();
}
