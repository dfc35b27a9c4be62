//! What applications do around their queries: idle listeners, read-only connections, cancels and early disconnects.

use std::sync::Arc;
use std::time::Instant;

use route::scheduler::BRIEF_PIN;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinSet;
use tokio_postgres::Client;

use crate::cluster::{TestCluster, member};
use crate::harness::{
    Harness, WAIT_TIMEOUT, code_and_message, connect, raw, refused, run_test, table, wait_until,
    wait_until_some,
};
use crate::semantics::{ONE_SERVER, run, two_clients, value};

#[test]
fn listen_sessions_exceed_the_pool_size_but_not_the_server_limit() {
    run_test(async {
        let harness = Harness::open("pool.size = 2", |_| {}).await;
        run(&harness.postgres.wait_until_client().await, &["CREATE ROLE app LOGIN CONNECTION LIMIT 10"])
            .await;
        let mut listeners = Vec::new();
        let (last, error) = loop {
            let client = harness.client("app", "postgres").await;
            match client.batch_execute("LISTEN jobs").await {
                Ok(()) => listeners.push(client),
                Err(error) => break (client, code_and_message(&error)),
            }
        };
        assert!(error.0 == "53300" && error.1.contains("TAN0848"), "{error:?}");
        assert!((6..10).contains(&listeners.len()), "{}", listeners.len());
        assert_eq!(value(&last, "SELECT 1").await, "1");
        listeners.truncate(2);
        wait_until_some("pins are still refused", async || last.batch_execute("LISTEN jobs").await.ok())
            .await;
    });
}

#[test]
fn a_burst_of_pins_leaves_room_for_transactions_and_brief_locks_are_not_refused() {
    run_test(async {
        let harness = Harness::open("pool.size = 10", |_| {}).await;
        run(&harness.postgres.wait_until_client().await, &["CREATE ROLE app LOGIN CONNECTION LIMIT 10"])
            .await;
        let mut clients = Vec::new();
        for _ in 0..20 {
            clients.push(Arc::new(harness.client("app", "postgres").await));
        }
        let reader = harness.client("app", "postgres").await;
        // With every connection open, the pins do not wait for logins.
        let failures = run_at_once(&clients, |_| "SELECT pg_sleep(0.1)".into()).await;
        assert_eq!(failures, []);
        let brief = |n| format!("SELECT pg_advisory_lock({n}), pg_sleep(0.01), pg_advisory_unlock({n})");
        let began = Instant::now();
        let failures = run_at_once(&clients, brief).await;
        // On a busy machine, a lock may not be brief after all.
        assert!(failures.is_empty() || began.elapsed() >= BRIEF_PIN, "{failures:?}");
        let lasting =
            |n| if n % 2 == 0 { "LISTEN jobs".into() } else { format!("SELECT pg_advisory_lock({n})") };
        let failures = run_at_once(&clients, lasting).await;
        assert!(
            failures.iter().all(|(code, text)| code == "53300" && text.contains("TAN0848")),
            "{failures:?}"
        );
        assert!((5..=8).contains(&(clients.len() - failures.len())), "{failures:?}");
        assert_eq!(value(&reader, "SELECT 1").await, "1");
    });
}

/// Runs one statement for each client, and returns the errors. Half of the statements use the extended protocol.
async fn run_at_once(clients: &[Arc<Client>], statement: impl Fn(usize) -> String) -> Vec<(String, String)> {
    let mut tasks = JoinSet::new();
    for (n, client) in clients.iter().enumerate() {
        let (client, text) = (client.clone(), statement(n));
        tasks.spawn(async move {
            if n % 4 < 2 {
                client.batch_execute(&text).await
            } else {
                client.query_typed(&text, &[]).await.map(drop)
            }
        });
    }
    let results = tokio::time::timeout(WAIT_TIMEOUT, tasks.join_all()).await.unwrap();
    results.iter().filter_map(|result| result.as_ref().err().map(code_and_message)).collect()
}

