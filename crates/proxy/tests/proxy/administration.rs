//! Pooled connections neither block operations on databases nor hide changes to roles and databases.

use std::process::Command;
use std::time::Instant;

use tokio_postgres::Client;

use crate::cluster::TestCluster;
use crate::harness::{
    Harness, THREADS, code_and_message, connect, refused, run_test, table, wait_until, wait_until_some,
};

const LINES: &str = r#"
admin.users = ["boss"]
pool.min_size = 2
[[database]]
name = "alias"
dbname = "Shop One"
[[database]]
name = "whole"
dbname = "shop"
mode = "session"
pool_size = 1
[[database]]
name = "slow"
dbname = "shop"
pool_size = 1
connect_query = "SELECT pg_advisory_xact_lock(1)"
[[database]]
name = "*"
"#;

async fn value(client: &Client, text: &str) -> String {
    table(client, text).await.rows[0][0].clone().unwrap()
}

async fn run(client: &Client, statements: &[&str]) {
    for text in statements {
        client.batch_execute(text).await.unwrap_or_else(|e| panic!("{text}: {e:?}"));
    }
}

/// Returns a harness with the role `clerk` and the database `shop`, and a direct connection.
async fn open() -> (Harness, Client) {
    let harness = Harness::open(LINES, |_| {}).await;
    let direct = harness.postgres.wait_until_client().await;
    run(&direct, &["CREATE ROLE clerk LOGIN", "CREATE DATABASE shop"]).await;
    (harness, direct)
}

/// Leaves idle server connections on every thread, in the pools of two users.
async fn leave_idle(harness: &Harness, database: &str) {
    let mut clients = Vec::new();
    for user in ["postgres", "clerk"] {
        for _ in 0..THREADS {
            let client = harness.client(user, database).await;
            run(&client, &["BEGIN"]).await;
            clients.push(client);
        }
    }
    for client in clients {
        run(&client, &["COMMIT"]).await;
    }
}

async fn wait_until_refused(port: u16, user: &str, database: &str) -> (String, String) {
    let error = async || connect(port, user, database).await.err();
    code_and_message(&wait_until_some("new clients are still admitted", error).await)
}

async fn wait_until_shown(port: u16, user: &str, database: &str, setting: &str, expected: &str) {
    wait_until_some(&format!("{setting} does not become {expected}"), async || {
        let client = connect(port, user, database).await.unwrap();
        (value(&client, &format!("SHOW {setting}")).await == expected).then_some(())
    })
    .await;
}

#[test]
fn idle_pooled_connections_do_not_block_create_alter_or_drop_database_via_the_proxy() {
    run_test(async {
        let (harness, direct) = open().await;
        let space = harness.file("space");
        let admin = harness.client("postgres", "postgres").await;
        test_support::run_ok(Command::new("mkdir").arg(&space));
        run(&direct, &[&format!("CREATE TABLESPACE space LOCATION '{}'", space.display())]).await;
        for (database, text, extended) in [
            ("template1", "CREATE DATABASE plain", false),
            ("shop", "/* copy */ create database \"Shop One\" template = 'shop'", true),
            ("alias", "ALTER DATABASE \"Shop One\" SET TABLESPACE space", false),
            ("alias", "ALTER DATABASE \"Shop One\" RENAME TO two", true),
            ("two", "DROP DATABASE IF EXISTS two", true),
            ("shop@ro", "DROP DATABASE shop", false),
        ] {
            leave_idle(&harness, database).await;
            match extended {
                true => drop(admin.execute(text, &[]).await.unwrap_or_else(|e| panic!("{text}: {e:?}"))),
                false => run(&admin, &[text]).await,
            }
        }
        assert_eq!(code_and_message(&connect(harness.port, "clerk", "two").await.err().unwrap()).0, "3D000");
        run(&admin, &["CREATE DATABASE two"]).await;
        assert_eq!(value(&harness.client("clerk", "two").await, "SELECT current_database()").await, "two");
    });
}

