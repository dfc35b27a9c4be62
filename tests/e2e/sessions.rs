//! Listeners, lock holders and clients with an outdated password, while the primary changes.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster::state::Switchover;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_postgres::error::SqlState;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls};

use crate::harness::{
    TestCluster, end_without_client_errors, run_test, tanist, try_local_sql, try_tanist, wait_until,
    wait_until_async,
};
use crate::proxy::client;
use crate::shutdown::add_local_proxy;

const LOCKS: &str = "SELECT pg_advisory_lock(-7), pg_advisory_lock(-7), pg_advisory_lock_shared(-1, 2)";
const NOTIFY: &str = "INSERT INTO sent DEFAULT VALUES RETURNING pg_notify('Jobs \"é\"', id::text)";

struct Listener {
    client: Client,
    received: Arc<Mutex<Vec<i32>>>,
    /// Why the connection has ended.
    error: Arc<Mutex<Option<tokio_postgres::Error>>>,
}

impl Listener {
    async fn connect(url: &str) -> Self {
        let (client, mut connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
        let received = Arc::<Mutex<Vec<i32>>>::default();
        let error = Arc::<Mutex<Option<_>>>::default();
        let (all, last) = (received.clone(), error.clone());
        tokio::spawn(async move {
            while let Some(message) = poll_fn(|cx| connection.poll_message(cx)).await {
                match message {
                    Ok(AsyncMessage::Notification(notification)) => {
                        all.lock().unwrap().push(notification.payload().parse().unwrap());
                    }
                    Ok(_) => {}
                    Err(why) => return *last.lock().unwrap() = Some(why),
                }
            }
        });
        client.batch_execute("CREATE TABLE sent (id serial); LISTEN \"Jobs \"\"é\"\"\"").await.unwrap();
        Self { client, received, error }
    }

    async fn has_received_all(&self) -> bool {
        let sent = self.client.query_one("SELECT array_agg(id ORDER BY id) FROM sent", &[]).await;
        sent.is_ok_and(|sent| sent.get::<_, Vec<i32>>(0) == *self.received.lock().unwrap())
    }
}

async fn is_true(client: &Client, expression: &str) -> bool {
    client.query_one(&format!("SELECT {expression}"), &[]).await.unwrap().get(0)
}

/// A listener, a lock holder, and a client that waits for that lock.
pub struct PinnedClients {
    listener: Listener,
    holder: Client,
    waiting: JoinHandle<Result<u64, tokio_postgres::Error>>,
}

impl PinnedClients {
    pub async fn connect(url: &str) -> Self {
        let (listener, holder, waiter) = (Listener::connect(url).await, client(url).await, client(url).await);
        holder.batch_execute(LOCKS).await.unwrap();
        holder
            .batch_execute("SET default_transaction_isolation = serializable; SET app.role = 'leader'")
            .await
            .unwrap();
        let waiting = tokio::spawn(async move { waiter.execute("SELECT pg_advisory_lock(-7)", &[]).await });
        Self { listener, holder, waiting }
    }

