//! What one client gets does not depend on how the others use the pool.

use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_postgres::Client;

use crate::cluster::TestCluster;
use crate::harness::{Harness, WAIT_TIMEOUT, connect, raw, refused, run_test, wait_until, wait_until_some};
use crate::semantics::{ONE_SERVER, run, value};

const TERMINATE: &[u8] = b"X\0\0\0\x04";

fn queries(texts: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for text in texts {
        wire::front::query(&mut bytes, text.as_bytes());
    }
    bytes
}

/// Repeats `texts` without waiting for the replies, until the socket is closed.
fn pipeline(socket: TcpStream, texts: &[&str]) -> tokio::task::JoinHandle<()> {
    let bytes = queries(texts);
    let (mut reader, mut writer) = socket.into_split();
    tokio::spawn(async move { while writer.write_all(&bytes).await.is_ok() {} });
    tokio::spawn(async move { drop(tokio::io::copy(&mut reader, &mut tokio::io::sink()).await) })
}

async fn wait_until_waiting(console: &Client, count: usize) {
    let is_waiting = |row: &&Vec<Option<String>>| row.contains(&Some("waiting".to_string()));
    wait_until(console, "SHOW CLIENTS", |clients| clients.rows.iter().filter(is_waiting).count() == count)
        .await;
}

#[test]
fn pipelining_clients_yield_and_are_paused_between_transactions() {
    run_test(async {
        let cluster = TestCluster::open("pool.size = 1\npool.resolve_autocommit = true", |_| {}).await;
        let (other, console) = (cluster.client(cluster.write).await, cluster.console().await);
        let admin = cluster.servers[0].wait_until_client().await;
        let nap = "SELECT pg_sleep(0.005)";
        let mut pipelines = Vec::new();
        run(&admin, &["CREATE TABLE t ()"]).await;
        let insert = "WITH nap AS (SELECT pg_sleep(0.005)) INSERT INTO t SELECT FROM nap";
        for texts in [&[insert][..], &[nap], &["BEGIN", nap, nap, "COMMIT"]] {
            pipelines.push(pipeline(raw(cluster.write, "postgres", "postgres").await, texts));
            let is_asleep = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
            wait_until(&admin, is_asleep, |found| !found.rows.is_empty()).await;
            for _ in 0..3 {
                assert_eq!(timeout(WAIT_TIMEOUT, value(&other, "SELECT 1")).await.unwrap(), "1");
            }
        }
        timeout(WAIT_TIMEOUT, run(&console, &["PAUSE", "RESUME"])).await.unwrap();
        assert!(pipelines.iter().all(|pipeline| !pipeline.is_finished()));
    });
}

#[test]
fn a_flush_during_copy_passes_while_another_client_waits() {
    run_test(async {
        let harness = Harness::open(ONE_SERVER, |_| {}).await;
        let (other, console) = (harness.client("postgres", "postgres").await, harness.console("boss").await);
        run(&other, &["CREATE TABLE t (n int)"]).await;
        let mut socket = harness.raw("postgres", "postgres").await;
        socket.write_all(&queries(&["COPY t FROM STDIN"])).await.unwrap();
        assert_eq!(socket.read_u8().await.unwrap(), b'G');
        let finish = async {
            wait_until_waiting(&console, 1).await;
            socket.write_all(b"H\0\0\0\x04d\0\0\0\x067\nc\0\0\0\x04").await.unwrap();
        };
        let (copied, ()) = tokio::join!(timeout(WAIT_TIMEOUT, value(&other, "TABLE t")), finish);
        assert_eq!(copied.unwrap(), "7");
    });
}

#[test]
fn a_client_that_leaves_in_the_middle_of_a_message_frees_its_server() {
    run_test(async {
        let cluster = TestCluster::open("pool.size = 1", |_| {}).await;
        let other = cluster.client(cluster.write).await;
        run(&other, &["CREATE TABLE t (n int)"]).await;
        let mut socket = raw(cluster.write, "postgres", "postgres").await;
        socket.write_all(&queries(&["COPY t FROM STDIN"])).await.unwrap();
        assert_eq!(socket.read_u8().await.unwrap(), b'G');
        socket.write_all(b"d\0\0\0\x407\n").await.unwrap();
        socket.shutdown().await.unwrap();
        assert_eq!(timeout(WAIT_TIMEOUT, value(&other, "SELECT count(*) FROM t")).await.unwrap(), "0");
    });
}

