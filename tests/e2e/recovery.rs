//! Recovery and promotion that take long, or cannot use SQL.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use api::requests::{CommandOutcome, FailoverBody};
use fault_matrix::fault::{self, process};
use guard::tree;
use playground::layout::PlannedNode;
use tokio_postgres::{Client, NoTls};

use crate::harness::{
    TestCluster, WAIT_TIMEOUT, run_test, tanist, try_local_sql, wait_until, wait_until_async,
};

pub fn pgdata(cluster: &TestCluster, node: &PlannedNode) -> PathBuf {
    cluster.stage.plan.node_dir(node).join("pgdata")
}

pub fn server_log(cluster: &TestCluster, node: &PlannedNode) -> String {
    std::fs::read_to_string(cluster.stage.plan.node_dir(node).join("log/postgres.log")).unwrap()
}

/// The processes of a server whose title has these words.
fn titled(cluster: &TestCluster, node: &PlannedNode, words: &str) -> Vec<i32> {
    let has =
        |pid: &i32| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|t| t.contains(words));
    tree::pids(&pgdata(cluster, node)).into_iter().filter(has).collect()
}

async fn try_connect(
    cluster: &TestCluster,
    node: &PlannedNode,
    database: &str,
) -> Result<Client, tokio_postgres::Error> {
    let mut config = tokio_postgres::Config::new();
    config.host_path(cluster.stage.plan.node_dir(node).join("run")).port(node.postgres);
    let (client, connection) = config.user("postgres").dbname(database).connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

pub async fn session(cluster: &TestCluster, node: &PlannedNode, statements: &str) -> Client {
    let client = try_connect(cluster, node, "postgres").await.unwrap();
    client.batch_execute(statements).await.unwrap();
    client
}

/// Sleeps while a fault is active, to test that nothing happens in that time.
pub async fn wait_until_it_has_lasted(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

fn lose_power(cluster: &TestCluster) {
    let nodes = &cluster.stage.plan.nodes;
    let frozen: Vec<_> = nodes
        .iter()
        .map(|n| process::freeze(&cluster.stage.pids(n).agent.into_iter().collect::<Vec<_>>()))
        .collect();
    nodes.iter().for_each(|node| fault::kill_node(&cluster.stage, node));
    drop(frozen);
    nodes.iter().for_each(|node| cluster.stage.start(node).unwrap());
}

/// Slows down WAL replay by repeatedly freezing the startup processes. Continues for `seconds` after the
/// status first shows replay progress.
async fn wait_until_replay_has_crawled(cluster: &TestCluster, seconds: u64) {
    let (began, mut shown) = (Instant::now(), None::<Instant>);
    while shown.is_none_or(|at| at.elapsed().as_secs() < seconds) {
        assert!(began.elapsed() < WAIT_TIMEOUT, "status never showed the recovery");
        let startups: Vec<i32> =
            cluster.stage.plan.nodes.iter().flat_map(|n| titled(cluster, n, ": startup")).collect();
        let frozen = process::freeze(&startups);
        tokio::time::sleep(Duration::from_millis(if startups.len() < 3 && shown.is_none() {
            20
        } else {
            250
        }))
        .await;
        let status = serde_json::to_string(&cluster.stage.status().await).unwrap();
        shown = shown.or(status.contains("replaying WAL").then(Instant::now));
        drop(frozen);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn slow_wal_replay_is_not_interrupted_while_it_progresses() {
    run_test(async {
        let cluster = TestCluster::begin("long-recovery", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        session(&cluster, &leader, "CREATE TABLE big AS SELECT generate_series(1, 2000000)").await;
        cluster.full_load().await;
        lose_power(&cluster);
        wait_until_replay_has_crawled(&cluster, 9).await;
        cluster.next_term(term).await;
        assert_eq!(cluster.term().await, term + 1, "one election is enough");
        cluster.end().await;
    });
}

#[test]
fn a_standby_that_accepts_no_login_is_promoted() {
    run_test(async {
        let cluster = TestCluster::begin("no-login", 3).await;
        cluster.full_load().await;
        // The standbys replay the lock on pg_class and hold it until they are promoted.
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let locking = session(&cluster, &leader, "BEGIN; CLUSTER pg_class USING pg_class_oid_index").await;
        let other = try_connect(&cluster, &leader, "template1").await.unwrap();
        other.batch_execute("CREATE TABLE flushes_the_lock ()").await.unwrap();
        let standby = cluster.standby().await;
        wait_until_async(async || try_local_sql(&cluster, &standby, "SELECT").is_err(), "logins to block")
            .await;
        fault::kill_node(&cluster.stage, &leader);
        drop(locking);
        cluster.next_term(term).await;
        cluster.stage.start(&leader).unwrap();
        cluster.whole().await;

        // With more than 64 subtransactions open, no standby gets a snapshot from this checkpoint.
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let savepoints = "SAVEPOINT s; INSERT INTO nested VALUES (1);".repeat(100);
        let _open =
            session(&cluster, &leader, &format!("CREATE TABLE nested (n int); COMMIT; BEGIN; {savepoints}"))
                .await;
        session(&cluster, &leader, "CHECKPOINT; CREATE TABLE after_the_checkpoint ()").await;
        for node in cluster.stage.plan.data_nodes() {
            let replayed = async || try_local_sql(&cluster, node, "SELECT FROM after_the_checkpoint").is_ok();
            wait_until_async(replayed, "the checkpoint to be replayed").await;
            session(&cluster, node, "CHECKPOINT").await;
        }
        lose_power(&cluster);
        cluster.next_term(term).await;
        let promoted =
            std::fs::read_to_string(cluster.stage.plan.node_dir(&cluster.leader().await).join("tanist.log"));
        assert!(promoted.unwrap().contains("promoting it without"), "the server accepted a login after all");
        cluster.end().await;
    });
}

#[test]
fn blocked_agent_logins_do_not_cause_a_failover() {
    run_test(async {
        let cluster = TestCluster::begin("unobserved", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let postmaster = cluster.stage.pids(&leader).postmaster;
        let working = try_connect(&cluster, &leader, "template1").await.unwrap();

        let locking = session(&cluster, &leader, "BEGIN; LOCK pg_class").await;
        assert!(fault::kill_agent(&cluster.stage, &leader));
        wait_until_it_has_lasted(8).await;
        working.batch_execute("CREATE TABLE while_locked ()").await.unwrap();
        let blocked = titled(&cluster, &leader, "[local]").len();
        assert!(blocked <= 8, "{blocked} of the agent's logins wait for the lock");
        drop(locking);

        let mut held = Vec::new();
        let fill = async |held: &mut Vec<Client>, seconds| {
            let began = Instant::now();
            while began.elapsed().as_secs() < seconds || held.len() < 180 {
                held.extend(try_connect(&cluster, &leader, "postgres").await);
            }
        };
        fill(&mut held, 1).await;
        // Freeze the guard, so that the test can occupy the killed agent's connection slots before a new
        // agent starts.
        let guard = process::freeze(&[cluster.stage.pids(&leader).guard.unwrap()]);
        assert!(fault::kill_agent(&cluster.stage, &leader));
        wait_until_async(
            async || try_connect(&cluster, &leader, "postgres").await.map(|c| held.push(c)).is_ok(),
            "a slot",
        )
        .await;
        drop(guard);
        fill(&mut held, 6).await;
        working.batch_execute("CREATE TABLE while_full ()").await.unwrap();
        drop(held);

        cluster.writes_flow().await;
        assert_eq!((cluster.term().await, cluster.stage.pids(&leader).postmaster), (term, postmaster));

        cluster.full_load().await;
        assert!(fault::freeze_postmaster(&cluster.stage, &leader));
        cluster.next_term(term).await;
        let history = tanist(&cluster, &["history", "--json"]);
        assert!(history.contains("killed PostgreSQL because its postmaster was stopped"), "{history}");
        cluster.end().await;
    });
}

#[test]
fn a_stopped_backend_causes_a_failover_only_if_it_blocks_the_wal() {
    run_test(async {
        let cluster = TestCluster::begin("wal-lock", 3).await;
        cluster.full_load().await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let postmaster = cluster.stage.pids(&leader).postmaster;
        // A backend sleeps for `commit_delay` while it holds the WAL write lock.
        let setup = "CREATE TABLE delayed (); SET commit_delay = 100000; SET commit_siblings = 0; \
            SET synchronous_commit = local";
        let client = session(&cluster, &leader, setup).await;
        let pid: i32 = client.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
        let is_killed_while_stopped = async || {
            wait_until_it_has_lasted(1).await;
            let _stopped = process::freeze(&[pid]);
            wait_until_it_has_lasted(6).await;
            cluster.stage.pids(&leader).postmaster != postmaster
        };
        assert!(!is_killed_while_stopped().await, "the backend was idle");

        let commits = "DO $$ BEGIN LOOP INSERT INTO delayed DEFAULT VALUES; COMMIT; END LOOP; END $$";
        tokio::spawn(async move { client.batch_execute(commits).await });
        wait_until_async(is_killed_while_stopped, "the blocked primary to be killed").await;
        cluster.next_term(term).await;
        cluster.end().await;
    });
}

#[test]
fn agent_repairs_its_roles_and_the_postgres_database_after_a_superuser_alters_them() {
    run_test(async {
        let mut cluster = TestCluster::begin("repair", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        cluster.load.take().unwrap().finish().await;
        let admin = try_connect(&cluster, &leader, "template1").await.unwrap();
        admin
            .batch_execute("ALTER DATABASE postgres ALLOW_CONNECTIONS false CONNECTION LIMIT 0")
            .await
            .unwrap();
        let open = "SELECT datconnlimit FROM pg_database WHERE datname = 'postgres'";
        wait_until_async(
            async || try_local_sql(&cluster, &leader, open).as_deref() == Ok("-1"),
            "the database to open",
        )
        .await;
        for statement in [
            "ALTER ROLE tanist_replication NOLOGIN NOREPLICATION PASSWORD 'other' VALID UNTIL '2001-01-01'",
            "ALTER DATABASE postgres ALLOW_CONNECTIONS false",
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'postgres'",
            "ALTER DATABASE postgres RENAME TO renamed",
            "ALTER ROLE postgres SET statement_timeout = 1",
            "ALTER ROLE postgres SET work_mem = 64; ALTER ROLE postgres SET temp_file_limit = 0",
            "ALTER ROLE postgres NOLOGIN",
            "SELECT pg_terminate_backend(pid) FROM pg_stat_replication",
            // This commit returns once a standby has reconnected and acknowledged it.
            "CREATE TABLE acknowledged ()",
        ] {
            // The agent may have opened the database again before it is renamed.
            let ran =
                tokio::time::timeout(WAIT_TIMEOUT, admin.batch_execute(statement)).await.expect(statement);
            assert!(ran.is_ok() || statement.contains("RENAME"), "{statement}: {ran:?}");
        }
        cluster.whole().await;
        assert_eq!(cluster.term().await, term);
        fault::kill_node(&cluster.stage, &leader);
        cluster.wait_until("a failover", |s| s.term > term && s.writable).await;
        cluster.stage.start(&leader).unwrap();
        cluster.whole().await;
    });
}

#[test]
fn switchover_waits_for_a_slow_checkpoint_but_not_for_queries_that_block_replay() {
    run_test(async {
        let cluster = TestCluster::begin("slow-switchover", 3).await;
        let (leader, target) = (cluster.leader().await, cluster.standby().await);
        let no_limit = ["settings", "set", "max_standby_streaming_delay=-1"];
        tanist(&cluster, &no_limit);
        let unlimited = async || {
            try_local_sql(&cluster, &target, "SHOW max_standby_streaming_delay").as_deref() == Ok("-1")
        };
        wait_until_async(unlimited, "the setting").await;
        let primary = session(&cluster, &leader, "CREATE TABLE contested ()").await;
        wait_until_async(async || try_local_sql(&cluster, &target, "TABLE contested").is_ok(), "the table")
            .await;
        let reader = session(&cluster, &target, "BEGIN; TABLE contested").await;
        primary.batch_execute("DROP TABLE contested").await.unwrap();

        let frozen = process::freeze(&titled(&cluster, &leader, ": checkpointer"));
        assert_eq!(frozen.count(), 1);
        tanist(&cluster, &["switchover", "--no-wait", "--to", target.name.as_str()]);
        wait_until_it_has_lasted(12).await;
        assert!(cluster.stage.status().await.unwrap().switchover.is_some(), "it was called off");
        drop(frozen);
        cluster
            .wait_until("the target to lead", |s| {
                s.writable && s.leader.as_deref() == Some(target.name.as_str())
            })
            .await;
        assert!(reader.batch_execute("SELECT").await.is_err(), "the reader still blocks replay");
        cluster.end().await;
    });
}

/// The externally visible stages of a promotion, in order.
#[derive(Clone, Copy, Debug)]
enum PromotionStep {
    Elected,
    PlaceholdersWritten,
    HistoryWritten,
    RecoveryEnded,
}

/// Waits until the elected server has come to `step`, and returns its node.
async fn wait_until_promotion_reaches(
    cluster: &TestCluster,
    step: PromotionStep,
    term: u64,
) -> (PlannedNode, u64) {
    let (began, client) = (Instant::now(), cluster.stage.client());
    let (node, term) = loop {
        let status = client.best(api::endpoints::status(), |s| (s.term, s.revision)).await.ok();
        let elected = status.filter(|s| s.term > term && s.phase != "revoking");
        if let Some((leader, term)) = elected.and_then(|s| Some((s.leader?, s.term))) {
            break (cluster.stage.plan.node(&leader).unwrap().clone(), term);
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "nobody was elected after term {term}");
    };
    // Elections reserve every second timeline.
    let history =
        |timeline: u64| pgdata(cluster, &node).join(format!("pg_wal/{timeline:08X}.history")).exists();
    let reached = || match step {
        PromotionStep::Elected => true,
        PromotionStep::PlaceholdersWritten => history(2 * term - 1),
        PromotionStep::HistoryWritten => history(2 * term),
        PromotionStep::RecoveryEnded => history(2 * term) && titled(cluster, &node, ": startup").is_empty(),
    };
    // Give up after 5 s, because a later term may have interrupted this promotion.
    let elected_at = Instant::now();
    wait_until(|| reached() || elected_at.elapsed().as_secs() >= 5, "the step").await;
    (node, term)
}

#[test]
fn standbys_still_replicate_after_repeatedly_aborted_promotions() {
    run_test(async {
        let mut seed: u64 = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
        let mut below = |n: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % n
        };
        let cluster = TestCluster::begin("aborted-promotions", 3).await;
        let (leader, mut term) = (cluster.leader().await, cluster.term().await);
        cluster.full_load().await;
        assert!(fault::kill_postmaster(&cluster.stage, &leader));
        let steps = [
            PromotionStep::Elected,
            PromotionStep::PlaceholdersWritten,
            PromotionStep::HistoryWritten,
            PromotionStep::RecoveryEnded,
        ];
        for round in 0..16 {
            let step = steps[(round + below(2) as usize) % steps.len()];
            let (node, elected_in) = wait_until_promotion_reaches(&cluster, step, term).await;
            term = elected_in;
            match below(3) {
                0 => drop(fault::kill_postmaster(&cluster.stage, &node)),
                1 => {
                    fault::kill_node(&cluster.stage, &node);
                    cluster.stage.start(&node).unwrap();
                }
                _ => drop(fault::kill_agent(&cluster.stage, &node)),
            }
            // Request a failover, which is refused if the fault has already ended the term.
            let ends = async || {
                let body = FailoverBody { term: Some(term), ..FailoverBody::default() };
                let _: Result<CommandOutcome, _> =
                    cluster.stage.client().send("POST", "/v1/failover", &body).await;
                cluster.stage.status().await.is_some_and(|s| s.term > term)
            };
            wait_until_async(ends, "the term to end").await;
        }
        cluster.next_term(term).await;
        cluster.whole().await;
        for node in cluster.stage.plan.data_nodes() {
            let log = server_log(&cluster, node);
            let bad = log.lines().find(|l| {
                l.contains("PANIC")
                    || l.contains("could not receive timeline history file from the primary server: ERROR")
            });
            assert_eq!(bad, None, "on {}", node.name);
        }
        cluster.end().await;
    });
}
