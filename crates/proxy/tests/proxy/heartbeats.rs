//! Heartbeats reach a waiting client between whole messages, unless the proxy is cut off.

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::cluster::{ONE_THREAD, TestCluster, member};
use crate::harness::{next_message, run_test, wait_until};

const HEARTBEAT: &[u8] = b"tanist_proxy.heartbeat\0on\0";
/// Receiving this many heartbeats takes longer than the proxy needs to detect that it is cut off from the
/// cluster.
const MANY: usize = 15;

struct RawClient(TcpStream);

impl RawClient {
    async fn start(port: u16) -> Self {
        let mut client = Self(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        client.send(b"", &[b"\0\x03\0\0user\0postgres\0database\0postgres\0", HEARTBEAT].concat()).await;
        client
    }

    async fn query(port: u16, sql: &str) -> Self {
        let mut client = Self::start(port).await;
        client.next(b'Z').await;
        client.send(b"Q", sql.as_bytes()).await;
        client
    }

    async fn send(&mut self, tag: &[u8], body: &[u8]) {
        let length = u32::try_from(body.len() + 5).unwrap().to_be_bytes();
        self.0.write_all(&[tag, &length, body, b"\0"].concat()).await.unwrap();
    }

    async fn next(&mut self, wanted: u8) -> Vec<u8> {
        next_message(&mut self.0, wanted).await
    }

    async fn expect_heartbeats(&mut self, count: usize) {
        for _ in 0..count {
            assert_eq!(self.next(b'S').await, HEARTBEAT);
        }
    }

    async fn expect_refusal(&mut self) {
        let error = String::from_utf8(self.next(b'E').await).unwrap();
        assert!(["FATAL", "57P03", "TAN0845"].iter().all(|part| error.contains(part)), "{error}");
    }
}

#[test]
fn heartbeats_continue_while_the_server_withholds_the_end_of_a_row() {
    run_test(async {
        let cluster = TestCluster::open("timeouts.query_s = 60", |_| {}).await;
        let direct = cluster.servers[0].wait_until_client().await;
        direct.batch_execute("SELECT pg_advisory_lock(2)").await.unwrap();
        let sql = "SELECT pg_advisory_xact_lock(n), repeat('x', 100000) FROM generate_series(1, 2) n";
        let mut client = RawClient::query(cluster.write, sql).await;
        client.expect_heartbeats(3).await;
        let mut limited = RawClient::query(cluster.write, "SET statement_timeout = 1000").await;
        limited.next(b'Z').await;
        limited.send(b"Q", b"SELECT pg_advisory_xact_lock(2)").await;
        assert!(String::from_utf8_lossy(&limited.next(b'E').await).contains("statement timeout"));
        // That timeout precedes the proxy's, and keeps the session.
        assert_eq!(limited.next(b'Z').await, b"I");
        drop(direct);
        assert!(client.next(b'D').await.ends_with(&vec![b'x'; 100_000]));
        assert_eq!(client.next(b'C').await, b"SELECT 2\0");
    });
}

#[test]
fn clients_wait_during_an_election_and_are_refused_in_a_minority_partition() {
    run_test(async {
        let mut cluster = TestCluster::open(ONE_THREAD, |_| {}).await;
        let (local, console) = (cluster.client(cluster.write).await, cluster.console().await);
        cluster.announce_leader(5, 0, |routes| routes.leader = None);
        wait_until(&console, "SHOW ROUTES", |table| table.find("term", "5", "term").is_some()).await;
        // A loopback client without heartbeats has no other proxy, so it is held throughout.
        let local = tokio::spawn(async move { local.batch_execute("SELECT 1").await.unwrap() });
        let mut held = RawClient::query(cluster.write, "SELECT 1").await;
        held.expect_heartbeats(MANY).await;

        cluster.announce_leader(5, 0, |routes| {
            routes.leader = None;
            ["n1", "n3"].iter().for_each(|name| member(routes, name).unreachable = true);
        });
        held.expect_refusal().await;
        RawClient::start(cluster.write).await.expect_refusal().await;
        RawClient::query(cluster.read, "SELECT 1").await.next(b'C').await;

        cluster.announce_leader(6, 0, |_| {});
        local.await.unwrap();
    });
}
