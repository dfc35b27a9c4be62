//! Stopping the primary's service.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;
use tokio_postgres::NoTls;

use crate::harness::{
    TestCluster, end_without_client_errors, local_sql, run_test, tanist, wait_until, wait_until_async,
};
use crate::proxy::{client, rows};

fn terminate(cluster: &TestCluster, node: &PlannedNode) {
    kill(Pid::from_raw(cluster.stage.pids(node).guard.unwrap()), Signal::SIGTERM).unwrap();
}

async fn wait_until_stopped(cluster: &TestCluster, node: &PlannedNode) {
    wait_until(|| cluster.stage.pids(node).guard.is_none(), "the guard to end").await;
}

fn is_shut_down_cleanly(cluster: &TestCluster, node: &PlannedNode) -> bool {
    let pgdata = cluster.stage.plan.node_dir(node).join("pgdata");
    wal::clean_shutdown(&pgdata).unwrap().is_some()
}

/// Restarts `node` with a proxy of its own; returns that proxy's port and URL.
pub async fn add_local_proxy(cluster: &TestCluster, node: &PlannedNode) -> (u16, String) {
    let [write, read] = [(); 2].map(|()| test_support::free_port());
    cluster.stage.stop(node);
    let path = cluster.stage.plan.node_dir(node).join("tanist.toml");
    let config = fs::read_to_string(&path).unwrap();
    fs::write(&path, format!("{config}\n[proxy]\nwrite_port = {write}\nread_port = {read}\n")).unwrap();
    cluster.stage.start(node).unwrap();
    cluster.whole().await;
    let shared = cluster.stage.plan.proxy.unwrap().write;
    let url = cluster.stage.document().write_url.replace(&format!(":{shared}"), &format!(":{write}"));
    wait_until_async(async || tokio_postgres::connect(&url, NoTls).await.is_ok(), "the local proxy").await;
    (write, url)
}

#[test]
fn stopping_the_primary_is_a_switchover_and_stopping_a_standby_drains_its_proxy() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("stop").await;
        cluster.full_load().await;
        let (primary, term) = (cluster.leader().await, cluster.term().await);
        terminate(&cluster, &primary);
        wait_until_stopped(&cluster, &primary).await;
        cluster.next_term(term).await;
        let history = tanist(&cluster, &["history", "--verbose"]);
        assert!(history.contains("elected as the switchover target"), "{history}");
        assert_eq!(cluster.term().await, term + 1, "{history}");

        let (port, url) = add_local_proxy(&cluster, &primary).await;
        let open = client(&url).await;
        open.batch_execute("CREATE TABLE kept (n int)").await.unwrap();
        open.batch_execute("BEGIN; INSERT INTO kept VALUES (1)").await.unwrap();
        terminate(&cluster, &primary);
        wait_until(|| TcpStream::connect(("127.0.0.1", port)).is_err(), "the proxy to close its port").await;
        assert_eq!(local_sql(&cluster, &primary, "SELECT 1"), "1", "PostgreSQL outlasts the drain");
        open.batch_execute("INSERT INTO kept VALUES (2); COMMIT").await.unwrap();
        wait_until_stopped(&cluster, &primary).await;
        assert_eq!(rows(&client(&cluster.stage.document().write_url).await).await, 2);
        assert_eq!(cluster.term().await, term + 1, "a standby's stop changes no primary");
        cluster.stage.start(&primary).unwrap();
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn primary_stops_without_a_switchover_if_all_members_stop_or_failover_is_paused() {
    run_test(async {
        let cluster = TestCluster::begin("stop-all", 3).await;
        cluster.full_load().await;
        let (primary, nodes) = (cluster.leader().await, &cluster.stage.plan.nodes);
        nodes.iter().filter(|n| n.name != primary.name).for_each(|node| terminate(&cluster, node));
        terminate(&cluster, &primary);
        for node in nodes {
            wait_until_stopped(&cluster, node).await;
        }
        for stall in ["switchover makes no progress", "shutdown has stalled"] {
            assert!(!cluster.agent_log(&primary).contains(stall), "{}", cluster.agent_log(&primary));
        }
        nodes.iter().for_each(|node| cluster.stage.start(node).unwrap());
        cluster.whole().await;

        let primary = cluster.leader().await;
        tanist(&cluster, &["pause"]);
        terminate(&cluster, &primary);
        wait_until_stopped(&cluster, &primary).await;
        assert!(cluster.agent_log(&primary).contains("ready to stop: failover is paused"));
        tanist(&cluster, &["resume"]);
        cluster.stage.start(&primary).unwrap();
        cluster.end().await;
    });
}

/// Freezing the checkpointer simulates a checkpoint that outlasts the agent's last deadline.
#[test]
fn slow_shutdown_checkpoint_is_not_killed_at_the_guard_deadline() {
    run_test(async {
        let cluster = TestCluster::begin("stop-slowly", 1).await;
        let primary = cluster.leader().await;
        let find = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let checkpointer = Pid::from_raw(local_sql(&cluster, &primary, find).parse().unwrap());
        kill(checkpointer, Signal::SIGSTOP).unwrap();
        terminate(&cluster, &primary);
        wait_until(|| cluster.stage.pids(&primary).agent.is_none(), "the agent to end").await;
        let deadline = Duration::from_millis(cluster::Timing::default().guard_deadline_ms);
        let ended = std::time::Instant::now();
        wait_until(|| ended.elapsed() > deadline + Duration::from_secs(1), "the deadline to pass").await;
        kill(checkpointer, Signal::SIGCONT).unwrap();
        wait_until_stopped(&cluster, &primary).await;
        assert!(is_shut_down_cleanly(&cluster, &primary), "{}", cluster.agent_log(&primary));
    });
}
