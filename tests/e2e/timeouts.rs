//! Tanist's timeouts close its own connections to a dead peer, but never a slow client's connection.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use fault_matrix::fault;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;
use tokio_postgres::error::SqlState;

use crate::harness::{
    TestCluster, WAIT_TIMEOUT, local_sql, require_root, run_test, tanist, try_local_sql, wait_until,
};
use crate::proxy::client;

/// A statement that outlasts every timeout that Tanist applies to its own connections.
const STALL: &str = "SELECT pg_sleep(8)";
/// The size of each transfer, in megabytes. It exceeds all socket buffers on the path combined.
const MEGABYTES: usize = 48;

fn psql(cluster: &TestCluster, url: &str, sql: &str) -> Child {
    let mut command = Command::new(cluster.stage.plan.pg_bin.join("psql"));
    command.args(["-XAt", url, "-c", sql]).env("PGPASSWORD", cluster.stage.plan.superuser_password());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Waits for psql to succeed, and returns its stdout.
fn output(psql: Child) -> Vec<u8> {
    let out = psql.wait_with_output().unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    out.stdout
}

async fn wait_until_answer(cluster: &TestCluster, node: &PlannedNode, sql: &str, answer: &str) {
    let what = format!("{} to answer '{sql}' with '{answer}'", node.name);
    wait_until(|| try_local_sql(cluster, node, sql).as_deref() == Ok(answer), &what).await;
}

#[test]
fn stalled_readers_bulk_loads_and_standby_queries_do_not_time_out() {
    run_test(async {
        let cluster = TestCluster::begin("stalls", 3).await;
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        let exported = tanist(&cluster, &["export", "libpq", "--user", "postgres", "--driver", "libpq"]);
        let proxy = cluster.stage.document().write_url;
        let bulk = tanist(
            &cluster,
            &["export", "libpq", "--proxy", "--bulk", "--user", "postgres", "--driver", "libpq"],
        );
        let urls = [exported.trim(), proxy.as_str(), bulk.trim()];
        local_sql(&cluster, &leader, "CREATE TABLE loaded (line text); CREATE TABLE queried ()");
        wait_until_answer(&cluster, &standby, "SELECT count(*) FROM queried", "0").await;
        let on_standby = format!("postgresql://postgres@127.0.0.1:{}/postgres", standby.postgres);
        let query = psql(&cluster, &on_standby, &format!("SELECT count(*) FROM queried; {STALL}"));
        let locks = "SELECT count(*) FROM pg_locks WHERE relation = 'queried'::regclass";
        wait_until_answer(&cluster, &standby, locks, "1").await;

        // The lock makes replay wait for the standby's query, and blocks the bulk loads. The readers' output
        // is not consumed until it is released.
        let locker = client(&proxy).await;
        locker.batch_execute("BEGIN; LOCK queried; SELECT pg_switch_wal()").await.unwrap();
        let wait = "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN LOCK queried; RETURN NULL; END';
                    CREATE TRIGGER wait BEFORE INSERT ON loaded FOR EACH ROW EXECUTE FUNCTION wait()";
        local_sql(&cluster, &leader, wait);
        let dump =
            format!("COPY (SELECT repeat('x', 1048575) FROM generate_series(1, {MEGABYTES})) TO STDOUT");
        let readers = urls.map(|url| psql(&cluster, url, &dump));
        let loads = urls.map(|url| {
            let mut load = psql(&cluster, url, "COPY loaded FROM STDIN");
            std::thread::spawn(move || {
                let line = "x".repeat(1023) + "\n";
                // If psql was disconnected, its exit status reports that below.
                let _ = load.stdin.take().unwrap().write_all(line.repeat(MEGABYTES << 10).as_bytes());
                load
            })
        });
        let stalled = "SELECT count(*) FROM pg_stat_activity \
                       WHERE query LIKE 'COPY%' AND wait_event IN ('ClientWrite', 'relation')";
        wait_until_answer(&cluster, &leader, stalled, "6").await;
        locker.batch_execute(&format!("{STALL}; COMMIT")).await.unwrap();

        for reader in readers {
            assert_eq!(output(reader).len(), MEGABYTES << 20);
        }
        for load in loads {
            // The trigger discards every row.
            assert_eq!(output(load.join().unwrap()), b"COPY 0\n");
        }
        output(query);
        cluster.end().await;
    });
}

#[test]
fn short_replication_timeouts_apply_only_between_members() {
    run_test(async {
        let cluster =
            TestCluster::begin_with("timeouts", |o| (o.nodes, o.wal_witness) = (Some(2), true)).await;
        tanist(&cluster, &["settings", "set", "wal_sender_timeout=1h", "wal_receiver_timeout=2h"]);
        let show = "SELECT concat_ws(' ', current_setting('wal_sender_timeout'), \
                    current_setting('wal_receiver_timeout'), current_setting('wal_retrieve_retry_interval'))";
        for switchover in [false, true] {
            if switchover {
                cluster.hand_over().await;
            }
            wait_until_answer(&cluster, &cluster.leader().await, show, "1h 2h 5s").await;
            wait_until_answer(&cluster, &cluster.standby().await, show, "1h 5s 100ms").await;
            cluster.whole().await;
        }
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        let walreceiver = local_sql(&cluster, &standby, "SELECT pid FROM pg_stat_wal_receiver");
        let witness = cluster.stage.pids(cluster.stage.plan.node("w1").unwrap()).agent.unwrap();
        for (name, receiver) in [(standby.name.as_str(), walreceiver.parse().unwrap()), ("w1", witness)] {
            let walsender =
                format!("SELECT pid FROM pg_stat_replication WHERE application_name ~ '^{name}_'");
            let before = local_sql(&cluster, &leader, &walsender);
            assert!(!before.is_empty(), "{name} does not stream");
            kill(Pid::from_raw(receiver), Signal::SIGSTOP).unwrap();
            let ended = || try_local_sql(&cluster, &leader, &walsender).is_ok_and(|pid| pid != before);
            wait_until(ended, "the walsender of a silent member to end").await;
            // The guard may have replaced a frozen agent already.
            let _ = kill(Pid::from_raw(receiver), Signal::SIGCONT);
            cluster.whole().await;
        }
        cluster.end().await;
    });
}

#[test]
fn proxy_times_out_and_reports_an_unreachable_primary() {
    if !require_root("a proxy that is cut off from the primary") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy_with("proxy-cut-off", |o| o.isolate = true).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let open = client(&cluster.stage.document().write_url).await;
        open.batch_execute("BEGIN").await.unwrap();
        let address = open.query_one("SELECT host(inet_client_addr())", &[]).await.unwrap().get(0);
        let proxy_host = PlannedNode { address, ..leader.clone() };
        let closed = fault::link::close_port(&cluster.stage, &leader, &[proxy_host]).unwrap();

        // No failover will end this connection, and TCP alone would retransmit the query for 15 minutes.
        let answer = tokio::time::timeout(WAIT_TIMEOUT, open.batch_execute("SELECT 1")).await.unwrap();
        assert_eq!(answer.unwrap_err().code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
        let trouble = |s: &api::Status| s.proxies.iter().find_map(|proxy| proxy.trouble.clone());
        let status = cluster.wait_until("the proxy to report it", |s| trouble(s).is_some()).await;
        assert!(trouble(&status).unwrap().contains(&leader.address), "{status:?}");
        let log = std::fs::read_to_string(cluster.stage.plan.dir.join("proxy.log")).unwrap();
        assert!(log.contains("TAN0817"), "{log}");

        drop(closed);
        cluster.writes_flow().await;
        cluster.wait_until("the report to end", |s| !s.proxies.is_empty() && trouble(s).is_none()).await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}
