//! What readers see when standbys lag: never less than before and, with fresh reads, every acknowledged commit.

use std::time::{Duration, Instant};

use api::routes::Routes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_postgres::Client;

use crate::cluster::{ONE_THREAD, TestCluster, member};
use crate::follow::NAMES;
use crate::harness::{
    Postgres, WAIT_TIMEOUT, connect, raw, refused, run_test, table, wait_until, wait_until_some,
};
use crate::reads::connect_with_options;

const FRESH: &str = "-c tanist.fresh_reads=on";

struct Counter {
    cluster: TestCluster,
    /// Bypasses the proxy.
    writer: Client,
    value: i32,
}

impl Counter {
    async fn open(lines: &str) -> Self {
        let cluster = TestCluster::open(lines, |_| {}).await;
        cluster.lease(0, Some((4, 60_000)));
        let writer = cluster.servers[0].wait_until_client().await;
        writer
            .batch_execute("CREATE TABLE counter AS SELECT 0 AS n; GRANT ALL ON counter TO public")
            .await
            .unwrap();
        for standby in &cluster.servers[1..] {
            let own = standby.wait_until_client().await;
            wait_until(&own, "SELECT relname FROM pg_class WHERE relname = 'counter'", |t| {
                !t.rows.is_empty()
            })
            .await;
        }
        Self { cluster, writer, value: 0 }
    }

    async fn increment(&mut self) {
        self.writer.batch_execute("UPDATE counter SET n = n + 1").await.unwrap();
        self.value += 1;
    }

    /// The value that a reader sees, and the index of the server that answers.
    async fn read(&self, reader: &Client) -> (i32, usize) {
        let row = table(reader, "SELECT n, current_setting('port') FROM counter").await.rows.remove(0);
        let number = |column: usize| row[column].as_ref().unwrap().parse::<i32>().unwrap();
        (number(0), self.cluster.servers.iter().position(|s| i32::from(s.port) == number(1)).unwrap())
    }

    /// Reads until `server` answers with the current value, and checks that the value never falls.
    async fn read_until_at(&self, reader: &Client, server: usize, mut least: i32) {
        let begun = Instant::now();
        loop {
            let (value, at) = self.read(reader).await;
            assert!(value >= least, "server {at} shows {value} after {least}");
            if (value, at) == (self.value, server) {
                return;
            }
            least = value;
            assert!(begun.elapsed() < WAIT_TIMEOUT, "server {at} shows {value}");
        }
    }

    async fn pause(&self, standby: usize) {
        let own = self.cluster.servers[standby].wait_until_client().await;
        own.batch_execute("SELECT pg_wal_replay_pause()").await.unwrap();
        wait_until(&own, "SELECT pg_get_wal_replay_pause_state() AS s", |t| {
            t.find("s", "paused", "s").is_some()
        })
        .await;
    }

    async fn resume(&self, standby: usize) {
        let own = self.cluster.servers[standby].wait_until_client().await;
        own.batch_execute("SELECT pg_wal_replay_resume()").await.unwrap();
    }

    async fn fresh_reader(&self) -> Client {
        connect_with_options(self.cluster.read, "postgres", FRESH).await.unwrap()
    }
}

#[test]
fn reader_never_goes_back_when_it_has_to_leave_its_standby() {
    test_support::require_postgres!(14);
    run_test(async {
        let mut counter = Counter::open("pool.read_after_timeout_s = 0.2\npool.size = 1").await;
        let reader = counter.cluster.client(counter.cluster.read).await;
        let (_, home) = counter.read(&reader).await;
        let other = 3 - home;
        counter.pause(other).await;
        counter.increment().await;
        counter.read_until_at(&reader, home, 0).await;

        counter.cluster.announce_leader(4, 0, |routes| member(routes, NAMES[home]).maintenance = true);
        counter.read_until_at(&reader, 0, 1).await;
        let newcomer = counter.cluster.client(counter.cluster.read).await;
        assert_eq!(counter.read(&newcomer).await, (0, other), "it has seen nothing yet");
        counter.resume(other).await;
        counter.read_until_at(&reader, other, 1).await;

        // Now the standby is lost, so only the primary can tell what the reader may have seen.
        counter.pause(home).await;
        counter.increment().await;
        counter.read_until_at(&reader, other, 1).await;
        counter
            .cluster
            .announce_leader(4, 0, |routes| routes.members.retain(|m| m.name.as_str() != NAMES[other]));
        counter.cluster.servers[other] = Postgres::start();
        counter.read_until_at(&reader, 0, 2).await;
        counter.resume(home).await;
        counter.read_until_at(&reader, home, 2).await;
    });
}

#[test]
fn necessary_move_waits_for_a_lease_and_then_continues_without_one() {
    run_test(async {
        let mut counter = Counter::open("").await;
        counter.cluster.lease(0, None);
        let reader = counter.cluster.client(counter.cluster.read).await;
        assert_ne!(counter.read(&reader).await.1, 0);
        counter.cluster.announce_leader(4, 0, |routes| {
            for name in &NAMES[1..] {
                member(routes, name).maintenance = true;
            }
        });
        let waited = wait_until_some("the reader stays on its standby", async || {
            let begun = Instant::now();
            (counter.read(&reader).await.1 == 0).then(|| begun.elapsed())
        })
        .await;
        assert!(waited >= Duration::from_millis(500), "{waited:?}");
    });
}