#[test]
fn a_copy_frees_its_server_when_the_same_member_leads_the_next_term() {
    run_test(async {
        let mut cluster = TestCluster::open("pool.size = 1", |_| {}).await;
        let other = cluster.client(cluster.write).await;
        run(&other, &["CREATE TABLE t (n int)"]).await;
        let mut socket = raw(cluster.write, "postgres", "postgres").await;
        socket.write_all(&queries(&["COPY t FROM STDIN"])).await.unwrap();
        assert_eq!(socket.read_u8().await.unwrap(), b'G');
        cluster.announce_leader(5, 0, |_| {});
        assert_eq!(timeout(WAIT_TIMEOUT, value(&other, "SELECT count(*) FROM t")).await.unwrap(), "0");
    });
}

#[test]
fn a_waiting_request_is_dropped_unless_its_client_never_meant_to_wait() {
    run_test(async {
        let mut cluster = TestCluster::open("pool.size = 1", |_| {}).await;
        let (holder, console) = (cluster.client(cluster.write).await, cluster.console().await);
        let admin = cluster.servers[0].wait_until_client().await;
        run(&admin, &["CREATE TABLE t (what text)"]).await;
        for waits_for_primary in [false, true] {
            run(&holder, &["TRUNCATE t", "BEGIN"]).await;
            if waits_for_primary {
                cluster.announce_leader(4, 0, |routes| routes.handing_over = true);
            }
            let long = format!("INSERT INTO t VALUES ('abandoned') -- {}", "x".repeat(200_000));
            for (text, goodbye) in [("INSERT INTO t VALUES ('abandoned')", TERMINATE), (&long, b"")] {
                let mut socket = raw(cluster.write, "postgres", "postgres").await;
                socket.write_all(&queries(&[text])).await.unwrap();
                wait_until_waiting(&console, 1).await;
                // A Terminate within 250 ms would belong to the request.
                wait_until(&console, "SHOW CLIENTS", |clients| {
                    clients.number("state", "waiting", "wait") > 0
                        || clients.number("state", "waiting", "wait_us") > 400_000
                })
                .await;
                socket.write_all(goodbye).await.unwrap();
                drop(socket);
                wait_until_waiting(&console, 0).await;
            }
            let mut socket = raw(cluster.write, "postgres", "postgres").await;
            socket
                .write_all(&[&queries(&["INSERT INTO t VALUES ('sent')"]), TERMINATE].concat())
                .await
                .unwrap();
            drop(socket);
            wait_until_waiting(&console, 1).await;
            run(&holder, &["COMMIT"]).await;
            cluster.announce_leader(4, 0, |_| {});
            let written = wait_until(&admin, "TABLE t", |found| !found.rows.is_empty()).await;
            assert_eq!(written.rows, [[Some("sent".to_string())]]);
        }
    });
}

#[test]
fn a_goodbye_before_the_login_gets_no_reply_and_a_long_wait_names_its_cause() {
    run_test(async {
        let config = "admin.users = [\"boss\"]\n[[database]]\nname = \"postgres\"\npool_size = 1\n\
            [[database]]\nname = \"template1\"\nmax_connections = 1";
        let harness = Harness::open(config, |_| {}).await;
        let mut socket = TcpStream::connect(("127.0.0.1", harness.port)).await.unwrap();
        socket.write_all(TERMINATE).await.unwrap();
        assert!(timeout(WAIT_TIMEOUT, socket.read_u8()).await.unwrap().is_err());
        let console = harness.console("boss").await;
        for (database, setting) in
            [("postgres", "pool.size"), ("template1", "max_connections for this database")]
        {
            let (holder, other) =
                (harness.client("postgres", database).await, harness.client("postgres", database).await);
            run(&holder, &["BEGIN"]).await;
            // The short timeout must not apply to the logins above.
            run(&console, &["SET query_wait_timeout = 1"]).await;
            let (_, message) = refused(&other, "SELECT 1").await;
            run(&console, &["SET query_wait_timeout = 60"]).await;
            assert!(
                [database, setting, "hold.timeout_s"].iter().all(|word| message.contains(word)),
                "{message}"
            );
        }
    });
}

