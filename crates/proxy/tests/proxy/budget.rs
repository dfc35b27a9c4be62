//! Pools share the connections of a server with each other and with its direct clients.

use tokio::task::JoinSet;
use tokio_postgres::Client;

use crate::cluster::TestCluster;
use crate::harness::{Harness, connect, run_test, wait_until, wait_until_some};
use crate::semantics::{run, value};

async fn open_transactions(port: u16, user: &str, database: &str, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..count {
        clients.push(connect(port, user, database).await.unwrap());
        run(clients.last().unwrap(), &["BEGIN"]).await;
    }
    clients
}

/// Leaves `count` idle connections in a pool, whose clients stay.
async fn burst(port: u16, user: &str, database: &str, count: usize) -> Vec<Client> {
    let clients = open_transactions(port, user, database, count).await;
    for client in &clients {
        run(client, &["COMMIT"]).await;
    }
    clients
}

#[test]
fn idle_connections_yield_and_busy_ones_leave_room_for_direct_clients() {
    run_test(async {
        let config = "pool.size = 200\npool.warm = 0";
        let mut cluster = TestCluster::open(config, |_| {}).await;
        let admin = cluster.servers[0].wait_until_client().await;
        let direct = cluster.servers[0].port;
        run(&admin, &["CREATE USER one", "CREATE USER two", "CREATE USER direct"]).await;
        let limit: usize = value(&admin, "SHOW max_connections").await.parse().unwrap();
        let _one = burst(cluster.write, "one", "postgres", limit * 6 / 10).await;
        let _two = burst(cluster.write, "two", "postgres", limit * 6 / 10).await;
        cluster.add_proxy(config).await;
        let _elsewhere = burst(cluster.write, "one", "postgres", limit * 6 / 10).await;

        let mut others = Vec::new();
        for _ in 0..limit * 4 / 10 {
            others.push(
                wait_until_some("no room for a direct client", async || {
                    connect(direct, "direct", "postgres").await.ok()
                })
                .await,
            );
        }

        run(&admin, &["BEGIN", "SELECT pg_advisory_xact_lock(1)"]).await;
        let mut blocked = JoinSet::new();
        for _ in 0..limit {
            let client = connect(cluster.write, "two", "postgres").await.unwrap();
            blocked.spawn(async move { run(&client, &["SELECT pg_advisory_xact_lock_shared(1)"]).await });
        }
        let is_full = format!("SELECT FROM pg_locks WHERE NOT granted HAVING count(*) >= {}", limit / 2);
        wait_until(&admin, &is_full, |found| !found.rows.is_empty()).await;
        for _ in 0..2 {
            others.push(
                wait_until_some("no reserve", async || connect(direct, "direct", "postgres").await.ok())
                    .await,
            );
        }
        run(&admin, &["COMMIT"]).await;
        blocked.join_all().await;
    });
}

#[test]
fn idle_connections_yield_at_the_limit_of_a_role() {
    run_test(async {
        let harness = Harness::open("", |_| {}).await;
        run(&harness.postgres.wait_until_client().await, &["CREATE USER app CONNECTION LIMIT 3"]).await;
        let _idle = burst(harness.port, "app", "postgres", 3).await;
        for client in open_transactions(harness.port, "app", "template1", 3).await {
            assert_eq!(value(&client, "SELECT current_database()").await, "template1");
        }
    });
}
