//! Strict reads: the proxy sends queries to the primary only while it holds a read lease.

use std::sync::Arc;
use std::time::Instant;

use tokio::io::AsyncWriteExt as _;

use crate::cluster::{TestCluster, member};
use crate::harness::{
    WAIT_TIMEOUT, code_and_message, connect, next_message, raw, refused, run_test, wait_until,
    wait_until_closed, wait_until_some,
};

const LINES: &str = r#"
hold.timeout_s = 1
[[database]]
name = "postgres"
read_consistency = "strict"
[[database]]
name = "template1"
"#;

/// A read lease duration that outlasts any test.
const LONG_MS: u64 = 600_000;

/// Runs the first statement after a grant. On a busy machine, the lease may arrive after `hold.timeout_s`.
async fn wait_until_served(client: &tokio_postgres::Client, text: &str) {
    wait_until_some("no lease arrives", async || {
        let Err(error) = client.batch_execute(text).await else { return Some(()) };
        assert_eq!(code_and_message(&error).0, "57P03", "{error:?}");
        None
    })
    .await;
}

#[test]
fn only_strict_databases_wait_for_a_lease_of_the_current_term() {
    run_test(async {
        let cluster = TestCluster::open(LINES, |_| {}).await;
        let strict = cluster.client(cluster.write).await;
        let relaxed = connect(cluster.write, "postgres", "template1").await.unwrap();
        let (code, words) = refused(&strict, "SELECT 1").await;
        assert_eq!(code, "57P03", "{words}");
        assert!(words.contains("read lease"), "{words}");
        relaxed.batch_execute("SELECT 1").await.unwrap();
        // Reads on standbys need no lease.
        let reader = cluster.client(cluster.read).await;
        reader.batch_execute("SELECT 1").await.unwrap();
        // A lease for another term, or from another member's agent, does not count.
        cluster.lease(0, Some((3, LONG_MS)));
        cluster.lease(1, Some((4, LONG_MS)));
        assert_eq!(refused(&strict, "SELECT 1").await.0, "57P03");
        cluster.lease(0, Some((4, LONG_MS)));
        wait_until_served(&strict, "SELECT 1").await;
    });
}

#[test]
fn reload_turns_strict_reads_on_and_off() {
    run_test(async {
        let cluster = TestCluster::open(LINES, |_| {}).await;
        let (client, console) = (cluster.client(cluster.write).await, cluster.console().await);
        let asked = async || client.batch_execute("SELECT 1").await.map_err(|e| code_and_message(&e).0);
        for _ in 0..2 {
            assert_eq!(asked().await, Err("57P03".to_string()));
            cluster.configure("hold.timeout_s = 1");
            console.batch_execute("reload").await.unwrap();
            asked().await.unwrap();
            cluster.configure(LINES);
            console.batch_execute("reload").await.unwrap();
        }
        // The proxy requests leases again after the reload.
        cluster.lease(0, Some((4, LONG_MS)));
        wait_until_some("queries do not resume", async || asked().await.ok()).await;
    });
}

#[test]
fn waiting_query_runs_once_a_lease_is_granted() {
    run_test(async {
        let cluster = TestCluster::open(&LINES.replace("timeout_s = 1", "timeout_s = 60"), |_| {}).await;
        let strict = cluster.client(cluster.write).await;
        let waits = tokio::spawn(async move { strict.batch_execute("SELECT 1").await.map(|()| strict) });
        let late = cluster.client(cluster.write).await;
        cluster.lease(0, Some((4, LONG_MS)));
        let strict = waits.await.unwrap().unwrap();
        drop((strict, late));
    });
}

#[test]
fn open_transaction_is_rolled_back_when_the_lease_expires() {
    run_test(async {
        let cluster = TestCluster::open(LINES, |_| {}).await;
        cluster.lease(0, Some((4, 300)));
        let direct = cluster.servers[0].wait_until_client().await;
        direct.batch_execute("CREATE TABLE t (n int)").await.unwrap();
        let strict = cluster.client(cluster.write).await;
        wait_until_served(&strict, "BEGIN; INSERT INTO t VALUES (1)").await;
        let error = error_after_lease_expiry(&cluster, &strict, "SELECT count(*) FROM t").await;
        assert_eq!(code_and_message(&error).0, "40001", "{error:?}");
        strict.batch_execute("ROLLBACK").await.unwrap();
        cluster.lease(0, Some((4, 300)));
        wait_until_some("queries do not resume", async || strict.batch_execute("SELECT 1").await.ok()).await;
        assert_eq!(direct.query_one("SELECT count(*) FROM t", &[]).await.unwrap().get::<_, i64>(0), 0);
    });
}

