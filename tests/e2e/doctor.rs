//! What `tanist doctor` says of a cluster in which one thing after another is broken:
//! each is found, the command that is printed for it is run as it stands, and it is gone.

use std::io::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use playground::layout::PlannedNode;
use serde_json::Value;

use crate::harness::{TestCluster, WAIT_TIMEOUT, run_test, sql_beside};

/// What a person types, and its exit code.
fn doctor(cluster: &TestCluster) -> (Value, Option<i32>) {
    let mut command = Command::new(&cluster.stage.plan.binary);
    let out =
        command.arg("--api").arg(cluster.stage.client().urls.join(",")).args(["doctor", "--json"]).output();
    let out = out.unwrap();
    let said = serde_json::from_slice(&out.stdout);
    (said.unwrap_or_else(|e| panic!("{e}: {out:?}")), out.status.code())
}

/// The findings with `code` and the word `about`.
fn findings(said: &Value, code: &str, about: &str) -> Vec<Value> {
    let all = said["findings"].as_array().unwrap().iter();
    let meant = |f: &&Value| f["code"] == code && f["what"].as_str().unwrap().contains(about);
    all.filter(meant).cloned().collect()
}

/// Asks until it holds: what was changed takes a moment to reach the standbys.
pub async fn wait_until_reported<T>(
    cluster: &TestCluster,
    what: &str,
    look: impl Fn(&Value) -> Option<T>,
) -> T {
    let began = Instant::now();
    loop {
        let (said, _) = doctor(cluster);
        if let Some(seen) = look(&said) {
            return seen;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "waited in vain for {what}: {said:#}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Has each found, runs the printed commands in their order, and has each gone.
async fn found_and_mended(cluster: &TestCluster, broken: &[(&str, &str)]) {
    found_and_mended_with(cluster, broken, || ()).await;
}

/// The same, and calls `break_again` each time a finding is missing.
async fn found_and_mended_with(cluster: &TestCluster, broken: &[(&str, &str)], break_again: impl Fn()) {
    let command = |f: &Value| f["command"].as_str().map(ToString::to_string);
    let commands = wait_until_reported(cluster, "each finding", |said| {
        let found =
            |(code, about): &(&str, &str)| findings(said, code, about).iter().any(|f| command(f).is_some());
        let all = said["findings"].as_array().unwrap();
        if !broken.iter().all(found) {
            break_again();
        }
        broken.iter().all(found).then(|| all.iter().filter_map(command).collect::<Vec<_>>())
    });
    for command in commands.await {
        let ran = Command::new("sh").args(["-c", &command]).output().unwrap();
        assert!(ran.status.success(), "{command}: {ran:?}");
    }
    let gone = |said: &Value| {
        broken.iter().all(|(code, about)| findings(said, code, about).is_empty()).then_some(())
    };
    wait_until_reported(cluster, "no finding", gone).await;
}

fn sql(cluster: &TestCluster, node: &PlannedNode, statements: &[&str]) {
    for statement in statements {
        sql_beside(cluster, node, statement).unwrap();
    }
}

fn append(cluster: &TestCluster, node: &PlannedNode, file: &str, line: &str) {
    let path = cluster.stage.plan.node_dir(node).join("pgdata").join(file);
    writeln!(std::fs::File::options().append(true).open(path).unwrap(), "{line}").unwrap();
}

/// Nothing that would hurt; but a small disk is one wherever the tests run.
pub fn is_well(said: &Value) -> Option<()> {
    let hurts = |f: &&Value| f["level"] != "remark" && f["code"] != "TAN0763";
    said["findings"].as_array().unwrap().iter().find(hurts).is_none().then_some(())
}

/// All that one can do to a cluster by SQL on its leader.
fn break_the_database(cluster: &TestCluster, leader: &PlannedNode) {
    let statements = [
        "CREATE ROLE \"it's me\"",
        "ALTER ROLE \"it's me\" SET synchronous_commit = off",
        "SELECT pg_create_physical_replication_slot('left_behind', true)",
        "CREATE UNLOGGED TABLE \"Scratch\" (i int)",
        "CREATE COLLATION german (provider = icu, locale = 'de')",
        "CREATE TABLE names (name text COLLATE german PRIMARY KEY)",
        "UPDATE pg_collation SET collversion = '1' WHERE collname = 'german'",
        "ALTER SYSTEM SET max_slot_wal_keep_size = -1",
        "SELECT pg_reload_conf()",
    ];
    sql(cluster, leader, &statements);
}

#[test]
fn what_would_hurt_is_found_and_the_printed_command_mends_it() {
    run_test(async {
        let mut cluster = TestCluster::begin("doctor", 3).await;
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        wait_until_reported(&cluster, "a healthy cluster", is_well).await;

        // One alone, as most often.
        sql(&cluster, &standby, &["ALTER SYSTEM SET max_connections = 50"]);
        assert_eq!(doctor(&cluster).1, Some(3));
        found_and_mended(&cluster, &[("TAN0754", "max_connections")]).await;

        // And a host that somebody has been at.
        let (name, preload) = (standby.name.as_str(), "ALTER SYSTEM SET shared_preload_libraries = 'absent'");
        sql(
            &cluster,
            &standby,
            &[preload, "ALTER SYSTEM SET synchronous_commit = off", "SELECT pg_wal_replay_pause()"],
        );
        sql(&cluster, &standby, &["ALTER SYSTEM SET default_transaction_read_only = on"]);
        append(&cluster, &standby, "postgresql.conf", "no_such_setting = 1");
        append(&cluster, &standby, "pg_hba.conf", "host all bob 10.0.0.0/8 md5");
        let there = [("TAN0756", "absent"), ("TAN0760", name), ("TAN0765", name), ("TAN0781", name)];
        found_and_mended(
            &cluster,
            &[&there[..], &[("TAN0755", "no_such_setting"), ("TAN0770", "bob")]].concat(),
        )
        .await;

        break_the_database(&cluster, &leader);
        let there = [("TAN0760", "it's me"), ("TAN0758", "left_behind"), ("TAN0761", "Scratch")];
        let and = [
            ("TAN0753", "tanist_replication"),
            ("TAN0767", "german"),
            ("TAN0763", "max_slot_wal_keep_size = -1"),
        ];
        // The agent restores this password every few seconds, possibly before the doctor has looked.
        let change_password =
            || sql(&cluster, &leader, &["ALTER ROLE tanist_replication PASSWORD 'another'"]);
        let files =
            "SELECT pg_relation_filenode('names_pkey'), pg_relation_filenode('pg_database_datname_index')";
        let before = sql_beside(&cluster, &leader, files).unwrap();
        found_and_mended_with(&cluster, &[there, and].concat(), change_password).await;
        let after = sql_beside(&cluster, &leader, files).unwrap();
        let (before, after) = (before.split_once('|').unwrap(), after.split_once('|').unwrap());
        assert_ne!(before.0, after.0, "the table's index is rebuilt");
        assert_eq!(before.1, after.1, "the catalogs are left alone");

        wait_until_reported(&cluster, "a healthy cluster again", is_well).await;
        // What it calls well is: the next leader gets its standbys.
        cluster.hand_over().await;
        cluster.whole().await;
        cluster.load.take().unwrap().finish().await;
    });
}
