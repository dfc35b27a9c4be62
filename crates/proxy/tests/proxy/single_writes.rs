//! Writes outside a transaction block, which the proxy wraps in one to learn their outcome.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::{TestCluster, member};
use crate::harness::{Table, WAIT_TIMEOUT, connect, raw, run_test, wait_until, wait_until_some};
use crate::semantics::run;

const CONFIG: &str = "pool.resolve_autocommit = true
    database = [{ name = 'postgres' }, { name = 'quick', dbname = 'postgres', resolve_autocommit = false }]
    user = [{ name = 'hasty', resolve_autocommit = false }]";
const SCHEMA: &str = "CREATE TABLE t (n int); CREATE USER hasty SUPERUSER;
    CREATE USER altered SUPERUSER; ALTER USER altered SET tanist_proxy.resolve_autocommit = false;
    CREATE FUNCTION slow() RETURNS int LANGUAGE plpgsql
    AS $$BEGIN RAISE NOTICE 'begun'; PERFORM pg_advisory_xact_lock(1); RETURN 1; END$$";

#[test]
fn a_write_is_wrapped_unless_its_client_opts_out_and_sends_its_notices_at_once() {
    run_test(async {
        let cluster = TestCluster::open(CONFIG, |_| {}).await;
        let admin = cluster.servers[0].wait_until_client().await;
        run(&admin, &[SCHEMA, "SELECT pg_advisory_lock(1)"]).await;
        let commits = || cluster.servers[0].log().matches("statement: COMMIT").count();
        for (user, database, setup, wrapped) in [
            ("postgres", "postgres", "", 2),
            ("hasty", "postgres", "", 0),
            ("postgres", "quick", "", 0),
            ("postgres options='-c tanist_proxy.resolve_autocommit=off'", "postgres", "", 0),
            ("postgres", "postgres", "SET tanist_proxy.resolve_autocommit = off", 0),
            ("postgres", "postgres", "SET tanist_proxy.resolve_autocommit = off; RESET ALL", 2),
            ("altered", "postgres", "", 0),
            ("altered options='-c tanist_proxy.resolve_autocommit=on'", "postgres", "", 2),
            ("hasty", "postgres", "SET tanist_proxy.resolve_autocommit = on", 0),
            ("altered", "postgres", "SET tanist_proxy.resolve_autocommit = on", 2),
        ] {
            let client = connect(cluster.write, user, database).await.unwrap();
            run(&client, &[setup]).await;
            let before = commits();
            run(
                &client,
                &[
                    "DELETE FROM t",
                    "WITH w AS (DELETE FROM t RETURNING n) TABLE w",
                    "WITH w AS (TABLE t) TABLE w",
                ],
            )
            .await;
            assert_eq!(commits() - before, wrapped, "{user} {database} {setup}");
        }

        let mut socket = raw(cluster.write, "postgres", "postgres").await;
        let mut query = Vec::new();
        wire::front::query(&mut query, b"INSERT INTO t VALUES (slow()) RETURNING n");
        socket.write_all(&query).await.unwrap();
        let first = tokio::time::timeout(WAIT_TIMEOUT, socket.read_u8()).await;
        assert_eq!(first.unwrap().unwrap(), wire::back::NOTICE);
    });
}

/// Stands in for a packet's time on the network.
async fn wait_until_delivered(delay: Duration) {
    tokio::time::sleep(delay).await;
}

async fn relay_with_delay(listener: TcpListener, server: String, delay: Duration) {
    loop {
        let (mut from_proxy, mut to_proxy) = listener.accept().await.unwrap().0.into_split();
        let (mut from_server, mut to_server) = TcpStream::connect(&server).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_proxy).await });
        tokio::spawn(async move {
            let mut buffer = vec![0; 8192];
            while let Ok(count @ 1..) = from_proxy.read(&mut buffer).await {
                wait_until_delivered(delay).await;
                let _ = to_server.write_all(&buffer[..count]).await;
            }
        });
    }
}

#[test]
fn the_proxy_reports_the_round_trip_to_a_distant_primary() {
    run_test(async {
        let mut cluster = TestCluster::open(CONFIG, |_| {}).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = listener.local_addr().unwrap();
        tokio::spawn(relay_with_delay(listener, cluster.servers[0].address(), Duration::from_millis(20)));
        cluster.announce_leader(5, 0, |routes| member(routes, "n1").postgres = relay.to_string());
        let has_moved =
            |routes: &Table| routes.rows.iter().flatten().flatten().any(|value| *value == relay.to_string());
        wait_until(&cluster.console().await, "SHOW ROUTES", has_moved).await;
        let client = cluster.client(cluster.write).await;
        run(&client, &[SCHEMA]).await;
        assert_eq!(
            wait_until_some("no report", async || cluster.proxy_status()).await.write_round_trip_ms,
            None
        );
        run(&client, &["DELETE FROM t"; 20]).await;
        let ms = wait_until_some("no latency", async || cluster.proxy_status()?.write_round_trip_ms).await;
        assert!(ms >= 20, "{ms}");
    });
}
