//! A promotion without an election loses nothing unasked, and leaves a way forward.

use fault_matrix::fault;
use playground::layout::PlannedNode;
use postgres::RunAs;
use postgres::command::{command, run};

use crate::damaged_wal::{follow_advice, has_problem, hold_back, roles};
use crate::harness::{
    REWIND, TestCluster, local_sql, pg_bin, run_test, tanist, try_local_sql, try_tanist, wait_until,
    wait_until_async,
};

const NOTES: &str = "SELECT string_agg(note, ',' ORDER BY note) FROM orders";

async fn pg_ctl(cluster: &TestCluster, node: &PlannedNode, verb: &str, wait: &str) -> bool {
    let args = [verb, wait, "--pgdata=pgdata", "--log=pgdata/by-hand.log"].map(String::from);
    let (program, dir) = (cluster.stage.plan.pg_bin.join("pg_ctl"), cluster.stage.plan.node_dir(node));
    run("pg_ctl", command(&program, &args, RunAs::for_server().unwrap(), &dir)).await.is_ok()
}

/// PostgreSQL's means of promotion.
#[derive(Clone, Copy)]
enum Means {
    PgCtl,
    Function,
    /// Needs the setting `promotion=trigger_file`.
    TriggerFile,
}

/// Requests a promotion, with `pg_ctl` if this version lacks the means.
async fn promote(cluster: &TestCluster, node: &PlannedNode, means: Means) {
    let major = test_support::pg_major(&pg_bin());
    match means {
        Means::Function if major >= 12 => drop(try_local_sql(cluster, node, "SELECT pg_promote(false)")),
        Means::TriggerFile if major < 16 => {
            std::fs::write(cluster.stage.plan.node_dir(node).join("pgdata/tanist.promote"), "").unwrap();
        }
        _ => assert!(pg_ctl(cluster, node, "promote", "--no-wait").await),
    }
}

/// Stops Tanist on `node`, starts and promotes its server, and commits `note`. The server keeps running.
async fn commit_by_hand(cluster: &TestCluster, node: &PlannedNode, means: Means, note: &str) {
    fault::kill_node(&cluster.stage, node);
    wait_until_async(async || pg_ctl(cluster, node, "start", "--wait").await, "a start by hand").await;
    promote(cluster, node, means).await;
    wait_until(|| local_sql(cluster, node, "SELECT pg_is_in_recovery()") == "f", "the promotion").await;
    local_sql(
        cluster,
        node,
        &format!("SET synchronous_commit = local; INSERT INTO orders VALUES ('{note}')"),
    );
}

async fn expect_notes(cluster: &TestCluster, notes: &str) {
    cluster.whole().await;
    for node in cluster.stage.plan.data_nodes() {
        wait_until(|| try_local_sql(cluster, node, NOTES).as_deref() == Ok(notes), notes).await;
    }
}

async fn begin(name: &str) -> TestCluster {
    let mut cluster = TestCluster::begin(name, 3).await;
    cluster.load.take().unwrap().finish().await;
    local_sql(&cluster, &cluster.leader().await, "CREATE TABLE orders AS SELECT text 'a' AS note");
    cluster
}

