//! Strict reads succeed only while the other members confirm the primary's read lease.

use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use fault_matrix::fault::process::{ProcessTarget, find, freeze};
use tokio_postgres::{Client, NoTls};

use crate::harness::{TestCluster, run_test, wait_until};

async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Restarts the proxy with strict reads, and returns its metrics port.
fn begin_strictly(cluster: &TestCluster) -> u16 {
    let port = test_support::free_port();
    let mut file = OpenOptions::new().append(true).open(cluster.stage.plan.dir.join("proxy.toml")).unwrap();
    write!(file, "read_consistency = \"strict\"\n[metrics]\nlisten = \"127.0.0.1:{port}\"\n").unwrap();
    cluster.stage.stop_proxy();
    cluster.stage.start_proxy().unwrap();
    port
}

fn metric(port: u16, name: &str) -> Option<u64> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).ok()?;
    socket.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    socket.write_all(b"GET /metrics HTTP/1.1\r\nHost: proxy\r\nConnection: close\r\n\r\n").ok()?;
    let mut text = String::new();
    socket.read_to_string(&mut text).ok()?;
    let line = text.lines().find_map(|l| l.strip_prefix("tanist_proxy_")?.strip_prefix(name));
    line?.trim().parse().ok()
}

#[test]
fn strict_reads_wait_without_a_lease_and_survive_failovers() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-strict").await;
        let port = begin_strictly(&cluster);
        let url = cluster.stage.document().write_url;
        let reader = client(&url).await;
        reader.batch_execute("SELECT 1").await.unwrap();
        wait_until(|| metric(port, "lease_valid") == Some(1), "a valid lease").await;
        cluster.whole().await;
        let leader = cluster.leader().await;
        let waits = metric(port, "lease_waits_total").unwrap();
        // Freeze the agents that confirm the lease, and the guards that would restart them.
        let others = cluster.stage.plan.nodes.iter().filter(|n| n.name != leader.name);
        let pids: Vec<i32> = others
            .flat_map(|n| {
                [find(&cluster.stage, n, ProcessTarget::Guard), find(&cluster.stage, n, ProcessTarget::Agent)]
            })
            .flatten()
            .collect();
        assert_eq!(pids.len(), 4);
        let frozen = freeze(&pids);
        wait_until(|| metric(port, "lease_valid") == Some(0), "the end of the lease").await;
        let reads = tokio::spawn(async move { reader.batch_execute("SELECT 2").await.map(|()| reader) });
        wait_until(|| metric(port, "lease_waits_total").is_some_and(|n| n > waits), "a read that waits")
            .await;
        assert!(!reads.is_finished(), "the read succeeded without a lease");
        drop(frozen);
        let reader = reads.await.unwrap().unwrap();
        cluster.writes_flow().await;
        cluster.whole().await;
        cluster.hand_over().await;
        reader.batch_execute("SELECT 3").await.unwrap();
        cluster.whole().await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        cluster.full_load().await;
        fault_matrix::fault::kill_node(&cluster.stage, &leader);
        cluster.next_term(term).await;
        reader.batch_execute("SELECT 4").await.unwrap();
        cluster.stage.start(&leader).unwrap();
        cluster.writes_flow().await;
        cluster.whole().await;
        cluster.end().await;
    });
}
