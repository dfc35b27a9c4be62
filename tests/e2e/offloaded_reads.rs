//! What clients of the read port see through two proxies, while standbys lag, are stopped and are promoted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::sync::Mutex;
use tokio::task::JoinSet;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_local_sql, wait_until};
use crate::proxy::client;
use crate::recovery::session;
use crate::shutdown::add_local_proxy;

const FRESH: &str = "options=-c%20tanist.fresh_reads%3Don";
const READ: &str = "SELECT n, pg_is_in_recovery() FROM counter";

/// Checks every read against the value of a counter that only grows.
#[derive(Default)]
struct Checker {
    acknowledged: AtomicI64,
    reads: AtomicU64,
    fresh_on_standby: AtomicU64,
    /// While this is set, a transaction may fail.
    has_fault: AtomicBool,
    wrong: Mutex<Vec<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Plain,
    Fresh,
    /// Holds a snapshot for a moment, for which replay must wait without `hot_standby_feedback`.
    Transaction,
}

async fn value(client: &Client, text: &str) -> Result<(i64, bool), tokio_postgres::Error> {
    let rows = client.simple_query(text).await?;
    let row = rows.iter().find_map(|it| if let SimpleQueryMessage::Row(row) = it { Some(row) } else { None });
    Ok((row.unwrap().get(0).unwrap().parse().unwrap(), row.unwrap().get(1) == Some("t")))
}

impl Checker {
    async fn write(self: Arc<Self>, url: String) {
        let writer = client(&url).await;
        loop {
            let text = "UPDATE counter SET n = n + 1, note = repeat('x', 500) RETURNING n, false";
            if let Ok((n, _)) = value(&writer, text).await {
                self.acknowledged.fetch_max(n, Ordering::SeqCst);
            }
            let _ = writer.batch_execute("SELECT pg_sleep(0.02)").await;
        }
    }

    async fn read(self: Arc<Self>, url: String, kind: Kind) {
        let (reader, mut seen) = (client(&url).await, 0);
        loop {
            let (acknowledged, may_fail) = (self.acknowledged.load(Ordering::SeqCst), self.has_fault());
            match read_once(&reader, kind).await {
                Ok((n, is_standby)) => {
                    // A standby can show a commit that the primary has not acknowledged yet.
                    let least = if kind == Kind::Fresh {
                        acknowledged
                    } else if is_standby {
                        seen
                    } else {
                        seen.min(acknowledged)
                    };
                    if n < least {
                        self.wrong
                            .lock()
                            .push(format!("{kind:?} read {n} after {least}; standby: {is_standby}"));
                    }
                    seen = n;
                    self.reads.fetch_add(1, Ordering::Relaxed);
                    self.fresh_on_standby
                        .fetch_add(u64::from(kind == Kind::Fresh && is_standby), Ordering::Relaxed);
                }
                Err(_) if !reader.is_closed() && (may_fail || self.has_fault()) => {
                    let _ = reader.batch_execute("ROLLBACK").await;
                }
                Err(why) => return self.wrong.lock().push(format!("{kind:?} failed: {why:?}")),
            }
        }
    }

    fn has_fault(&self) -> bool {
        self.has_fault.load(Ordering::SeqCst)
    }

    /// Waits for more commits and reads, and checks all so far.
    async fn after(&self, event: &str) {
        let (commits, reads) = (self.acknowledged.load(Ordering::SeqCst), self.reads.load(Ordering::Relaxed));
        let has_progress = || {
            assert_eq!(*self.wrong.lock(), [""; 0], "after {event}");
            self.acknowledged.load(Ordering::SeqCst) > commits + 30
                && self.reads.load(Ordering::Relaxed) > reads + 100
        };
        wait_until(has_progress, event).await;
    }
}

async fn read_once(reader: &Client, kind: Kind) -> Result<(i64, bool), tokio_postgres::Error> {
    if kind != Kind::Transaction {
        return value(reader, &format!("{READ}, pg_sleep(0.02)")).await;
    }
    reader.batch_execute("BEGIN; SELECT pg_sleep(0.1) FROM counter").await?;
    let result = value(reader, &format!("{READ}, pg_sleep(0.1)")).await?;
    reader.batch_execute("COMMIT").await?;
    Ok(result)
}