#[test]
fn a_client_can_use_its_own_database_as_a_template() {
    run_test(async {
        let (harness, _direct) = open().await;
        leave_idle(&harness, "shop").await;
        let admin = harness.client("postgres", "shop").await;
        admin.execute("CREATE DATABASE copy TEMPLATE shop", &[]).await.unwrap();
        assert_eq!(value(&admin, "SELECT current_database()").await, "shop");
    });
}

#[test]
fn idle_pooled_connections_do_not_block_drop_database_outside_the_proxy() {
    run_test(async {
        let (harness, direct) = open().await;
        let pid = value(&harness.client("clerk", "postgres").await, "SELECT pg_backend_pid()").await;
        leave_idle(&harness, "shop").await;
        run(&harness.client("clerk", "whole").await, &["SELECT 1"]).await;
        run(&direct, &["DROP DATABASE shop"]).await;
        let other = format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {pid}");
        assert_eq!(value(&direct, &other).await, "1", "pools of other databases keep their connections");
    });
}

#[test]
fn a_connected_client_still_blocks_drop_database() {
    run_test(async {
        let (harness, _direct) = open().await;
        let user = harness.client("clerk", "shop").await;
        let admin = harness.client("postgres", "postgres").await;
        assert_eq!(refused(&admin, "DROP DATABASE shop").await.0, "55006");
        run(&user, &["SELECT 1"]).await;
    });
}

#[test]
fn revoked_access_refuses_new_clients_but_keeps_connected_ones() {
    run_test(async {
        let (harness, direct) = open().await;
        let connected = harness.client("clerk", "shop").await;
        run(&connected, &["SET search_path = nowhere", "SET client_encoding = 'LATIN1'"]).await;
        for (forbid, allow) in [
            ("REVOKE CONNECT ON DATABASE shop FROM PUBLIC", "GRANT CONNECT ON DATABASE shop TO PUBLIC"),
            ("ALTER ROLE clerk NOLOGIN", "ALTER ROLE clerk LOGIN"),
            ("ALTER DATABASE shop ALLOW_CONNECTIONS false", "ALTER DATABASE shop ALLOW_CONNECTIONS true"),
        ] {
            run(&direct, &[forbid]).await;
            let (code, message) = wait_until_refused(harness.port, "clerk", "shop").await;
            let expected = wait_until_refused(harness.postgres.port, "clerk", "shop").await;
            assert!(code == expected.0 && expected.1.starts_with(&message), "{code} {message}, {expected:?}");
            run(&connected, &["SELECT 1"]).await;
            run(&direct, &[allow]).await;
            wait_until_some("new clients are still refused", async || {
                connect(harness.port, "clerk", "shop").await.ok()
            })
            .await;
        }
    });
}

#[test]
fn a_dropped_role_or_database_refuses_new_clients() {
    test_support::require_postgres!(13);
    run_test(async {
        let (harness, direct) = open().await;
        leave_idle(&harness, "shop").await;
        run(&direct, &["DROP ROLE clerk"]).await;
        assert_eq!(wait_until_refused(harness.port, "clerk", "shop").await.0, "28000");
        run(&direct, &["CREATE ROLE clerk LOGIN"]).await;
        assert_eq!(value(&harness.client("clerk", "shop").await, "SELECT current_user").await, "clerk");
        run(&direct, &["DROP DATABASE shop WITH (FORCE)"]).await;
        assert_eq!(wait_until_refused(harness.port, "postgres", "shop").await.0, "3D000");
    });
}