/// Stops granting leases, and returns the client's error after the last lease has expired.
async fn error_after_lease_expiry(
    cluster: &TestCluster,
    client: &tokio_postgres::Client,
    text: &str,
) -> tokio_postgres::Error {
    cluster.lease(0, None);
    let begun = Instant::now();
    loop {
        match client.batch_execute(text).await {
            Ok(()) => assert!(begun.elapsed() < WAIT_TIMEOUT, "queries succeed without a lease"),
            Err(error) => return error,
        }
    }
}

#[test]
fn client_waiting_for_a_lease_continues_on_the_new_primary() {
    test_support::require_postgres!(12);
    run_test(async {
        let mut cluster = TestCluster::open(&LINES.replace("timeout_s = 1", "timeout_s = 60"), |_| {}).await;
        cluster.lease(0, Some((4, 300)));
        let strict = Arc::new(cluster.client(cluster.write).await);
        strict.batch_execute("BEGIN; SELECT 1").await.unwrap();
        cluster.lease(0, None);
        let console = cluster.console().await;
        let other = strict.clone();
        let asks = tokio::spawn(async move {
            loop {
                if let Err(error) = other.batch_execute("SELECT 2").await {
                    return error;
                }
            }
        });
        let state = |t: &crate::harness::Table| t.find("state", "waiting", "database").is_some();
        wait_until(&console, "show clients", state).await;
        let direct = cluster.servers[1].wait_until_client().await;
        direct.batch_execute("SELECT pg_promote()").await.unwrap();
        cluster.announce_leader(5, 1, |_| {});
        cluster.lease(1, Some((5, LONG_MS)));
        assert_eq!(code_and_message(&asks.await.unwrap()).0, "40001");
        strict.batch_execute("ROLLBACK").await.unwrap();
        for _ in 0..3 {
            strict.batch_execute("SELECT 3").await.unwrap();
        }
    });
}

#[test]
fn pinned_session_is_closed_with_an_error_when_the_lease_expires() {
    run_test(async {
        let cluster = TestCluster::open(LINES, |_| {}).await;
        cluster.lease(0, Some((4, 300)));
        let strict = cluster.client(cluster.write).await;
        wait_until_served(&strict, "CREATE TEMP TABLE mine (n int); LISTEN x").await;
        let error = error_after_lease_expiry(&cluster, &strict, "INSERT INTO mine VALUES (1)").await;
        assert_eq!(code_and_message(&error).0, "57P03", "{error:?}");
        wait_until_closed(&strict).await;
    });
}

#[test]
fn cancel_ends_the_wait_for_a_lease() {
    run_test(async {
        let cluster = TestCluster::open(&LINES.replace("timeout_s = 1", "timeout_s = 600"), |_| {}).await;
        let strict = cluster.client(cluster.write).await;
        let cancel = strict.cancel_token();
        let asks = tokio::spawn(async move {
            strict.batch_execute("SELECT 1").await.map_err(|e| code_and_message(&e).0)
        });
        let console = cluster.console().await;
        wait_until(&console, "show clients", |t| t.find("state", "waiting", "database").is_some()).await;
        cancel.cancel_query(tokio_postgres::NoTls).await.unwrap();
        assert_eq!(asks.await.unwrap(), Err("57014".to_string()));
    });
}

