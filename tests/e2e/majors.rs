//! Behavior that depends on the PostgreSQL major version. `make soak-versions` runs these tests on each.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::PathBuf;

use cluster::postgres_version::Version;
use fault_matrix::fault;
use playground::layout::PlannedNode;
use postgres::layout::TRIGGER_FILE;
use postgres::programs::Programs;
use serde_json::Value;

use crate::doctor::{is_well, wait_until_reported};
use crate::harness::{
    FULL_COPY, REWIND, TestCluster, end_without_client_errors, run_test, tanist, try_local_sql, try_tanist,
    wait_until,
};
use crate::proxy::{client, rows};

fn version(cluster: &TestCluster) -> Version {
    Programs::find(&cluster.stage.plan.pg_bin).unwrap().version
}

fn others<'a>(cluster: &'a TestCluster, node: &PlannedNode) -> Vec<&'a PlannedNode> {
    cluster.stage.plan.data_nodes().filter(|n| n.name != node.name).collect()
}

/// Counts `words` in the log `file` of all data members.
fn logged(cluster: &TestCluster, file: &str, words: &str) -> usize {
    let log = |node| fs::read_to_string(cluster.stage.plan.node_dir(node).join(file)).unwrap();
    cluster.stage.plan.data_nodes().map(|node| log(node).matches(words).count()).sum()
}

async fn wait_until_true(cluster: &TestCluster, node: &PlannedNode, question: &str) {
    wait_until(|| try_local_sql(cluster, node, question).as_deref() == Ok("t"), question).await;
}

/// Retries an idempotent statement, which may time out on a busy machine.
async fn wait_until_done(cluster: &TestCluster, node: &PlannedNode, statement: &str) {
    wait_until(|| try_local_sql(cluster, node, statement).is_ok(), statement).await;
}

#[test]
fn each_promotion_method_works_or_is_rejected_as_unsupported() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("promotion").await;
        let major = version(&cluster).major();
        for (way, offered, agent_says, server_says) in [
            ("pg_promote", major >= 12, "Function", "received promote request"),
            ("pg_ctl", true, "PgCtl", "received promote request"),
            ("trigger_file", major <= 15, "TriggerFile", "trigger file found"),
        ] {
            let set = try_tanist(&cluster, &["settings", "set", &format!("promotion={way}")]);
            assert_eq!(
                tanist(&cluster, &["settings", "show"]).contains(&format!("\"{way}\"")),
                offered,
                "{set:?}"
            );
            if !offered {
                assert!(set.unwrap_err().contains(&format!("does not support {way}")));
                continue;
            }
            let said = || {
                (
                    logged(&cluster, "tanist.log", agent_says),
                    logged(&cluster, "log/postgres.log", server_says),
                )
            };
            let before = said();
            cluster.hand_over().await;
            wait_until(|| said().0 > before.0 && said().1 > before.1, way).await;
            cluster.writes_flow().await;
            cluster.whole().await;
        }
        wait_until(|| tanist(&cluster, &["status"]).contains("No problems found."), "a good status").await;
        let is_named = |text: String| cluster.stage.plan.data_nodes().any(|n| text.contains(n.name.as_str()));
        let all_checked = |said: &Value| is_well(said).filter(|()| !is_named(said["unchecked"].to_string()));
        wait_until_reported(&cluster, "a healthy cluster, with every question answered", all_checked).await;
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn proxy_resolves_an_in_flight_commit_on_the_new_primary_after_a_failover() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("in-flight").await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let writer = client(&cluster.stage.document().write_url).await;
        writer.batch_execute("CREATE TABLE kept (n int)").await.unwrap();
        // The standbys receive the commit but do not replay it, so with `remote_apply` it never returns.
        for node in others(&cluster, &leader) {
            wait_until_done(&cluster, node, "SELECT pg_wal_replay_pause()").await;
        }
        cluster.writes_flow().await;
        for statement in
            ["BEGIN", "SET LOCAL synchronous_commit = remote_apply", "INSERT INTO kept VALUES (1)"]
        {
            writer.batch_execute(statement).await.unwrap();
        }
        let pid: i32 = writer.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
        let commit = tokio::spawn(async move { writer.batch_execute("COMMIT").await.map(|()| writer) });
        let waits = format!("SELECT wait_event = 'SyncRep' FROM pg_stat_activity WHERE pid = {pid}");
        wait_until_true(&cluster, &leader, &waits).await;
        cluster.writes_flow().await;
        assert!(!commit.is_finished());
        cluster.full_load().await;
        fault::kill_node(&cluster.stage, &leader);
        cluster.next_term(term).await;
        assert_eq!(rows(&commit.await.unwrap().unwrap()).await, 1);
        cluster.stage.start(&leader).unwrap();
        cluster.whole().await;

        let (leader, term) = (cluster.leader().await, cluster.term().await);
        assert!(fault::kill_postmaster(&cluster.stage, &leader));
        cluster.next_term(term).await;
        end_without_client_errors(cluster).await;
    });
}