/// A report blocks replay. `status` names it, other readers continue, and it is not disturbed.
async fn long_report(cluster: &TestCluster, checker: &Checker) {
    let (leader, standby) = (cluster.leader().await, cluster.standby().await);
    let report = session(cluster, &standby, "SET application_name = 'report'; BEGIN; TABLE counter").await;
    let (pid, _) = value(&report, "SELECT pg_backend_pid(), false").await.unwrap();
    local_sql(cluster, &leader, "ALTER TABLE counter ADD extra int");
    let is_named = |problem: &cluster::Problem| {
        problem.code == "TAN0764" && problem.what.contains(&format!("process {pid} "))
    };
    cluster.wait_until("the report in the status", |status| status.problems.iter().any(is_named)).await;
    checker.after("a long report").await;
    report.batch_execute("COMMIT").await.expect("the report may finish");
    cluster.wait_until("the end of the report", |status| !status.problems.iter().any(is_named)).await;
}

#[test]
fn readers_see_no_old_data_and_no_error_in_planned_work() {
    run_test(async {
        let cluster =
            TestCluster::begin_behind_proxy_with("offloaded-reads", |options| options.nodes = Some(4)).await;
        let (host, spare) =
            (cluster.stage.plan.node("n2").unwrap().clone(), cluster.stage.plan.node("n4").unwrap().clone());
        assert_eq!(local_sql(&cluster, &host, "SHOW hot_standby_feedback"), "on");
        tanist(&cluster, &["settings", "set", "hot_standby_feedback=off", "switchover_grace_ms=8000"]);
        let urls = [cluster.stage.document().write_url, add_local_proxy(&cluster, &host).await.1];
        client(&urls[0])
            .await
            .batch_execute("CREATE TABLE counter AS SELECT 0::int8 AS n, '' AS note")
            .await
            .unwrap();
        let has_table = |node| try_local_sql(&cluster, node, READ).is_ok();
        wait_until(|| cluster.stage.plan.data_nodes().all(has_table), "the table").await;

        let (checker, mut clients) = (Arc::<Checker>::default(), JoinSet::new());
        clients.spawn(checker.clone().write(urls[0].clone()));
        for url in &urls {
            let read_url =
                url.replacen("/postgres", "/postgres%40ro", 2).replacen("//postgres%40ro", "//postgres", 1);
            let fresh_url = format!("{read_url}{}{FRESH}", if url.contains('?') { '&' } else { '?' });
            clients.spawn(checker.clone().read(fresh_url, Kind::Fresh));
            for kind in [Kind::Plain, Kind::Transaction, Kind::Transaction] {
                clients.spawn(checker.clone().read(read_url.clone(), kind));
            }
        }
        checker.after("the start").await;
        for to in ["n3", "n1"] {
            tanist(&cluster, &["switchover", "--to", to]);
            cluster.whole().await;
            checker.after("a switchover").await;
        }
        tanist(&cluster, &["restart", "n3", "--yes"]);
        checker.after("a restart").await;
        kill(Pid::from_raw(cluster.stage.pids(&spare).guard.unwrap()), Signal::SIGTERM).unwrap();
        wait_until(|| cluster.stage.pids(&spare).guard.is_none(), "the guard to end").await;
        cluster.stage.start(&spare).unwrap();
        cluster.whole().await;
        checker.after("a stop").await;

        // Transaction blocks that began before the report's lock can conflict with replay themselves.
        checker.has_fault.store(true, Ordering::SeqCst);
        tanist(&cluster, &["settings", "set", "hot_standby_feedback=on"]);
        local_sql(&cluster, &host, "SELECT pg_wal_replay_pause()");
        checker.after("paused replay").await;
        local_sql(&cluster, &host, "SELECT pg_wal_replay_resume()");
        long_report(&cluster, &checker).await;
        cluster.lose_leader().await;
        cluster.whole().await;
        checker.after("a failover").await;
        checker.has_fault.store(false, Ordering::SeqCst);

        if cluster.leader().await.name == spare.name {
            tanist(&cluster, &["switchover", "--to", "n3"]);
        }
        tanist(&cluster, &["member", "remove", "n4", "--yes"]);
        checker.after("a removal").await;
        assert!(checker.fresh_on_standby.load(Ordering::Relaxed) > 0);
        clients.shutdown().await;
    });
}
