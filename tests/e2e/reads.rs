//! Which server answers the proxy's clients during switchovers and failures.

use std::time::Instant;

use fault_matrix::fault;
use fault_matrix::fault::process::{ProcessTarget, find, freeze};
use playground::layout::PlannedNode;
use tokio::sync::watch;
use tokio_postgres::{Client, NoTls};

use crate::harness::{TestCluster, local_sql, run_test, try_local_sql, wait_until};

async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Creates a user whose statements are logged, and returns its write and read URLs.
async fn user(cluster: &TestCluster, name: &str) -> (String, String) {
    let document = cluster.stage.document();
    let boss = client(&document.write_url).await;
    boss.batch_execute(&format!(
        "CREATE ROLE {name} LOGIN PASSWORD 'secret'; ALTER ROLE {name} SET log_statement = 'all'"
    ))
    .await
    .unwrap();
    let known = format!("SELECT count(*) FROM pg_db_role_setting WHERE setrole = to_regrole('{name}')");
    let has = |node| try_local_sql(cluster, node, &known).as_deref() == Ok("1");
    wait_until(|| cluster.stage.plan.data_nodes().all(has), "the user on every replica").await;
    let of = |url: &str| {
        let (_, host) = url.split_once('@').unwrap();
        format!("postgresql://{name}:secret@{host}")
    };
    (of(&document.write_url), of(&document.read_url))
}

/// One read and the server that answered it.
#[derive(Debug)]
struct ReadSample {
    sent: Instant,
    port: i32,
    by_primary: bool,
}

/// Reads in a loop until it is told to stop.
async fn read_on(url: String, stop: watch::Receiver<bool>) -> Vec<ReadSample> {
    let reader = client(&url).await;
    let mut reads = Vec::new();
    while !*stop.borrow() {
        let sent = Instant::now();
        // Each call prepares a new statement, which the driver closes in the same pipeline as the next one.
        let row = reader.query_one("SELECT inet_server_port(), NOT pg_is_in_recovery()", &[]).await.unwrap();
        reads.push(ReadSample { sent, port: row.get(0), by_primary: row.get(1) });
    }
    reads
}

fn logins_at(cluster: &TestCluster, node: &PlannedNode, user: &str) -> i64 {
    let text = format!("SELECT count(*) FROM pg_stat_activity WHERE usename = '{user}'");
    local_sql(cluster, node, &text).parse().unwrap()
}

#[test]
fn readers_avoid_the_primary_while_a_standby_is_available() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-readers").await;
        let (_, read_url) = user(&cluster, "reader").await;
        cluster.whole().await;
        let (stop, stopped) = watch::channel(false);
        let readers: Vec<_> =
            (0..4).map(|_| tokio::spawn(read_on(read_url.clone(), stopped.clone()))).collect();
        cluster.hand_over().await;
        let switched = Instant::now();
        cluster.whole().await;
        let standby = cluster.standby().await;
        assert!(fault::kill_postmaster(&cluster.stage, &standby));
        cluster.writes_flow().await;
        cluster.whole().await;
        let leader = cluster.leader().await;
        // The proxy has asked the primary for its position, and closes that connection soon. A pooled one would stay.
        wait_until(|| logins_at(&cluster, &leader, "reader") == 0, "no session of the reader on the primary")
            .await;
        stop.send_replace(true);
        for reader in readers {
            let mut reads = reader.await.unwrap();
            // The one read that is running on a standby while it is promoted finishes there.
            let spans_promotion =
                |read: &ReadSample| read.sent < switched && read.port == i32::from(leader.postgres);
            if let Some(last) = reads.iter().rposition(spans_promotion) {
                reads.remove(last);
            }
            let by_primary: Vec<_> = reads.iter().filter(|read| read.by_primary).collect();
            assert!(!reads.is_empty() && by_primary.is_empty(), "of {} reads: {by_primary:?}", reads.len());
        }
        cluster.end().await;
    });
}

/// Counts `text` in a server's log after byte `from`. Also returns the log's length.
fn logged(cluster: &TestCluster, node: &PlannedNode, text: &str, from: usize) -> (usize, usize) {
    let logs = postgres::layout::NodeDir::new(cluster.stage.plan.node_dir(node)).unwrap().log_file();
    let log = std::fs::read(logs).unwrap();
    (String::from_utf8_lossy(&log[from..]).matches(text).count(), log.len())
}

#[test]
fn no_query_reaches_an_unfenced_former_primary() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-demoted").await;
        let (write_url, _) = user(&cluster, "asker").await;
        let asker = client(&write_url).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        asker.batch_execute("SELECT 'was it here?'").await.unwrap();
        assert!(logged(&cluster, &leader, "was it here?", 0).0 > 0, "the log shows who asks");
        // With its guard and agent frozen, the old primary is not fenced and keeps answering queries.
        let pids = [ProcessTarget::Guard, ProcessTarget::Agent]
            .map(|target| find(&cluster.stage, &leader, target))
            .concat();
        assert_eq!(pids.len(), 2);
        cluster.full_load().await;
        let frozen = freeze(&pids);
        cluster.next_term(term).await;
        let direct = local_sql(&cluster, &leader, "SELECT pg_is_in_recovery()");
        assert_eq!(direct, "f", "the old primary still runs as a primary");
        asker.batch_execute("SELECT 1").await.unwrap();
        let (_, from) = logged(&cluster, &leader, "was it here?", 0);
        for n in 0..100 {
            asker.batch_execute("SELECT 'was it here?'").await.unwrap();
            if n % 20 == 0 {
                let again = client(&write_url).await;
                again.batch_execute("BEGIN; SELECT 'was it here?'; COMMIT").await.unwrap();
            }
        }
        cluster.writes_flow().await;
        assert_eq!(logged(&cluster, &leader, "was it here?", from).0, 0, "statements at a demoted leader");
        drop(frozen);
        cluster.whole().await;
        cluster.end().await;
    });
}