#[test]
fn a_reader_cannot_write_on_the_primary() {
    run_test(async {
        let cluster = TestCluster::open("", |routes| {
            for name in ["n2", "n3"] {
                member(routes, name).maintenance = true;
            }
        })
        .await;
        run(&cluster.client(cluster.write).await, &["CREATE TABLE t ()"]).await;
        let reader = cluster.client(cluster.read).await;
        assert_eq!(cluster.at(&reader).await, 0);
        for text in [
            "",
            "RESET ALL",
            "DISCARD ALL",
            "SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE",
            "SELECT set_config('default_transaction_read_only', 'off', false)",
        ] {
            let (changed, deleted) =
                tokio::join!(reader.batch_execute(text), refused(&reader, "DELETE FROM t"));
            assert!(changed.is_ok() && deleted.0 == "25006", "{text}");
        }
        for text in ["BEGIN READ WRITE", "SET transaction_read_only = off; DELETE FROM t"] {
            assert_eq!(refused(&reader, text).await.0, "0A000");
        }
        // Only privileges stop a client that means to write.
        run(&cluster.client(cluster.write).await, &["CREATE USER guest"]).await;
        let guest = connect(cluster.read, "guest", "postgres").await.unwrap();
        let bypass =
            "SELECT set_config('default_transaction_read_only', 'off', false); COMMIT; DELETE FROM t";
        assert_eq!(refused(&guest, bypass).await.0, "42501");
    });
}

#[test]
fn open_write_transaction_does_not_stall_read_after() {
    run_test(async {
        // Stay below 15 s, after which the background writer would complete the WAL record anyway.
        let cluster = TestCluster::open("pool.read_after_timeout_s = 8", |_| {}).await;
        let (writer, reader) = (cluster.client(cluster.write).await, cluster.client(cluster.read).await);
        let bulk = cluster.servers[0].wait_until_client().await;
        run(&bulk, &["CREATE TABLE t (filler text)", "BEGIN"]).await;
        let position = wait_until_some("the WAL is never flushed up to a page boundary", async || {
            run(&bulk, &["INSERT INTO t VALUES (repeat('x', 1900))"]).await;
            Some(value(&writer, "SHOW tanist.lsn").await).filter(|lsn| lsn.ends_with("000"))
        })
        .await;
        run(&reader, &[&format!("SET tanist.read_after = '{position}'")]).await;
        assert_ne!(cluster.at(&reader).await, 0);
    });
}

#[test]
fn signaling_a_proxy_assigned_pid_from_sql_fails() {
    run_test(async {
        let harness = Harness::open(ONE_SERVER, |_| {}).await;
        let (client, _other) = two_clients(&harness).await;
        let clients = table(&harness.console("boss").await, "SHOW CLIENTS").await;
        let pid = i32::try_from(clients.number("user", "postgres", "id")).unwrap();
        assert!(refused(&client, &format!("SELECT pg_cancel_backend({pid})")).await.1.contains("TAN0847"));
        let bound = client.query("SELECT pg_terminate_backend($1)", &[&pid]).await;
        assert_eq!(code_and_message(&bound.unwrap_err()).0, "0A000");
        assert_eq!(value(&client, "SELECT pg_cancel_backend(1)").await, "f");
    });
}

