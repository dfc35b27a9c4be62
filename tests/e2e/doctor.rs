//! Breaks a cluster in many ways, and checks that `tanist doctor` finds each problem and prints a working
//! fix.

use std::io::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use playground::layout::PlannedNode;
use serde_json::Value;

use crate::harness::{TestCluster, WAIT_TIMEOUT, local_sql, run_test, try_local_sql, wait_until};
use crate::proxy::client;

/// Runs `tanist doctor --json`, and returns the report and the exit code.
fn doctor(cluster: &TestCluster) -> (Value, Option<i32>) {
    let mut command = Command::new(&cluster.stage.plan.binary);
    let out =
        command.arg("--api").arg(cluster.stage.client().urls.join(",")).args(["doctor", "--json"]).output();
    let out = out.unwrap();
    let report = serde_json::from_slice(&out.stdout);
    (report.unwrap_or_else(|e| panic!("{e}: {out:?}")), out.status.code())
}

/// The findings that have `code` and whose message contains `about`.
fn findings(report: &Value, code: &str, about: &str) -> Vec<Value> {
    let all = report["findings"].as_array().unwrap().iter();
    let meant = |f: &&Value| f["code"] == code && f["what"].as_str().unwrap().contains(about);
    all.filter(meant).cloned().collect()
}

/// Reruns the doctor until `look` returns a value, because changes take a moment to reach the standbys.
pub async fn wait_until_reported<T>(
    cluster: &TestCluster,
    what: &str,
    look: impl Fn(&Value) -> Option<T>,
) -> T {
    let began = Instant::now();
    loop {
        let (report, _) = doctor(cluster);
        if let Some(seen) = look(&report) {
            return seen;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}: {report:#}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits for each finding, runs the printed commands in order, and waits for the findings to disappear.
async fn check_found_and_fixed(cluster: &TestCluster, broken: &[(&str, &str)]) {
    let command = |f: &Value| f["command"].as_str().map(ToString::to_string);
    let commands = wait_until_reported(cluster, "each finding", |report| {
        let found =
            |(code, about): &(&str, &str)| findings(report, code, about).iter().any(|f| command(f).is_some());
        let all = report["findings"].as_array().unwrap();
        broken.iter().all(found).then(|| all.iter().filter_map(command).collect::<Vec<_>>())
    });
    for command in commands.await {
        let ran = Command::new("sh").args(["-c", &command]).output().unwrap();
        assert!(ran.status.success(), "{command}: {ran:?}");
    }
    let gone = |report: &Value| {
        broken.iter().all(|(code, about)| findings(report, code, about).is_empty()).then_some(())
    };
    wait_until_reported(cluster, "no finding", gone).await;
}

/// The agent restores a changed password too, so the printed command must tolerate a concurrent change.
async fn check_password_is_restored(cluster: &TestCluster, leader: &PlannedNode) {
    let change = "BEGIN; LOCK pg_authid IN EXCLUSIVE MODE; ALTER ROLE tanist_replication PASSWORD 'another'";
    let command = wait_until_reported(cluster, "the changed password", |report| {
        let found = findings(report, "TAN0753", "tanist_replication");
        let command = found.iter().find_map(|f| f["command"].as_str().map(String::from));
        if command.is_none() {
            sql(cluster, leader, &[&format!("{change}; COMMIT")]);
        }
        command
    })
    .await;
    let rival = client(&cluster.stage.url_of(leader)).await;
    rival.batch_execute(change).await.unwrap();
    let mut fixing = Command::new("sh").args(["-c", &command]).spawn().unwrap();
    let waits = "SELECT FROM pg_stat_activity WHERE application_name = 'psql' AND wait_event_type = 'Lock'";
    let is_waiting =
        || try_local_sql(cluster, leader, &format!("SELECT EXISTS ({waits})")).as_deref() == Ok("t");
    wait_until(is_waiting, "the command to wait").await;
    rival.batch_execute("COMMIT").await.unwrap();
    assert!(fixing.wait().unwrap().success(), "{command}");
    let is_gone = |report: &Value| findings(report, "TAN0753", "tanist_replication").is_empty().then_some(());
    wait_until_reported(cluster, "the restored password", is_gone).await;
}

fn sql(cluster: &TestCluster, node: &PlannedNode, statements: &[&str]) {
    for statement in statements {
        local_sql(cluster, node, statement);
    }
}

fn append(cluster: &TestCluster, node: &PlannedNode, file: &str, line: &str) {
    let path = cluster.stage.plan.node_dir(node).join("pgdata").join(file);
    writeln!(std::fs::File::options().append(true).open(path).unwrap(), "{line}").unwrap();
}

/// `Some` if the report has only remarks. Ignores TAN0763, which depends on the test machine's disk size.
pub fn is_well(report: &Value) -> Option<()> {
    let is_problem = |f: &&Value| f["level"] != "remark" && f["code"] != "TAN0763";
    report["findings"].as_array().unwrap().iter().find(is_problem).is_none().then_some(())
}

/// Causes the problems that can be created with SQL on the primary.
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
fn doctor_finds_problems_and_its_printed_commands_fix_them() {
    run_test(async {
        let mut cluster = TestCluster::begin("doctor", 3).await;
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        wait_until_reported(&cluster, "a healthy cluster", is_well).await;

        // First, a single problem.
        sql(&cluster, &standby, &["ALTER SYSTEM SET max_connections = 50"]);
        assert_eq!(doctor(&cluster).1, Some(3));
        check_found_and_fixed(&cluster, &[("TAN0754", "max_connections")]).await;

        // Next, cause several problems at once by changing one standby manually.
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
        check_found_and_fixed(
            &cluster,
            &[&there[..], &[("TAN0755", "no_such_setting"), ("TAN0770", "bob")]].concat(),
        )
        .await;

        break_the_database(&cluster, &leader);
        let there = [("TAN0760", "it's me"), ("TAN0758", "left_behind"), ("TAN0761", "Scratch")];
        let and = [("TAN0767", "german"), ("TAN0763", "max_slot_wal_keep_size = -1")];
        let files =
            "SELECT pg_relation_filenode('names_pkey'), pg_relation_filenode('pg_database_datname_index')";
        let before = local_sql(&cluster, &leader, files);
        check_found_and_fixed(&cluster, &[&there[..], &and].concat()).await;
        let after = local_sql(&cluster, &leader, files);
        let (before, after) = (before.split_once('|').unwrap(), after.split_once('|').unwrap());
        assert_ne!(before.0, after.0, "the table's index is rebuilt");
        assert_eq!(before.1, after.1, "the catalogs are left alone");

        check_password_is_restored(&cluster, &leader).await;

        wait_until_reported(&cluster, "a healthy cluster again", is_well).await;
        // A cluster that the doctor finds healthy must survive a switchover.
        cluster.hand_over().await;
        cluster.whole().await;
        cluster.load.take().unwrap().finish().await;
    });
}