#[test]
fn exported_snapshot_can_be_imported_by_any_client_of_the_pool() {
    run_test(async {
        let counter = Counter::open("").await;
        let cluster = &counter.cluster;
        let (exporter, earlier) = (cluster.client(cluster.read).await, cluster.client(cluster.read).await);
        exporter.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
        cluster.at(&earlier).await;
        let id: String =
            exporter.query_one("SELECT pg_catalog.pg_export_snapshot()", &[]).await.unwrap().get(0);
        let mut importers = vec![earlier, counter.fresh_reader().await];
        for _ in 0..3 {
            importers.push(cluster.client(cluster.read).await);
        }
        for importer in &importers {
            importer.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
            importer.batch_execute(&format!("SET TRANSACTION SNAPSHOT '{id}'")).await.unwrap();
        }
    });
}

#[test]
fn fresh_reads_see_every_commit_and_prefer_a_standby() {
    test_support::require_postgres!(14);
    run_test(async {
        let mut counter = Counter::open("").await;
        let reader = counter.fresh_reader().await;
        counter.pause(1).await;
        for _ in 0..100 {
            counter.increment().await;
            let (value, at) = counter.read(&reader).await;
            assert!(value == counter.value && at != 1, "{value} from server {at}");
        }
        counter.read_until_at(&reader, 2, counter.value).await;

        // Neither an asynchronous commit nor an open transaction has flushed its WAL.
        let open = counter.cluster.servers[0].wait_until_client().await;
        counter.writer.batch_execute("SET synchronous_commit = off").await.unwrap();
        open.batch_execute("BEGIN; CREATE TABLE pending (note text)").await.unwrap();
        for _ in 0..10 {
            counter.increment().await;
            open.batch_execute("INSERT INTO pending SELECT repeat('x', 500) FROM generate_series(1, 200)")
                .await
                .unwrap();
            counter.read_until_at(&reader, 2, counter.value).await;
        }

        counter.pause(2).await;
        counter.increment().await;
        assert_eq!(counter.read(&reader).await, (counter.value, 0));
        assert_eq!(refused(&reader, "UPDATE counter SET n = 0").await.0, "25006");
        counter.resume(1).await;
        counter.read_until_at(&reader, 1, counter.value).await;
    });
}

#[test]
fn fresh_reads_are_chosen_by_database_role_or_session() {
    test_support::require_postgres!(14);
    run_test(async {
        let lines = "database = [{ name = '*' }, { name = 'new', dbname = 'postgres', fresh_reads = true }, \
            { name = 'kept', dbname = 'postgres', mode = 'session' }]\nuser = [{ name = 'listed', fresh_reads = true }]";
        let mut counter = Counter::open(lines).await;
        let roles = "CREATE USER listed; CREATE USER altered; ALTER USER altered SET tanist.fresh_reads = on";
        counter.writer.batch_execute(roles).await.unwrap();
        for standby in [1, 2] {
            let own = counter.cluster.servers[standby].wait_until_client().await;
            wait_until(&own, "TABLE pg_db_role_setting", |t| !t.rows.is_empty()).await;
            counter.pause(standby).await;
        }
        counter.increment().await;
        let port = counter.cluster.read;
        for (user, database, sql, value) in [
            ("postgres", "postgres", "", 0),
            ("postgres", "postgres", "SET tanist.fresh_reads = on", 1),
            ("postgres", "new", "", 1),
            ("listed", "postgres", "", 1),
            ("altered", "postgres", "", 1),
        ] {
            let reader = connect(port, user, database).await.unwrap();
            reader.batch_execute(sql).await.unwrap();
            assert_eq!(counter.read(&reader).await.0, value, "{user} {database} {sql}");
        }
        for (database, options, value) in [("kept", FRESH, 1), ("new", "-c tanist.fresh_reads=off", 0)] {
            let reader = connect_with_options(port, database, options).await.unwrap();
            assert_eq!(counter.read(&reader).await.0, value, "{database} {options}");
        }
    });
}

