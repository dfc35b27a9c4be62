//! Clients on several threads share the connections of a pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::io::AsyncWriteExt as _;

use crate::harness::{Harness, run_test, table, wait_until};

const LINES: &str =
    "admin.users = [\"boss\"]\n[[database]]\nname = \"shop\"\ndbname = \"postgres\"\npool_size = 2\n";
const CLIENTS: usize = 18;
const EACH_AT_LEAST: u64 = 40;

#[test]
fn pool_size_and_fairness_hold_across_threads() {
    run_test(async {
        let harness = Harness::open(LINES, |_| {}).await;
        let boss = harness.console("boss").await;
        let over = Arc::new(AtomicBool::new(false));
        let mut done = Vec::new();
        let mut tasks = Vec::new();
        // Count on the server, because the console misses a connection that is moving between threads.
        let direct = crate::harness::connect(harness.postgres.port, "postgres", "template1").await.unwrap();
        let all = "select count(*) from pg_stat_activity where datname = 'postgres'";
        // The backend of the harness's own login may not have exited yet.
        wait_until(&direct, all, |found| found.rows[0][0].as_deref() == Some("0")).await;
        // All clients log in first, or a slow login would give the earlier ones a lead.
        let mut connected = Vec::new();
        for _ in 0..CLIENTS {
            connected.push(harness.client("postgres", "shop").await);
        }
        for client in connected {
            let count = Arc::new(AtomicU64::new(0));
            done.push(count.clone());
            let over = over.clone();
            tasks.push(tokio::spawn(async move {
                let statement = client.prepare("select pg_sleep($1)").await.unwrap();
                while !over.load(Ordering::Relaxed) {
                    client.query(&statement, &[&0.001_f64]).await.unwrap();
                    count.fetch_add(1, Ordering::Relaxed);
                }
                client
            }));
        }
        let counts = || done.iter().map(|n| n.load(Ordering::Relaxed)).collect::<Vec<_>>();
        loop {
            let servers: i64 = direct.query_one(all, &[]).await.unwrap().get(0);
            assert!(servers <= 2, "{servers} connections");
            if counts().iter().all(|n| *n >= EACH_AT_LEAST) {
                break;
            }
        }
        over.store(true, Ordering::Relaxed);
        let counts = counts();
        let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
        assert!(*most <= 3 * *least, "some were served far more often than others: {counts:?}");
        let mut clients = Vec::new();
        for task in tasks {
            clients.push(task.await.unwrap());
        }
        let pools = table(&boss, "show pools").await;
        assert_eq!(pools.number("database", "shop", "cl_active"), CLIENTS as u64);
        assert_eq!(pools.number("database", "shop", "cl_waiting"), 0);
        // The extra row is the console session.
        assert_eq!(table(&boss, "show clients").await.rows.len(), CLIENTS + 1);
    });
}

#[test]
fn database_connection_limit_does_not_starve_another_user() {
    run_test(async {
        let lines = "admin.users = [\"boss\"]\n[limits]\ndatabase_connections = 2\n";
        let harness = Harness::open(lines, |_| {}).await;
        let boss = harness.console("boss").await;
        let direct = crate::harness::connect(harness.postgres.port, "postgres", "template1").await.unwrap();
        direct.batch_execute("create role other login").await.unwrap();
        let over = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for _ in 0..CLIENTS {
            let (client, over) = (harness.client("postgres", "postgres").await, over.clone());
            tasks.push(tokio::spawn(async move {
                while !over.load(Ordering::Relaxed) {
                    client.simple_query("select pg_sleep(0.001)").await.unwrap();
                }
            }));
        }
        // Those clients keep the connections busy, but another user is still served.
        let other = harness.client("other", "postgres").await;
        for _ in 0..EACH_AT_LEAST {
            other.simple_query("select 1").await.unwrap();
            // Count in the console, because a backend briefly outlives its connection.
            let servers = table(&boss, "show servers").await.rows.len();
            assert!(servers <= 2, "{servers} connections");
        }
        over.store(true, Ordering::Relaxed);
        for task in tasks {
            task.await.unwrap();
        }
    });
}

#[test]
fn incomplete_message_does_not_hold_a_server_connection() {
    run_test(async {
        let harness = Harness::open(LINES, |_| {}).await;
        let mut halves = Vec::new();
        for _ in 0..CLIENTS {
            let mut raw = harness.raw("postgres", "shop").await;
            raw.write_all(b"Q\0\0\x01\0select").await.unwrap();
            halves.push(raw);
        }
        let client = harness.client("postgres", "shop").await;
        for _ in 0..EACH_AT_LEAST {
            client.simple_query("select 1").await.unwrap();
        }
    });
}

#[test]
fn a_cancel_finds_its_client_on_any_thread() {
    run_test(async {
        let harness = Harness::open(LINES, |_| {}).await;
        for _ in 0..6 {
            let client = harness.client("postgres", "shop").await;
            let token = client.cancel_token();
            let sleeping = tokio::spawn(async move { client.simple_query("select pg_sleep(600)").await });
            // Wait until there is a query to cancel.
            let looks = crate::harness::connect(harness.postgres.port, "postgres", "postgres").await.unwrap();
            let runs =
                "select 1 from pg_stat_activity where query = 'select pg_sleep(600)' and state = 'active'";
            while table(&looks, runs).await.rows.is_empty() {}
            token.cancel_query(tokio_postgres::NoTls).await.unwrap();
            let error = sleeping.await.unwrap().err().unwrap();
            assert_eq!(crate::harness::code_and_message(&error).0, "57014");
        }
    });
}