#[test]
fn altered_role_and_database_defaults_reach_new_clients_on_every_pooled_connection() {
    run_test(async {
        let (harness, direct) = open().await;
        run(&direct, &["ALTER DATABASE shop SET app.kind = 'old'"]).await;
        leave_idle(&harness, "shop").await;
        run(&harness.client("clerk", "whole").await, &["SELECT 1"]).await;
        let busy = harness.client("clerk", "shop").await;
        run(&busy, &["BEGIN"]).await;
        run(&direct, &["ALTER DATABASE shop SET app.kind = 'new'"]).await;
        wait_until_shown(harness.port, "clerk", "shop", "app.kind", "new").await;
        wait_until_shown(harness.port, "clerk", "whole", "app.kind", "new").await;
        assert_eq!(value(&busy, "SHOW app.kind").await, "old", "an open transaction is not interrupted");
        run(&busy, &["COMMIT"]).await;
        let mut clients = Vec::new();
        for _ in 0..2 * THREADS {
            let client = harness.client("clerk", "shop").await;
            assert_eq!(value(&client, "BEGIN; SHOW app.kind").await, "new");
            clients.push(client);
        }
        drop(clients);
        run(&direct, &["ALTER ROLE clerk IN DATABASE shop SET app.kind = 'own'"]).await;
        wait_until_shown(harness.port, "clerk", "shop", "app.kind", "own").await;
    });
}

#[test]
fn a_setting_changed_during_the_connect_query_reaches_new_clients() {
    run_test(async {
        let (harness, _) = open().await;
        let direct = connect(harness.postgres.port, "postgres", "shop").await.unwrap();
        run(&direct, &["SELECT pg_advisory_lock(1)"]).await;
        tokio::join!(harness.client("clerk", "slow"), async {
            let blocked = "SELECT count(*) FROM pg_locks WHERE NOT granted";
            let waits = async || (value(&direct, blocked).await == "1").then_some(());
            wait_until_some("the connect query does not run", waits).await;
            run(&direct, &["ALTER DATABASE shop SET work_mem = '7MB'", "SELECT pg_advisory_unlock(1)"]).await;
        });
        wait_until_shown(harness.port, "clerk", "slow", "work_mem", "7MB").await;
    });
}

#[test]
fn drop_database_succeeds_when_one_pool_cannot_read_pg_locks() {
    run_test(async {
        let (harness, direct) = open().await;
        run(&direct, &["REVOKE SELECT ON pg_locks FROM PUBLIC"]).await;
        run(&harness.client("clerk", "postgres").await, &["SELECT 1"]).await;
        leave_idle(&harness, "shop").await;
        run(&direct, &["DROP DATABASE shop"]).await;
    });
}

#[test]
fn repeated_logins_reuse_the_server_connection_and_check_catalogs_at_most_once_a_second() {
    run_test(async {
        let harness = Harness::open("pool.size = 1", |_| {}).await;
        let pid =
            async || value(&harness.client("postgres", "postgres").await, "SELECT pg_backend_pid()").await;
        let first = pid().await;
        let checks = || harness.postgres.log().matches("pg_db_role_setting").count() as u64;
        let (begun, before) = (Instant::now(), checks());
        wait_until_some("the catalogs are not read again", async || {
            assert_eq!(pid().await, first);
            (checks() >= before + 2).then_some(())
        })
        .await;
        assert!(checks() - before <= begun.elapsed().as_secs() + 2, "at most one check a second");
    });
}

#[test]
fn alter_database_replaces_preopened_connections_and_logins_succeed_without_a_primary() {
    run_test(async {
        let mut cluster = TestCluster::open("", |_| {}).await;
        let (connected, boss) = (cluster.client(cluster.write).await, cluster.console().await);
        let warm = |servers: &crate::harness::Table| servers.find("state", "warm", "remote_pid");
        wait_until(&boss, "SHOW SERVERS", |servers| warm(servers).is_some()).await;
        let old = warm(&table(&boss, "SHOW SERVERS").await).unwrap();
        run(&connected, &["ALTER DATABASE postgres SET work_mem = '7MB'"]).await;
        wait_until_shown(cluster.write, "postgres", "postgres", "work_mem", "7MB").await;
        wait_until(&boss, "SHOW SERVERS", |servers| {
            warm(servers).is_some() && servers.find("remote_pid", &old, "state").is_none()
        })
        .await;
        wait_until_shown(cluster.read, "postgres", "postgres", "work_mem", "7MB").await;
        drop(cluster.servers.remove(0));
        // Keep logging in while several catalog checks come due. A login that waited for a server would hang.
        let begun = Instant::now();
        while begun.elapsed().as_secs() < 2 {
            cluster.client(cluster.write).await;
        }
    });
}