#[test]
fn fresh_reads_hold_for_pipelines_and_pinned_clients_and_need_a_lease() {
    test_support::require_postgres!(14);
    run_test(async {
        let lines = format!("{ONE_THREAD}\npool.read_after_timeout_s = 0.3\nhold.timeout_s = 5");
        let mut counter = Counter::open(&lines).await;
        let (reader, pinned) = (counter.fresh_reader().await, counter.fresh_reader().await);
        // Each attempt that runs on the primary is undone.
        let lock = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_try_advisory_lock(1) END";
        wait_until(&pinned, lock, |t| t.rows[0][0].is_some()).await;
        let gate = counter.cluster.servers[0].wait_until_client().await;
        for standby in [1, 2] {
            counter.pause(standby).await;
        }
        // The second request arrives while the first is running, after a commit.
        let slow = reader.batch_execute("SELECT pg_sleep(0.5)");
        let next = async {
            gate.batch_execute("SELECT pg_sleep(0.1); UPDATE counter SET n = n + 1").await.unwrap();
            counter.read(&reader).await
        };
        assert_eq!(tokio::join!(slow, next).1, (1, 0));
        counter.value = 1;

        let (code, message) = refused(&pinned, "TABLE counter").await;
        assert!(code == "57014" && message.contains("TAN0866"), "{code} {message}");
        for standby in [1, 2] {
            counter.resume(standby).await;
        }
        let begun = Instant::now();
        while pinned.batch_execute("TABLE counter").await.is_err() {
            assert!(begun.elapsed() < WAIT_TIMEOUT);
        }
        assert_eq!(counter.read(&pinned).await.0, 1);

        // The lease is for term 4, so another primary may exist in term 5.
        counter.cluster.announce_leader(5, 0, |_| {});
        wait_until(&counter.cluster.console().await, "show routes", |t| t.rows[0][0].as_deref() == Some("5"))
            .await;
        assert_eq!(refused(&reader, "TABLE counter").await.0, "57P03");
    });
}

/// Sends `request`, and returns the reply up to `end`.
async fn exchange(socket: &mut TcpStream, request: &[u8], end: &[u8]) -> String {
    socket.write_all(request).await.unwrap();
    let mut reply = Vec::new();
    while !reply.ends_with(end) {
        reply.push(socket.read_u8().await.unwrap());
    }
    String::from_utf8_lossy(&reply).into_owned()
}

#[test]
fn fresh_read_that_was_prepared_without_a_sync_waits_when_it_is_executed() {
    const FLUSH: &[u8] = b"H\0\0\0\x04";
    const BIND_EXECUTE_SYNC: &[u8] = b"B\0\0\0\x0c\0\0\0\0\0\0\0\0E\0\0\0\x09\0\0\0\0\0S\0\0\0\x04";
    test_support::require_postgres!(14);
    run_test(async {
        let lines = "pool.fresh_reads = true\npool.fresh_reads_wait_s = 5\npool.read_after_timeout_s = 0.5";
        let mut counter = Counter::open(lines).await;
        let mut socket = raw(counter.cluster.read, "postgres", "postgres").await;
        let mut prepare = Vec::new();
        wire::front::parse(&mut prepare, b"", b"SELECT 'n=' || n || pg_is_in_recovery() FROM counter\0\0\0");
        prepare.extend(FLUSH);
        let begun = Instant::now();
        loop {
            exchange(&mut socket, &prepare, b"1\0\0\0\x04").await;
            counter.increment().await;
            let reply = exchange(&mut socket, BIND_EXECUTE_SYNC, b"Z\0\0\0\x05I").await;
            if reply.contains(&format!("n={}true", counter.value)) {
                break;
            }
            let is_allowed =
                reply.contains(&format!("n={}false", counter.value)) || reply.contains("TAN0866");
            assert!(is_allowed && begun.elapsed() < WAIT_TIMEOUT, "{reply}");
        }
        exchange(&mut socket, &prepare, b"1\0\0\0\x04").await;
        for standby in [1, 2] {
            counter.pause(standby).await;
        }
        counter.increment().await;
        let reply = exchange(&mut socket, BIND_EXECUTE_SYNC, b"Z\0\0\0\x05I").await;
        assert!(reply.contains("TAN0866") || reply.contains(&format!("n={}false", counter.value)), "{reply}");
    });
}

#[test]
fn read_that_waits_behind_blocked_replay_is_repeated_elsewhere() {
    test_support::require_postgres!(14);
    run_test(async {
        let mut counter = Counter::open("").await;
        let reader = counter.cluster.client(counter.cluster.read).await;
        let (_, home) = counter.read(&reader).await;
        let standby = &counter.cluster.servers[home];
        let (report, own) = (standby.wait_until_client().await, standby.wait_until_client().await);
        report.batch_execute("BEGIN; TABLE counter").await.unwrap();
        counter.writer.batch_execute("ALTER TABLE counter ADD note text").await.unwrap();
        let waiting = "SELECT pid FROM pg_locks WHERE NOT granted ORDER BY mode DESC";
        wait_until(&own, waiting, |t| t.rows.len() == 1).await;
        let stuck = tokio::spawn(async move { table(&reader, "SELECT note FROM counter").await.rows });
        wait_until(&own, waiting, |t| t.rows.len() == 2).await;
        let pid = table(&own, waiting).await.rows[0][0].as_ref().unwrap().parse().unwrap();
        let blocked = |routes: &mut Routes| {
            let obstacles = &mut member(routes, NAMES[home]).obstacles;
            (obstacles.is_replay_blocked, obstacles.waiting) = (true, vec![pid]);
        };
        counter.cluster.announce_leader(4, 0, blocked);
        assert_eq!(stuck.await.unwrap(), [[None]]);
        report.batch_execute("TABLE counter").await.expect("the report continues");
    });
}