    /// Runs `event` while `rival` sends notifications and tries to take the locks. Then checks that the clients
    /// have lost nothing.
    pub async fn outlast(self, rival: &Client, event: impl Future<Output = ()>) {
        let Self { listener, holder, waiting } = self;
        let compete = async {
            loop {
                rival.batch_execute(NOTIFY).await.unwrap();
                assert!(!is_true(rival, "pg_try_advisory_lock(-7) OR pg_try_advisory_lock(-1, 2)").await);
            }
        };
        tokio::select! { () = compete => {}, () = event => {} }
        assert!(!listener.client.is_closed(), "the listener was disconnected: {:?}", listener.error.lock());
        wait_until_async(async || listener.has_received_all().await, "every notification, once and in order")
            .await;
        assert!(is_true(&holder, "current_setting('app.role') = 'leader' AND pg_advisory_unlock(-7)").await);
        assert!(!waiting.is_finished());
        assert!(is_true(&holder, "pg_advisory_unlock(-7) AND pg_advisory_unlock_shared(-1, 2)").await);
        waiting.await.unwrap().unwrap();
    }
}

#[test]
fn listen_and_advisory_locks_survive_switchovers() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("moved-sessions").await;
        cluster.full_load().await;
        let url = cluster.stage.document().write_url;
        let (_, other_proxy) = add_local_proxy(&cluster, &cluster.standby().await).await;
        let movable = PinnedClients::connect(&url).await;
        let rival = client(&other_proxy).await;
        let pinned = client(&other_proxy).await;
        pinned.batch_execute("CREATE TEMP TABLE scratch ()").await.unwrap();
        for command in [&["status"][..], &["switchover", "--dry-run"]] {
            let lists_it = || try_tanist(&cluster, command).is_ok_and(|text| text.contains("temporary"));
            wait_until(lists_it, "the pinned client of a member's proxy").await;
        }
        drop(pinned);
        let switch = async {
            for _ in 0..3 {
                cluster.hand_over().await;
                cluster.whole().await;
            }
        };
        movable.outlast(&rival, switch).await;
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn a_session_that_cannot_be_moved_safely_is_disconnected() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("unmoved-sessions").await;
        let (url, target) = (cluster.stage.document().write_url, cluster.standby().await);
        let direct = direct_url(&cluster, &target);
        let (listener, holder, on_target) =
            (Listener::connect(&url).await, client(&url).await, client(&direct).await);
        for client in [&holder, &on_target] {
            client.batch_execute(LOCKS).await.unwrap();
        }
        // This notification commits right after the promotion, without waiting for a standby.
        let early = format!(
            "DO $$ DECLARE result text; BEGIN WHILE pg_is_in_recovery() LOOP PERFORM pg_sleep(0.001); END LOOP; COMMIT; \
             SET LOCAL synchronous_commit = off; {NOTIFY} INTO result; END $$"
        );
        let notified = tokio::spawn(async move { on_target.batch_execute(&early).await });
        start_switchover(&cluster, &["--to", target.name.as_str()]).await;
        notified.await.unwrap().unwrap();
        wait_until(|| holder.is_closed(), "the end of the second holder").await;
        wait_until_async(
            async || listener.client.is_closed() || listener.has_received_all().await,
            "no silent loss",
        )
        .await;
        cluster.whole().await;

        let holder = client(&url).await;
        holder.batch_execute("SELECT pg_advisory_lock(8)").await.unwrap();
        cluster.lose_leader().await;
        wait_until(|| holder.is_closed(), "the end of a holder after a crash").await;
        cluster.end().await;
    });
}

fn direct_url(cluster: &TestCluster, node: &PlannedNode) -> String {
    let proxy_port = format!(":{}", cluster.stage.plan.proxy.unwrap().write);
    cluster.stage.document().write_url.replace(&proxy_port, &format!(":{}", node.postgres))
}

/// Waits until the backend that `pid` selects is idle, and suspends it.
async fn suspend_backend(on: &Client, pid: &str) -> Pid {
    let idle =
        format!("FROM pg_stat_activity WHERE state = 'idle' AND wait_event = 'ClientRead' AND pid = ({pid})");
    wait_until_async(async || is_true(on, &format!("count(*) = 1 {idle}")).await, "an idle backend").await;
    let pid = Pid::from_raw(on.query_one(&format!("SELECT pid {idle}"), &[]).await.unwrap().get(0));
    kill(pid, Signal::SIGSTOP).unwrap();
    pid
}

async fn resume_after(delay_ms: u64, backend: Pid) {
    let end = Instant::now() + Duration::from_millis(delay_ms);
    wait_until(|| Instant::now() >= end, "the end of the backend's suspension").await;
    kill(backend, Signal::SIGCONT).unwrap();
}

