//! A primary that is overloaded or short of CPU time does not cause a failover.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::Lsn;
use drill::server::ConnectTarget;
use fault_matrix::fault;
use playground::layout::PlannedNode;
use tokio::task::JoinSet;

use crate::harness::{TestCluster, local_sql, require_root, run_test, wait_until, wait_until_async};

const CPU_CONTROLLER: &str = "/sys/fs/cgroup/cpu";
const SPIN: &str = "DO $$ BEGIN WHILE clock_timestamp() < now() + '8 s' LOOP END LOOP; END $$";

/// A cgroup (v1) with a CPU limit. Its processes are released when it is dropped.
struct CpuLimit(PathBuf);

impl CpuLimit {
    /// Creates the cgroup, or returns `None` if test `name` must be skipped.
    fn create(name: &str, quota_us: u32, period_us: u32) -> Option<Self> {
        require_root(name).then_some(())?;
        let limit = Self(format!("{CPU_CONTROLLER}/tanist-e2e-{}-{name}", std::process::id()).into());
        if fs::create_dir(&limit.0).is_err() {
            // Hosts with only cgroup v2 cannot run this test, so `TANIST_REQUIRE_ALL` does not apply.
            let _ = writeln!(std::io::stderr(), "skipped: {name}: it needs the cpu controller of cgroup v1");
            return None;
        }
        fs::write(limit.0.join("cpu.cfs_period_us"), period_us.to_string()).unwrap();
        fs::write(limit.0.join("cpu.cfs_quota_us"), quota_us.to_string()).unwrap();
        Some(limit)
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        let _ = fs::write(self.0.join("cpu.cfs_quota_us"), "-1");
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(format!("{CPU_CONTROLLER}/cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

/// The WAL position of `member` in the last report that `observer` has received from it.
async fn reported_end(cluster: &TestCluster, observer: &PlannedNode, member: &PlannedNode) -> Option<Lsn> {
    let urls = vec![format!("http://{}:{}", observer.address, observer.api)];
    let status = api::Client { urls, ..cluster.stage.client() }.call(api::endpoints::status()).await.ok()?;
    status.members.iter().find(|row| row.name == member.name.as_str())?.lsn.parse().ok()
}

#[test]
fn cpu_throttled_primary_is_reported_without_a_failover() {
    let Some(limit) = CpuLimit::create("cpu-limit", 35_000, 100_000) else { return };
    run_test(async {
        let cluster = TestCluster::begin("cpu-limit", 3).await;
        let (primary, term) = (cluster.leader().await, cluster.term().await);
        let server = ConnectTarget::new(&cluster.stage.url_of(&primary)).unwrap();
        let mut clients = Vec::new();
        for _ in 0..60 {
            clients.push(server.reach(Duration::from_secs(30)).await.unwrap());
        }
        for pid in guard::tree::family(cluster.stage.pids(&primary).guard.unwrap()) {
            // A process may have exited, and a real-time guard cannot be moved.
            let _ = fs::write(limit.0.join("cgroup.procs"), pid.to_string());
        }
        let stat = format!("/proc/{}/stat", cluster.stage.pids(&primary).agent.unwrap());
        let nice = || fs::read_to_string(&stat).unwrap().split(' ').nth(18).map(String::from);
        wait_until(|| nice().unwrap() != "-10", "the agent to notice the limit").await;
        // The other members learn of the limit from a later heartbeat. Until then, they tolerate only a short stall.
        let noticed = local_sql(&cluster, &primary, "SELECT pg_current_wal_flush_lsn()").parse().unwrap();
        for standby in cluster.stage.plan.data_nodes().filter(|node| node.name != primary.name) {
            let has_heard = async || reported_end(&cluster, standby, &primary).await > Some(noticed);
            wait_until_async(has_heard, "a heartbeat that reports the limit").await;
        }
        // The warning follows a health check, which the load itself can delay for longer than one query takes.
        let is_reported = Arc::new(AtomicBool::new(false));
        let mut queries = JoinSet::new();
        for client in clients {
            let is_reported = is_reported.clone();
            queries.spawn(async move {
                client.batch_execute(SPIN).await.unwrap();
                while !is_reported.load(Ordering::Relaxed) {
                    client.batch_execute(SPIN).await.unwrap();
                }
            });
        }
        let overloaded = |status: &api::Status| status.problems.iter().any(|p| p.code == "TAN0511");
        cluster.wait_until("the overload warning", overloaded).await;
        is_reported.store(true, Ordering::Relaxed);
        queries.join_all().await;
        drop(limit);
        cluster.wait_until("the warning to end", |status| !overloaded(status)).await;
        cluster.writes_flow().await;
        assert_eq!(cluster.term().await, term);
    });
}

#[test]
fn the_only_data_member_serves_without_its_agent() {
    run_test(async {
        let cluster = TestCluster::begin("only-member", 1).await;
        let (primary, term) = (cluster.leader().await, cluster.term().await);
        let postmaster = cluster.stage.pids(&primary).postmaster;
        let deadline = Duration::from_millis(cluster::Timing::default().guard_deadline_ms);
        let began = Instant::now();
        wait_until(|| began.elapsed() > deadline / 2, "the promotion's deadline to be replaced").await;
        let outlasted = || {
            fault::freeze_agent(&cluster.stage, &primary);
            began.elapsed() > deadline * 2
        };
        wait_until(outlasted, "the usual deadline to pass").await;
        assert_eq!(cluster.stage.pids(&primary).postmaster, postmaster);
        cluster.writes_flow().await;
        fault::kill_agent(&cluster.stage, &primary);
        cluster.whole().await;
        assert_eq!(cluster.term().await, term);
    });
}

#[test]
fn an_agent_that_waits_for_a_cpu_is_not_restarted() {
    let Some(limit) = CpuLimit::create("starved-agent", 1_000, 1_000_000) else { return };
    run_test(async {
        let cluster = TestCluster::begin("starved-agent", 1).await;
        let node = cluster.leader().await;
        let (agent, began) = (cluster.stage.pids(&node).agent.unwrap(), Instant::now());
        fs::write(limit.0.join("cgroup.procs"), agent.to_string()).unwrap();
        wait_until(|| began.elapsed() > guard::SILENCE_TIMEOUT * 3, "the silence timeout to pass").await;
        drop(limit);
        cluster.whole().await;
        assert_eq!(cluster.stage.pids(&node).agent, Some(agent));
    });
}