#[test]
fn query_sent_before_the_lease_expired_completes() {
    run_test(async {
        let cluster = TestCluster::open(LINES, |_| {}).await;
        cluster.lease(0, Some((4, 300)));
        let direct = cluster.servers[0].wait_until_client().await;
        direct.batch_execute("CREATE TABLE t (n int)").await.unwrap();
        let strict = cluster.client(cluster.write).await;
        let write = wait_until_served(&strict, "INSERT INTO t SELECT 1 FROM pg_sleep(3)");
        let read = async {
            let began = "SELECT 1 FROM pg_stat_activity WHERE query LIKE 'INSERT INTO t%'";
            wait_until_some("the write does not start", async || direct.query_opt(began, &[]).await.unwrap())
                .await;
            cluster.lease(0, None);
            // This query is queued behind the write, which outlasts both the lease and the hold timeout.
            strict.batch_execute("SELECT 2").await
        };
        let ((), read) = tokio::join!(write, read);
        // The query may have been sent before the lease expired.
        assert!(read.as_ref().err().is_none_or(|e| code_and_message(e).0 == "57P03"), "{read:?}");
        assert_eq!(direct.query_one("SELECT count(*) FROM t", &[]).await.unwrap().get::<_, i64>(0), 1);
    });
}

#[test]
fn request_that_needs_more_input_fails_without_a_lease() {
    const COPY: &[u8] = b"Q\0\0\0\x16COPY t FROM STDIN\0";
    const ROW_AND_DONE: &[u8] = b"d\0\0\0\x061\nc\0\0\0\x04";
    const INSERT_AND_FLUSH: &[u8] = b"P\0\0\0\x20\0INSERT INTO t VALUES (2)\0\0\0\
        B\0\0\0\x0c\0\0\0\0\0\0\0\0E\0\0\0\x09\0\0\0\0\0H\0\0\0\x04";
    const SYNC: &[u8] = b"S\0\0\0\x04";
    run_test(async {
        let cluster = TestCluster::open("hold.timeout_s = 60", |_| {}).await;
        let direct = cluster.servers[0].wait_until_client().await;
        direct.batch_execute("CREATE TABLE t (n int)").await.unwrap();
        let mut begun = Vec::new();
        for (start, reply, rest) in [(COPY, b'G', ROW_AND_DONE), (INSERT_AND_FLUSH, b'C', SYNC)] {
            let mut socket = raw(cluster.write, "postgres", "postgres").await;
            socket.write_all(start).await.unwrap();
            next_message(&mut socket, reply).await;
            begun.push((socket, rest));
        }
        // From here on, the proxy needs a lease and gets none.
        cluster.configure(LINES);
        cluster.console().await.batch_execute("reload").await.unwrap();
        for (mut socket, rest) in begun {
            socket.write_all(rest).await.unwrap();
            let error = String::from_utf8(next_message(&mut socket, b'E').await).unwrap();
            // As in a failover, a statement outside a transaction block has no known outcome.
            assert!(error.contains("C08007\0"), "{error}");
            assert_eq!(next_message(&mut socket, b'Z').await, b"I");
        }
        assert_eq!(direct.query_one("SELECT count(*) FROM t", &[]).await.unwrap().get::<_, i64>(0), 0);
    });
}

#[test]
fn readers_routed_to_the_primary_need_a_lease() {
    run_test(async {
        let away = |routes: &mut api::routes::Routes| {
            member(routes, "n2").maintenance = true;
            member(routes, "n3").maintenance = true;
        };
        let cluster = TestCluster::open(LINES, away).await;
        let reader = cluster.client(cluster.read).await;
        assert_eq!(refused(&reader, "SELECT 1").await.0, "57P03");
        cluster.lease(0, Some((4, LONG_MS)));
        wait_until_served(&reader, "SELECT 1").await;
    });
}

#[test]
fn sql_on_a_replication_connection_needs_a_lease() {
    run_test(async {
        let cluster = TestCluster::open(LINES, |_| {}).await;
        let url = format!(
            "host=127.0.0.1 port={} user=postgres dbname=postgres replication=database",
            cluster.write
        );
        let mut psql = std::process::Command::new(test_support::pg_bin().join("psql"))
            .args([&url, "-Atc", "SELECT 'seen'"])
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let console = cluster.console().await;
        let there = |t: &crate::harness::Table| t.find("replication", "logical", "user").is_some();
        wait_until(&console, "show clients", there).await;
        assert!(psql.try_wait().unwrap().is_none(), "it was answered without a lease");
        cluster.lease(0, Some((4, LONG_MS)));
        let answer = tokio::task::spawn_blocking(move || psql.wait_with_output()).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&answer.stdout), "seen\n");
    });
}
