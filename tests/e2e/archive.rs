//! The WAL archive and unlogged tables across a change of primary.

use std::fs;
use std::path::Path;
use std::process::Command;

use fault_matrix::fault;
use playground::layout::PlannedNode;
use postgres::RunAs;

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_local_sql, wait_until};

/// Completes `count` segments on `primary` and returns their names.
fn write_segments(cluster: &TestCluster, primary: &PlannedNode, count: usize) -> Vec<String> {
    let write = "SELECT pg_walfile_name(pg_switch_wal() - 1) FROM pg_logical_emit_message(false, 'x', 'y')";
    (0..count).map(|_| local_sql(cluster, primary, write)).collect()
}

/// Makes the primary's archiver fail, and returns segments that it therefore leaves unarchived. Also forces a
/// restartpoint on each standby, so that it removes any WAL that nothing retains.
async fn build_backlog(cluster: &TestCluster, primary: &PlannedNode, archive: &Path) -> Vec<String> {
    let last = write_segments(cluster, primary, 1).remove(0);
    wait_until(|| archive.join(&last).exists(), "the archiver to catch up").await;
    fs::write(cluster.stage.plan.node_dir(primary).join("hold"), "").unwrap();
    let backlog = write_segments(cluster, primary, 3);
    let end = local_sql(cluster, primary, "CHECKPOINT; SELECT pg_current_wal_lsn()");
    let passed = format!(
        "SELECT pg_last_wal_replay_lsn() >= '{end}' AND bool_and(restart_lsn >= '{end}') \
         FROM pg_replication_slots WHERE slot_name <> 'tanist_archive'"
    );
    for standby in cluster.stage.plan.data_nodes().filter(|n| n.name != primary.name) {
        wait_until(|| try_local_sql(cluster, standby, &passed).as_deref() == Ok("t"), "the slots to advance")
            .await;
        local_sql(cluster, standby, "CHECKPOINT");
    }
    backlog
}

#[test]
fn every_segment_reaches_the_archive_after_a_switchover_and_after_a_failover() {
    run_test(async {
        let cluster = TestCluster::begin("archive", 3).await;
        let gaps = |node: &PlannedNode| cluster.stage.plan.node_dir(node).join("unarchived");
        let archive = cluster.stage.plan.node_dir(&cluster.leader().await).with_file_name("archive");
        os::durable::make_dir(&archive, 0o700, RunAs::for_server().unwrap()).unwrap();
        // Like the example in PostgreSQL's manual, the command fails if the file is already archived.
        let to = archive.join("%f").display().to_string();
        let command = format!("archive_command=test ! -e ../hold && test ! -f {to} && cp %p {to}");
        tanist(&cluster, &["settings", "set", "archive_mode=on", &command, "wal_keep_size=0"]);
        tanist(&cluster, &["restart"]);
        cluster.whole().await;

        let first = cluster.leader().await;
        let backlog = build_backlog(&cluster, &first, &archive).await;
        cluster.hand_over().await;
        fs::remove_file(cluster.stage.plan.node_dir(&first).join("hold")).unwrap();
        wait_until(|| backlog.iter().all(|name| archive.join(name).exists()), "the backlog").await;
        cluster.whole().await;

        let (second, term) = (cluster.leader().await, cluster.term().await);
        let backlog = build_backlog(&cluster, &second, &archive).await;
        assert!(!cluster.stage.plan.data_nodes().any(|node| gaps(node).exists()), "a switchover left a gap");
        // Simulate a crash while the primary was copying the first backlog segment.
        fs::write(archive.join(&backlog[0]), "truncated").unwrap();
        cluster.full_load().await;
        fault::kill_node(&cluster.stage, &second);
        cluster.next_term(term).await;
        let third = cluster.leader().await;
        cluster.stage.start(&second).unwrap();
        wait_until(|| backlog.iter().all(|name| archive.join(name).exists()), "the second backlog").await;
        let kept = gaps(&third).join(&backlog[0]);
        // A refused segment is retried whenever another has been archived.
        tanist(&cluster, &["settings", "set", "archive_timeout=2"]);
        wait_until(|| kept.exists(), "the refused segment to be recorded as a gap").await;
        let next = write_segments(&cluster, &third, 1).remove(0);
        wait_until(|| archive.join(&next).exists(), "the archiver to move on").await;
        cluster.end().await;
    });
}

pub async fn dry_runs_list_nonempty_unlogged_tables_and_adopt_command_refuses_them(cluster: &TestCluster) {
    let (primary, standby) = (cluster.leader().await, cluster.standby().await);
    let dir = cluster.stage.plan.node_dir(&primary);
    let adopt = |flags: &[&str]| {
        let mut command = Command::new(&cluster.stage.plan.binary);
        command.args(["adopt", "--dry-run", "--name", "db1", "--address", "127.0.0.1"]).args(flags);
        command.arg("--pgdata").arg(dir.join("pgdata")).arg("--data-dir").arg(dir.join("adopted"));
        let out = command.output().unwrap();
        (out.status.success(), String::from_utf8([out.stdout, out.stderr].concat()).unwrap())
    };
    let emptied = "CREATE UNLOGGED TABLE emptied AS SELECT 1; DELETE FROM emptied";
    local_sql(cluster, &primary, emptied);
    let (accepted, said) = adopt(&[]);
    assert!(accepted && !said.contains("unlogged tables"), "{said}");

    // A new database inherits the table from its template.
    let mut psql = Command::new(cluster.stage.plan.pg_bin.join("psql"));
    psql.args(["-Xq", "-U", "postgres", "-d", "template1", "-p", &primary.postgres.to_string(), "-h"]);
    psql.arg(dir.join("run")).args(["-c", "CREATE UNLOGGED TABLE \"Carts\" AS SELECT 1"]);
    assert!(psql.args(["-c", "CREATE DATABASE \"a=b\""]).status().unwrap().success());
    let tables = "the unlogged tables template1.public.\"Carts\", a=b.public.\"Carts\"";
    let (accepted, said) = adopt(&[]);
    assert!(!accepted && said.contains("TAN0785") && said.contains(tables), "{said}");
    let (accepted, said) = adopt(&["--discard-unlogged"]);
    assert!(accepted && said.contains(tables), "{said}");
    for verb in ["switchover", "restart"] {
        let names_them = || tanist(cluster, &[verb, "--dry-run"]).contains(tables);
        wait_until(names_them, "a dry run that names the tables").await;
    }
    let said = tanist(cluster, &["restart", standby.name.as_str(), "--dry-run"]);
    assert!(!said.contains("unlogged"), "{said}");
}