#[test]
fn manually_promoted_standby_is_rewound_unless_it_has_committed() {
    run_test(async {
        let cluster = begin("promoted-beside").await;
        let ([_, one, other], term) = (roles(&cluster).await, cluster.term().await);
        let major = test_support::pg_major(&pg_bin());
        let since = cluster.revision().await;
        promote(&cluster, &one, Means::PgCtl).await;
        assert!(cluster.wait_until_rejoined(&one, since).await.contains(REWIND));
        if major >= 12 {
            let since = cluster.revision().await;
            promote(&cluster, &other, Means::Function).await;
            cluster.wait_until_rejoined(&other, since).await;
        }
        if major < 16 {
            tanist(&cluster, &["settings", "set", "promotion=trigger_file"]);
            let is_set = || {
                try_local_sql(&cluster, &one, "SHOW promote_trigger_file").is_ok_and(|name| !name.is_empty())
            };
            wait_until(|| major < 12 || is_set(), "the setting").await;
            let since = cluster.revision().await;
            promote(&cluster, &one, Means::TriggerFile).await;
            cluster.wait_until_rejoined(&one, since).await;
        }
        cluster.whole().await;

        commit_by_hand(&cluster, &one, Means::TriggerFile, "manual").await;
        cluster.stage.start(&one).unwrap();
        let is_quarantined = |problem: &cluster::Problem| problem.advice.contains("tanist reinit");
        let status = cluster.wait_until("the quarantine", |s| s.problems.iter().any(is_quarantined)).await;
        let problem = status.problems.into_iter().find(is_quarantined).unwrap();
        assert!(problem.what.contains("promoted manually"), "{problem:?}");
        follow_advice(&cluster, &problem.code).await;
        expect_notes(&cluster, "a").await;
        assert_eq!(cluster.term().await, term);

        let status = cluster.wait_until("the notice", |status| has_problem(status, "TAN0467")).await;
        let notice = status.problems.into_iter().find(|problem| problem.code == "TAN0467").unwrap();
        let saved = notice.what.rsplit(' ').next().unwrap();
        let files =
            std::fs::read_dir(saved).unwrap().map(|file| std::fs::read(file.unwrap().path()).unwrap());
        assert!(files.into_iter().any(|wal| wal.windows(6).any(|bytes| bytes == b"manual")));
        std::fs::remove_dir_all(saved).unwrap();
        cluster.wait_until("the notice to end", |status| !has_problem(status, "TAN0467")).await;

        fault::kill_node(&cluster.stage, &other);
        let file = if major < 12 { "pgdata/recovery.conf" } else { "pgdata/standby.signal" };
        std::fs::remove_file(cluster.stage.plan.node_dir(&other).join(file)).unwrap();
        wait_until_async(async || pg_ctl(&cluster, &other, "start", "--wait").await, "a start by hand").await;
        cluster.stage.start(&other).unwrap();
        let is_named =
            |s: &api::Status| s.problems.iter().any(|problem| problem.what.contains("without an election"));
        cluster.wait_until("the second quarantine", is_named).await;
    });
}

#[test]
fn manually_promoted_survivor_becomes_the_primary() {
    run_test(async {
        let cluster = begin("promoted-survivor").await;
        let ([primary, promoted, other], term) = (roles(&cluster).await, cluster.term().await);
        // The commit leaves no other standby ahead of the one that is promoted.
        cluster.stage.stop(&other);
        local_sql(&cluster, &primary, "UPDATE orders SET note = 'a'");
        fault::kill_node(&cluster.stage, &primary);
        commit_by_hand(&cluster, &promoted, Means::PgCtl, "b").await;
        for node in cluster.stage.plan.data_nodes().filter(|node| node.name != primary.name) {
            cluster.stage.start(node).unwrap();
        }
        cluster.wait_until("an election", |status| status.term > term).await;
        follow_advice(&cluster, "TAN0669").await;
        assert_eq!(cluster.leader().await.name, promoted.name);
        cluster.stage.start(&primary).unwrap();
        expect_notes(&cluster, "a,b").await;

        // The other standby stops with diverged WAL at the end of a long replay.
        let [primary, survivor, ahead] = roles(&cluster).await;
        local_sql(&cluster, &primary, "CREATE TABLE visits AS SELECT generate_series(1, 400000)");
        let has_visits = || try_local_sql(&cluster, &survivor, "SELECT FROM visits LIMIT 0").is_ok();
        wait_until(has_visits, "the table").await;
        let held = hold_back(&cluster, &primary, &survivor);
        local_sql(&cluster, &primary, "INSERT INTO orders VALUES ('discarded')");
        for node in [&primary, &ahead] {
            fault::kill_node(&cluster.stage, node);
        }
        drop(held);
        promote(&cluster, &survivor, Means::Function).await;
        cluster.wait_until("the promotion to be reported", |status| has_problem(status, "TAN0669")).await;
        let dead = format!("{},{}", primary.name, ahead.name);
        let force = || try_tanist(&cluster, &["force-new-store", "--dead", &dead, "--yes"]).is_ok();
        wait_until(force, "a new store").await;
        local_sql(&cluster, &cluster.leader().await, "INSERT INTO orders VALUES ('c')");
        for node in [&primary, &ahead] {
            cluster.stage.start(node).unwrap();
        }
        expect_notes(&cluster, "a,b,c").await;
        let notices = |s: &api::Status| s.problems.iter().filter(|problem| problem.code == "TAN0467").count();
        cluster.wait_until("both notices", |status| notices(status) == 2).await;
    });
}