#[test]
fn writes_commit_after_their_client_has_left() {
    run_test(async {
        let cluster = TestCluster::open("pool.resolve_autocommit = true", |_| {}).await;
        let admin = cluster.servers[0].wait_until_client().await;
        run(&admin, &["CREATE TABLE t ()"]).await;
        for (writes, goodbye) in [(1, b"".as_slice()), (1, b"X\0\0\0\x04"), (2, b"X\0\0\0\x04")] {
            run(&admin, &["DELETE FROM t", "BEGIN", "LOCK t"]).await;
            let mut insert = Vec::new();
            wire::front::query(&mut insert, b"INSERT INTO t DEFAULT VALUES");
            let mut socket = raw(cluster.write, "postgres", "postgres").await;
            socket.write_all(&[&insert.repeat(writes), goodbye].concat()).await.unwrap();
            // Without Terminate, a request that has not been started would be dropped.
            let socket = goodbye.is_empty().then_some(socket);
            wait_until(&admin, "SELECT 1 FROM pg_locks WHERE NOT granted", |waits| !waits.rows.is_empty())
                .await;
            drop(socket);
            run(&admin, &["COMMIT"]).await;
            wait_until(&admin, "SELECT 1 FROM t", |found| found.rows.len() == writes).await;
        }
    });
}

#[test]
fn client_can_release_a_recent_advisory_lock_while_a_switchover_holds_other_clients() {
    run_test(async {
        let mut cluster = TestCluster::open("threads = 1", |_| {}).await;
        let (holder, other) = (cluster.client(cluster.write).await, cluster.client(cluster.write).await);
        let console = cluster.console().await;
        run(&holder, &["SELECT pg_advisory_lock(1)"]).await;
        run(&other, &["SELECT 1"]).await;
        cluster.announce_leader(4, 0, |routes| routes.handing_over = true);
        tokio::spawn(async move { while other.batch_execute("SELECT 1").await.is_ok() {} });
        wait_until(&console, "SHOW CLIENTS", |clients| clients.find("state", "waiting", "id").is_some())
            .await;
        let released =
            tokio::time::timeout(WAIT_TIMEOUT, value(&holder, "SELECT pg_advisory_unlock(1)")).await;
        assert_eq!(released.unwrap(), "t");
    });
}

#[test]
fn an_insert_is_followed_by_its_own_last_value_in_a_full_pool() {
    run_test(async {
        let harness = Harness::open("pool.size = 2\npool.last_insert_s = 600", |_| {}).await;
        let admin = harness.postgres.wait_until_client().await;
        admin.batch_execute("CREATE TABLE notes (id bigserial)").await.unwrap();
        let mut clients = tokio::task::JoinSet::new();
        for question in ["SELECT lastval()", "SELECT currval('notes_id_seq')"].repeat(4) {
            let client = harness.client("postgres", "postgres").await;
            clients.spawn(async move {
                for _ in 0..25 {
                    let row =
                        client.query_one("INSERT INTO notes DEFAULT VALUES RETURNING id", &[]).await.unwrap();
                    let answer = client.query_one(question, &[]).await.unwrap();
                    assert_eq!(answer.get::<_, i64>(0), row.get::<_, i64>(0));
                }
            });
        }
        clients.join_all().await;
    });
}

#[test]
fn a_switchover_holds_other_clients_but_not_the_question_for_the_last_value() {
    run_test(async {
        let mut cluster = TestCluster::open("threads = 1\npool.last_insert_s = 600", |_| {}).await;
        let writer = cluster.client(cluster.write).await;
        let other = cluster.client(cluster.write).await;
        let console = cluster.console().await;
        let insert = "INSERT INTO notes DEFAULT VALUES";
        run(&writer, &["CREATE TABLE notes (id serial)", insert, "SELECT lastval()", insert]).await;
        run(&other, &["SELECT 1"]).await;
        cluster.announce_leader(4, 0, |routes| routes.handing_over = true);
        tokio::spawn(async move { while other.batch_execute("SELECT 1").await.is_ok() {} });
        wait_until(&console, "SHOW CLIENTS", |clients| clients.find("state", "waiting", "id").is_some())
            .await;
        let ask = async {
            run(&writer, &["DEALLOCATE ALL"]).await;
            value(&writer, "SELECT lastval()").await
        };
        assert_eq!(tokio::time::timeout(WAIT_TIMEOUT, ask).await.unwrap(), "2");
    });
}