/// Switches over while each step of moving the only listener takes longer than the default grace period allows, as
/// on a busy host.
async fn switch_over_slowly(cluster: &TestCluster) {
    let (source, target, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
    let on_source = client(&direct_url(cluster, &source)).await;
    let on_target = client(&direct_url(cluster, &target)).await;
    let lingering = client(&direct_url(cluster, &source)).await;
    let pid: i32 = lingering.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    let slow = client(&cluster.stage.document().write_url).await;
    slow.batch_execute("BEGIN").await.unwrap();
    start_switchover(cluster, &["--to", target.name.as_str(), "--grace", "30s"]).await;

    let marked = format!("SELECT pid FROM pg_locks WHERE classid = {}", Switchover::MOVE_LOCK.0);
    let arriving = suspend_backend(&on_target, &marked).await;
    let leaving = suspend_backend(&on_source, &marked).await;
    let exiting = suspend_backend(&on_source, &pid.to_string()).await;
    slow.batch_execute("COMMIT").await.unwrap();
    wait_until(|| on_source.is_closed(), "the termination of the other clients").await;
    resume_after(1000, exiting).await;
    wait_until(|| lingering.is_closed(), "the exit of the last other client").await;
    resume_after(1000, leaving).await;
    wait_until(|| kill(leaving, None).is_err(), "the primary's shutdown").await;
    // The target's periodic repair of Tanist's roles, which commits, falls due in this time.
    resume_after(2500, arriving).await;
    cluster.next_term(term).await;
}

async fn start_switchover(cluster: &TestCluster, flags: &[&str]) {
    let command = [&["switchover", "--no-wait"], flags].concat();
    wait_until(|| try_tanist(cluster, &command).is_ok(), "a standby that is ready").await;
}

#[test]
fn switchover_with_a_longer_grace_period_lets_a_transaction_finish_and_can_be_canceled() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("grace").await;
        assert!(try_tanist(&cluster, &["switchover", "--grace", "1h"]).unwrap_err().contains("30 s"));
        assert!(
            try_tanist(&cluster, &["settings", "set", "switchover_grace_ms=0"]).unwrap_err().contains("30 s")
        );
        let (url, term) = (cluster.stage.document().write_url, cluster.term().await);
        let (listener, slow) = (Listener::connect(&url).await, client(&url).await);
        listener.client.batch_execute(LOCKS).await.unwrap();
        let marks = format!("EXISTS (SELECT FROM pg_locks WHERE classid = {})", Switchover::MOVE_LOCK.0);
        slow.batch_execute("BEGIN").await.unwrap();
        for (setting, flags) in [("", &["--grace", "30s"][..]), ("30s", &[])] {
            tanist(&cluster, &["settings", "set", &format!("switchover_grace_ms={setting}")]);
            start_switchover(&cluster, flags).await;
            wait_until_async(async || is_true(&slow, &marks).await, "the start of the move").await;
            slow.batch_execute(&format!("SELECT pg_sleep(1.5); {NOTIFY}")).await.unwrap();
            if setting.is_empty() {
                tanist(&cluster, &["switchover", "--cancel"]);
                assert!(!is_true(&listener.client, &marks).await);
            }
        }
        slow.batch_execute("COMMIT").await.unwrap();
        cluster.next_term(term).await;
        wait_until_async(async || listener.has_received_all().await, "both notifications").await;

        cluster.whole().await;
        switch_over_slowly(&cluster).await;
        slow.batch_execute(NOTIFY).await.unwrap();
        listener.client.batch_execute("SELECT 1").await.unwrap();
        wait_until_async(async || listener.has_received_all().await, "the third notification").await;
        let unlock = "pg_advisory_unlock(-7)";
        assert!(is_true(&listener.client, &format!("{unlock} AND {unlock} AND NOT {unlock}")).await);

        // The period also leaves time to move many sessions, each of which needs a login.
        let mut holders = Vec::new();
        for key in 100..220 {
            let holder = client(&url).await;
            holder.batch_execute(&format!("SELECT pg_advisory_lock({key})")).await.unwrap();
            holders.push((key, holder));
        }
        cluster.whole().await;
        cluster.hand_over().await;
        for (key, holder) in holders {
            assert!(is_true(&holder, &format!("pg_advisory_unlock({key})")).await);
        }
        cluster.end().await;
    });
}

pub async fn log_in(url: &str, password: &str) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) =
        url.parse::<Config>()?.user("Café app").password(password).connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Opens a replication connection, and runs `sql` once the proxy has fetched the verifier. Returns psql's output.