#[test]
fn last_values_survive_beside_writers_that_never_ask() {
    run_test(async {
        let harness = Harness::open("pool.size = 2\npool.last_insert_s = 600", |_| {}).await;
        let insert = "INSERT INTO notes DEFAULT VALUES RETURNING id";
        let regular = harness.client("postgres", "postgres").await;
        run(&regular, &["CREATE TABLE notes (id bigserial)", insert, "SELECT lastval()"]).await;
        let mut writers = JoinSet::new();
        for _ in 0..4 {
            let writer = harness.client("postgres", "postgres").await;
            writers.spawn(async move { while writer.batch_execute(insert).await.is_ok() {} });
        }
        for _ in 0..10 {
            let newcomer = harness.client("postgres", "postgres").await;
            for client in [&regular, &newcomer] {
                let id = value(client, insert).await;
                let has_others = format!("SELECT max(id) > {id} + 20 FROM notes");
                let admin = harness.postgres.wait_until_client().await;
                wait_until(&admin, &has_others, |found| found.rows[0][0].as_deref() == Some("t")).await;
                assert_eq!(value(client, "SELECT lastval()").await, id);
            }
        }
    });
}

#[test]
fn busy_pools_take_turns_at_the_connection_limit_of_their_role() {
    run_test(async {
        let harness = Harness::open("", |_| {}).await;
        let admin = harness.postgres.wait_until_client().await;
        run(&admin, &["CREATE USER app CONNECTION LIMIT 2"]).await;
        let other = harness.client("app", "template1").await;
        let mut load = JoinSet::new();
        for _ in 0..6 {
            let client = harness.client("app", "postgres").await;
            load.spawn(async move { while client.batch_execute("SELECT pg_sleep(0.02)").await.is_ok() {} });
        }
        let has_both =
            "SELECT FROM pg_stat_activity WHERE usename = 'app' AND datname = 'postgres' HAVING count(*) = 2";
        for _ in 0..3 {
            wait_until(&admin, has_both, |found| !found.rows.is_empty()).await;
            assert_eq!(timeout(WAIT_TIMEOUT, value(&other, "SELECT 1")).await.unwrap(), "1");
        }
        assert!(load.try_join_next().is_none());
    });
}

#[test]
fn idle_connections_give_way_to_listeners_and_busy_pools_take_turns() {
    run_test(async {
        let cluster = TestCluster::open("pool.warm = 0\npool.size = 4", |_| {}).await;
        let admin = cluster.servers[0].wait_until_client().await;
        let limit: usize = value(&admin, "SHOW max_connections").await.parse().unwrap();
        let mut tenants = Vec::new();
        for tenant in 0..limit + 20 {
            run(&admin, &[&format!("CREATE USER tenant{tenant}")]).await;
            tenants.push(Arc::new(
                connect(cluster.write, &format!("tenant{tenant}"), "postgres").await.unwrap(),
            ));
        }
        let mut listeners = Vec::new();
        for _ in 0..12 {
            listeners.push(cluster.client(cluster.write).await);
            run(listeners.last().unwrap(), &["LISTEN jobs"]).await;
        }
        let (served, mut all_served) = tokio::sync::mpsc::unbounded_channel();
        let mut load = JoinSet::new();
        for client in tenants.iter().flat_map(|client| [client.clone(), client.clone()]) {
            let served = served.clone();
            load.spawn(async move {
                run(&client, &["SELECT pg_sleep(0.2)", "SELECT pg_sleep(0.2)"]).await;
                served.send(()).unwrap();
                while client.batch_execute("SELECT pg_sleep(0.2)").await.is_ok() {}
            });
        }
        for _ in 0..load.len() {
            timeout(WAIT_TIMEOUT, all_served.recv()).await.unwrap();
        }
        let direct = async || connect(cluster.servers[0].port, "tenant0", "postgres").await.ok();
        wait_until_some("no room for a direct client", direct).await;
        assert!(load.try_join_next().is_none());
    });
}