/// Makes the primary diverge, fail over and rejoin. Returns whether it was re-cloned instead of rewound.
async fn is_cloned_after_diverging(cluster: &TestCluster) -> bool {
    let (old, term) = (cluster.leader().await, cluster.term().await);
    let pgdata = cluster.stage.plan.node_dir(&old).join("pgdata");
    // Held open, so that a re-cloned directory cannot reuse its inode.
    let directory = fs::File::open(pgdata.join("base")).unwrap();
    wait_until_done(cluster, &old, "CREATE TABLE IF NOT EXISTS astray AS SELECT 0 AS n").await;
    for node in others(cluster, &old) {
        fault::kill_node(&cluster.stage, node);
    }
    wait_until_done(cluster, &old, "SET synchronous_commit = local; INSERT INTO astray VALUES (1)").await;
    fault::kill_node(&cluster.stage, &old);
    for node in others(cluster, &old) {
        // Simulate the trigger file left by an interrupted promotion.
        fs::write(cluster.stage.plan.node_dir(node).join("pgdata").join(TRIGGER_FILE), "").unwrap();
        cluster.stage.start(node).unwrap();
    }
    cluster.next_term(term).await;
    let since = cluster.revision().await;
    cluster.stage.start(&old).unwrap();
    cluster.whole().await;
    wait_until_true(cluster, &old, "SELECT count(*) = 1 FROM astray").await;
    assert_eq!(logged(cluster, "log/postgres.log", "trigger file found"), 0);
    let line = cluster.wait_until_rejoined(&old, since).await;
    let is_cloned = fs::metadata(pgdata.join("base")).unwrap().ino() != directory.metadata().unwrap().ino();
    assert!(line.contains(if is_cloned { FULL_COPY } else { REWIND }), "{line}");
    is_cloned
}

#[test]
fn diverged_primary_is_rewound_if_pg_rewind_is_usable_and_recloned_otherwise() {
    run_test(async {
        let programs = PathBuf::from(format!("/var/tmp/tanist-e2e-links-{}", std::process::id()));
        let cluster = TestCluster::begin_with("diverged", |options| {
            let real = options.pg_bin.replace(programs.clone()).unwrap();
            fs::create_dir(&programs).unwrap();
            for program in fs::read_dir(real).unwrap().flatten() {
                symlink(program.path(), programs.join(program.file_name())).unwrap();
            }
        });
        let cluster = cluster.await;
        assert_eq!(is_cloned_after_diverging(&cluster).await, !version(&cluster).rewinds_standbys());
        fs::remove_file(programs.join("pg_rewind")).unwrap();
        assert!(is_cloned_after_diverging(&cluster).await);
        cluster.end().await;
        fs::remove_dir_all(programs).unwrap();
    });
}