async fn replicate_around(port: u16, password: &str, admin: &Client, sql: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = format!(
        "host=127.0.0.1 port={} user='Café app' password={password} dbname=postgres replication=database sslmode=disable",
        listener.local_addr().unwrap().port()
    );
    let psql = tokio::process::Command::new("psql").args(["-Xw", &target, "-c", "SELECT 1"]).output();
    let (mut client, _) = listener.accept().await.unwrap();
    let mut proxy = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let ((mut from_proxy, mut to_proxy), mut first) = (proxy.split(), [0]);
    tokio::select! {
        ended = tokio::io::copy(&mut client, &mut to_proxy) => panic!("psql has disconnected: {ended:?}"),
        _ = from_proxy.peek(&mut first) => admin.batch_execute(sql).await.unwrap(),
    }
    let _ = tokio::io::copy_bidirectional(&mut client, &mut proxy).await;
    format!("{:?}", psql.await.unwrap())
}

#[test]
fn only_a_trusted_proxy_keeps_its_clients_through_a_password_change_and_a_switchover() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("password-change").await;
        let standalone = cluster.stage.document().write_url;
        let (port, member) = add_local_proxy(&cluster, &cluster.standby().await).await;
        let admin = client(&standalone).await;
        admin.batch_execute("CREATE ROLE \"Café app\" LOGIN PASSWORD 'a'").await.unwrap();
        let is_relayed = "inet_client_addr() = '127.84.65.78' AND session_user = 'Café app'";
        let first = cluster.leader().await;
        for (old, new, is_granted) in [("a", "b", false), ("b", "c", true)] {
            let (trusted, other) =
                (log_in(&member, old).await.unwrap(), log_in(&standalone, old).await.unwrap());
            admin.batch_execute(&format!("ALTER ROLE \"Café app\" PASSWORD '{new}'")).await.unwrap();
            assert_eq!(log_in(&member, old).await.err().unwrap().code(), Some(&SqlState::INVALID_PASSWORD));
            cluster.hand_over().await;
            // Warm connections may have logged in before the password change. The former primary has none.
            cluster.whole().await;
            tanist(&cluster, &["switchover", "--to", first.name.as_str(), "--yes"]);
            assert!(is_true(&trusted, is_relayed).await);
            assert!(trusted.batch_execute("SET SESSION AUTHORIZATION postgres").await.is_err());
            if is_granted {
                assert!(is_true(&other, is_relayed).await);
            } else {
                let error = other.batch_execute("SELECT 1").await.unwrap_err();
                assert!(error.as_db_error().unwrap().message().contains("trusted_proxies"), "{error:?}");
                tanist(&cluster, &["settings", "set", "trusted_proxies=proxy-1"]);
            }
            log_in(&member, new).await.unwrap();
            wait_until_async(async || !is_true(&trusted, is_relayed).await, "direct connections").await;
            cluster.whole().await;
        }
        let (former, idle) = (log_in(&member, "c").await.unwrap(), log_in(&member, "c").await.unwrap());
        let recreate =
            "ALTER ROLE \"Café app\" RENAME TO former; CREATE ROLE \"Café app\" LOGIN PASSWORD 'd'";
        admin.batch_execute(recreate).await.unwrap();
        let terminate = "count(pg_terminate_backend(pid)) = 0 FROM pg_stat_activity WHERE usename = 'former'";
        wait_until_async(async || is_true(&admin, terminate).await, "an empty pool").await;
        let error = former.batch_execute("SELECT 1").await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::INVALID_PASSWORD), "{error:?}");
        let current = log_in(&member, "d").await.unwrap();
        let error = idle.batch_execute("SELECT 1").await.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::INVALID_PASSWORD), "{error:?}");
        assert!(is_true(&current, "session_user = 'Café app'").await);
        // A warm connection that logs in during the next change would find the password outdated, and the client
        // would be refused before its role is checked.
        let is_connected = "SELECT count(*) > 0 FROM pg_stat_activity WHERE usename = 'Café app'";
        for node in cluster.stage.plan.data_nodes() {
            let is_warm = async || try_local_sql(&cluster, node, is_connected).as_deref() == Ok("t");
            wait_until_async(is_warm, "the warm connections").await;
        }
        let recreate =
            "ALTER ROLE \"Café app\" RENAME TO second; CREATE USER \"Café app\" REPLICATION PASSWORD 'e'";
        let answer = replicate_around(port, "d", &admin, recreate).await;
        assert!(answer.contains("is still the role"), "{answer}");
        end_without_client_errors(cluster).await;
    });
}
