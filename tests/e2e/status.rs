//! What status and history report on every agent.

use api::status::Role;
use api::{Client, Status};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, local_sql, run_test, tanist, wait_until_async};
use crate::proxy::client;

async fn wait_until_every_agent(cluster: &TestCluster, what: &str, holds: impl Fn(&Status) -> bool) {
    for node in &cluster.stage.plan.nodes {
        let agent = Client::of(format!("http://{}:{}", node.address, node.api));
        wait_until_async(async || agent.get("/v1/status").await.is_ok_and(|s| holds(&s)), what).await;
    }
}

async fn wait_until_recorded(cluster: &TestCluster, entry: &str) {
    wait_until_async(async || tanist(cluster, &["history"]).contains(entry), entry).await;
}

fn has_problem(status: &Status, words: &str) -> bool {
    status.problems.iter().any(|p| p.what.contains(words))
}

fn wal_receiver(cluster: &TestCluster, node: &PlannedNode) -> Pid {
    Pid::from_raw(local_sql(cluster, node, "SELECT pid FROM pg_stat_wal_receiver").parse().unwrap())
}

/// A frozen WAL receiver still shows as streaming. With one standby, commits wait for it.
#[test]
fn frozen_walreceiver_is_reported_by_every_agent_and_in_the_history() {
    run_test(async {
        let cluster = TestCluster::begin_with("frozen-stream", |options| {
            (options.nodes, options.durability) = (Some(2), Some(cluster::Durability::Quorum));
        })
        .await;
        let (standby, term) = (cluster.standby().await, cluster.term().await);
        let receiver = wal_receiver(&cluster, &standby);
        kill(receiver, Signal::SIGSTOP).unwrap();
        let no_wal = format!("{} receives no WAL", standby.name);
        let unknown =
            |s: &Status| s.members.iter().any(|m| m.role == Role::Standby && m.replay_lag_ms.is_none());
        let stalled = |s: &Status| !s.writable && has_problem(s, &no_wal) && unknown(s);
        wait_until_every_agent(&cluster, "the stalled stream", stalled).await;
        wait_until_recorded(&cluster, "outage: commits need").await;
        wait_until_recorded(&cluster, &format!("standby {} lost", standby.name)).await;
        kill(receiver, Signal::SIGCONT).unwrap();
        wait_until_recorded(&cluster, "outage ended").await;
        wait_until_recorded(&cluster, &format!("standby {} is back", standby.name)).await;
        let only_the_layout = |s: &Status| matches!(&s.problems[..], [p] if p.code == "TAN0752" && p.advice.contains("quorum-relaxed"));
        wait_until_every_agent(&cluster, "no problem but the lack of a spare standby", only_the_layout).await;
        assert_eq!(cluster.term().await, term);
    });
}

/// The proxy has a pool of one connection, which an open transaction keeps.
#[test]
fn clients_that_wait_at_a_proxy_show_on_every_agent() {
    run_test(async {
        let cluster = TestCluster::begin("waiting-clients", 2).await;
        cluster.stage.stop_proxy();
        let path = cluster.stage.plan.dir.join("proxy.toml");
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + "size = 1\n").unwrap();
        cluster.stage.start_proxy().unwrap();
        let url = cluster.stage.document().write_url;
        let (first, second) = (client(&url).await, client(&url).await);
        first.batch_execute("BEGIN; SELECT 1").await.unwrap();
        let waiting = tokio::spawn(async move { second.batch_execute("SELECT 1").await });
        wait_until_every_agent(&cluster, "the waiting client", |s| has_problem(s, "clients waiting")).await;
        first.batch_execute("COMMIT").await.unwrap();
        waiting.await.unwrap().unwrap();
        wait_until_every_agent(&cluster, "no problem", |s| s.problems.is_empty()).await;
    });
}
