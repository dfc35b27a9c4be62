//! `tanist restore --in-place`, its undo, and backups across a major upgrade.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use fault_matrix::fault::{self, process::freeze};
use guard::tree;
use playground::layout::PlannedNode;
use serde_json::Value;

use crate::backups::commands::{assert_fails, json, limited, psql, stdout};
use crate::backups::damage::create_table_with_invalid_page;
use crate::backups::host::Host;
use crate::backups::repository::Repository;
use crate::backups::source::{
    MANUAL, archive_wal, backup, command, enable, labels, list, quiet_cluster, set, sql, switch_wal,
    wait_for_next_second, wait_until_continuous,
};
use crate::discarded_commits::{LongDeletion, assert_deletion_is_undone};
use crate::harness::{FULL_COPY, REWIND, TestCluster, pg_bin, run_test, tanist, try_local_sql, wait_until};
use crate::settings::every_server_has;

pub const ROWS: &str = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders";

#[test]
fn restore_in_place_keeps_exactly_the_rows_before_the_target_and_can_be_undone() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place").await;
        assert_fails(restore(&cluster, "0/1"), "TAN1001");
        back_up_orders(&cluster, &repository).await;
        let primary = cluster.leader().await;
        let standbys: Vec<_> = cluster.stage.plan.data_nodes().filter(|n| n.name != primary.name).collect();
        let deletion = LongDeletion::begin(&cluster).await;
        let target = insert(&cluster, 1).await;
        deletion.commit_and_read(&cluster, &standbys).await;
        insert(&cluster, 2).await;
        for (bad, code) in [("2020-01-01 00:00+00", "TAN1005"), ("2999-01-01 00:00+00", "TAN1151")] {
            assert_fails(restore(&cluster, bad), code);
        }
        assert_fails(undo(&cluster), "TAN1152");
        assert_fails(command(&cluster, &["restore", "--in-place", "--to", &target]), "TAN0009");

        reclones_the_others(&cluster, restore(&cluster, &target)).await;
        insert(&cluster, 3).await;
        wait_until_rows(&cluster, "1 3").await;
        assert_deletion_is_undone(&cluster, &standbys);
        reclones_the_others(&cluster, undo(&cluster)).await;
        wait_until_rows(&cluster, "1 2").await;

        cluster.lose_leader().await;
        insert(&cluster, 4).await;
        wait_until_rows(&cluster, "1 2 4").await;
        wait_until_continuous(&cluster).await;
        backup(&cluster, &["verify"]).await;
    });
}

#[test]
fn soak_absent_member_is_recloned_despite_removed_wal_and_rotated_passwords() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-absent").await;
        let first = back_up_orders(&cluster, &repository).await;
        let primary = cluster.leader().await;
        let keep =
            sql(&cluster, &primary, "SELECT name || '=0' FROM pg_settings WHERE name LIKE 'wal_keep_s%'");
        // The restored copy then lacks the WAL of the last checkpoint before the target.
        for _ in 0..8 {
            switch_wal(&cluster, &primary);
        }
        let target = insert(&cluster, 1).await;
        let later = insert(&cluster, 2).await;
        let segment = switch_wal(&cluster, &primary);
        cluster.hand_over().await;
        cluster.whole().await;
        stdout(&mut command(&cluster, &["certs", "rotate", "--secrets", "--yes"]));
        stdout(&mut set(&cluster, &[&keep, "work_mem=7MB"]));
        insert(&cluster, 3).await;
        let (primary, absent) = (cluster.leader().await, cluster.standby().await);
        let is_removed = || {
            switch_wal(&cluster, &primary);
            sql(&cluster, &primary, "CHECKPOINT");
            sql(&cluster, &absent, "CHECKPOINT");
            !pgdata(&cluster, &absent).join("pg_wal").join(&segment).exists()
        };
        wait_until(is_removed, "the removal of the WAL at the target").await;
        fault::kill_node(&cluster.stage, &absent);
        let is_left_out =
            || !sql(&cluster, &primary, "SHOW synchronous_standby_names").contains(absent.name.as_str());
        wait_until(is_left_out, "the absent member to leave the synchronous standbys").await;

        let revision = cluster.revision().await;
        json(restore(&cluster, &target));
        cluster.stage.start(&absent).unwrap();
        assert_rebuilt(&cluster, &absent, revision, FULL_COPY).await;
        wait_until_rows(&cluster, "1").await;
        let secrets = cluster.stage.plan.node_dir(&primary).join("secrets");
        let mut login = psql(&cluster.stage.plan, Path::new("127.0.0.1"), primary.postgres, "SHOW work_mem");
        let password = postgres::Secrets::load(&secrets).unwrap().unwrap().superuser;
        assert_eq!(stdout(login.env("PGPASSWORD", password.reveal())), "7MB");

        // These backups would otherwise expire the only one that precedes the abandoned history.
        for _ in 0..2 {
            backup(&cluster, &["now", "--full"]).await;
        }
        assert!(labels(&cluster).contains(&first));
        reclones_the_others(&cluster, restore(&cluster, &later)).await;
        wait_until_rows(&cluster, "1 2").await;
    });
}

#[test]
fn soak_standbys_do_not_keep_the_higher_limit_of_the_restored_backup() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-limit").await;
        back_up_orders(&cluster, &repository).await;
        tanist(&cluster, &["settings", "set", "max_connections=70"]);
        tanist(&cluster, &["restart"]);
        let target = insert(&cluster, 1).await;
        insert(&cluster, 2).await;
        assert_eq!(json(restore(&cluster, &target))["state"], "restored");
        wait_until_rows(&cluster, "1").await;
        every_server_has(&cluster, "max_connections", "70").await;
        cluster.wait_until("equal limits", |s| s.problems.iter().all(|p| p.code != "TAN0754")).await;
    });
}

#[test]
fn soak_restore_in_place_survives_a_failover_while_it_prepares() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-failover").await;
        let first = back_up_orders(&cluster, &repository).await;
        let target = insert(&cluster, 1).await;
        let (source, term) = (cluster.leader().await, cluster.term().await);
        let client = restore(&cluster, &target).stdout(Stdio::null()).spawn().unwrap();
        let (agent, mut copying) = (cluster.stage.pids(&source).agent.unwrap(), Vec::new());
        let restores = |pid: &i32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.contains("--target-timeline"))
        };
        let has_begun = || {
            copying = tree::family(agent).into_iter().filter(restores).collect();
            !copying.is_empty()
        };
        wait_until(has_begun, "the restore to begin").await;
        let stopped = freeze(&copying);
        assert_fails(restore(&cluster, &target), "restore-in-place");
        assert!(fault::kill_postmaster(&cluster.stage, &source));
        cluster.next_term(term).await;
        insert(&cluster, 2).await;
        cluster.whole().await;
        archive_wal(&cluster).await;
        drop(stopped);
        assert!(client.wait_with_output().unwrap().status.success());

        insert(&cluster, 3).await;
        wait_until_rows(&cluster, "1 3").await;
        wait_until_continuous(&cluster).await;
        let reserved = repository.find(&format!("*/{:08X}.history", list(&cluster).timeline - 4));
        assert!(!fs::read_to_string(reserved).unwrap().starts_with('#'), "the archive has a placeholder");
        let host = Host::new(&cluster.stage.plan, "copy");
        assert_eq!(host.query_at(&repository, "latest", &["--backup", &first], ROWS), "1 3");
        json(undo(&cluster));
        wait_until_rows(&cluster, "1 2").await;
    });
}

#[test]
fn soak_restore_in_place_keeps_tablespaces_and_wal_on_their_volumes() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-volumes").await;
        let (plan, primary) = (&cluster.stage.plan, cluster.leader().await);
        // Members on one machine cannot share a location, so each moves its own out of the data directory.
        let mut create = psql(
            plan,
            &plan.node_dir(&primary).join("run"),
            primary.postgres,
            "CREATE TABLESPACE space LOCATION ''",
        );
        stdout(create.env("PGOPTIONS", "-c allow_in_place_tablespaces=on"));
        let oid = "SELECT oid FROM pg_tablespace WHERE spcname = 'space'";
        let space = format!("pg_tblspc/{}", sql(&cluster, &primary, oid));
        sql(&cluster, &primary, "ALTER DATABASE postgres SET default_tablespace = space");
        sql(&cluster, &primary, "CHECKPOINT");
        wait_until(|| plan.data_nodes().all(|node| !sql(&cluster, node, oid).is_empty()), "the tablespace")
            .await;
        cluster.stage.stop_all();
        let mut links = Vec::new();
        for node in plan.data_nodes() {
            for (inside, name) in [(space.as_str(), "space"), ("pg_wal", "wal")] {
                let (link, volume) = (pgdata(&cluster, node).join(inside), plan.node_dir(node).join(name));
                fs::rename(&link, &volume).unwrap();
                symlink(&volume, &link).unwrap();
                links.push((link, volume));
            }
            cluster.stage.start(node).unwrap();
        }
        cluster.whole().await;
        back_up_orders(&cluster, &repository).await;
        insert(&cluster, 1).await;
        let primary = cluster.leader().await;
        sql(&cluster, &primary, "SELECT pg_create_restore_point('safe')");
        sql(&cluster, &primary, "DROP TABLE orders");

        reclones_the_others(&cluster, restore(&cluster, "safe")).await;
        json(command(&cluster, &["restore", "--remove-old", "--yes"]));
        insert(&cluster, 2).await;
        wait_until_rows(&cluster, "1 2").await;
        assert!(sql(&cluster, &primary, "SELECT pg_relation_filepath('orders')").starts_with(&space));
        for (link, volume) in links {
            assert_eq!(fs::read_link(link).unwrap(), volume);
        }
        backup(&cluster, &["verify"]).await;
    });
}

#[test]
fn soak_delayed_standby_drops_the_abandoned_wal_and_subscriptions_are_reported() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-delayed").await;
        back_up_orders(&cluster, &repository).await;
        let (primary, delayed) = (cluster.leader().await, cluster.standby().await);
        let delay = |value| {
            stdout(&mut command(&cluster, &["member", "set", delayed.name.as_str(), "--delay", value]))
        };
        delay("1h");
        let is_delayed = || sql(&cluster, &delayed, "SHOW recovery_min_apply_delay") == "1h";
        wait_until(is_delayed, "the delay").await;
        sql(
            &cluster,
            &primary,
            "CREATE SUBSCRIPTION feed CONNECTION '' PUBLICATION p WITH (connect = false)",
        );
        switch_wal(&cluster, &primary);
        let target = insert(&cluster, 1).await;
        insert(&cluster, 2).await;

        let revision = cluster.revision().await;
        let result = json(restore(&cluster, &target));
        assert!(
            ["notices", "problem"].iter().all(|key| result[key].to_string().contains("feed")),
            "{result}"
        );
        assert_eq!(sql(&cluster, &delayed, ROWS), "");
        delay("0");
        assert_rebuilt(&cluster, &delayed, revision, REWIND).await;
        insert(&cluster, 3).await;
        wait_until_rows(&cluster, "1 3").await;
    });
}

#[test]
fn soak_impossible_restore_in_place_changes_nothing() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-refused").await;
        let first = back_up_orders(&cluster, &repository).await;
        let (target, term) = (insert(&cluster, 1).await, cluster.term().await);
        assert_fails(restore(&cluster, "no-such-point"), "TAN1022");
        let remount = repository.unmount();
        assert_fails(restore(&cluster, &target), "TAN1030");
        remount();
        archive_wal(&cluster).await;
        let lost = repository.find(&format!("*/{}-*", archive_wal(&cluster).await));
        fs::remove_file(lost).unwrap();
        assert_fails(restore(&cluster, &first), "TAN1154");
        let label = backup(&cluster, &["now"]).await;
        assert_eq!(cluster.term().await, term);
        insert(&cluster, 2).await;
        reclones_the_others(&cluster, restore(&cluster, &label)).await;
        wait_until_rows(&cluster, "1").await;
    });
}

#[test]
fn soak_undo_restores_invalid_pages_only_on_request_and_no_clone_copies_them() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-pages").await;
        back_up_orders(&cluster, &repository).await;
        let discard_invalid_page = async |target: &str| {
            create_table_with_invalid_page(&cluster).await;
            assert_fails(command(&cluster, &["backup", "now", "--full"]), "invalid checksums");
            let faulty = labels(&cluster).pop().unwrap();
            reclones_the_others(&cluster, restore(&cluster, target)).await;
            faulty
        };
        discard_invalid_page(&insert(&cluster, 1).await).await;
        reclones_the_others(&cluster, undo(&cluster)).await;
        let primary = cluster.leader().await;
        assert_eq!(sql(&cluster, &primary, "TABLE t"), "1");
        sql(&cluster, &primary, "DROP TABLE t");
        wait_for_next_second().await;

        let faulty = discard_invalid_page(&insert(&cluster, 2).await).await;
        stdout(undo(&cluster).args(["--backup", &faulty]));
        let primary = cluster.leader().await;
        let error = try_local_sql(&cluster, &primary, "TABLE t").unwrap_err();
        assert!(error.contains("invalid page"), "{error}");
        let status = || String::from_utf8(command(&cluster, &["status"]).output().unwrap().stdout).unwrap();
        wait_until(|| status().contains("checksum error"), "the clone to fail").await;
        sql(&cluster, &primary, "DROP TABLE t");
        wait_until_rows(&cluster, "1 2").await;
    });
}

#[test]
fn soak_backup_from_before_an_upgrade_stays_restorable() {
    let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/postgresql");
    // The distribution's pgBackRest may not support a newer PostgreSQL than the distribution's.
    let (old_bin, new) = (stdout(limited(tool).arg("11")), pg_bin().display().to_string());
    let major = postgres::Programs::find(&pg_bin()).unwrap().version.major().to_string();
    run_test(async {
        let mut cluster =
            TestCluster::begin_with("backup-upgrade", |options| options.pg_bin = Some(old_bin.into())).await;
        cluster.load.take().unwrap().finish().await;
        let repository = Repository::directory(&cluster.stage.plan, "repository");
        let old = back_up_orders(&cluster, &repository).await;
        let target = insert(&cluster, 1).await;
        insert(&cluster, 2).await;
        let primary = cluster.leader().await;
        json(command(&cluster, &["upgrade", "--to", &major, "--pg-bin", &new, "--accept-pause", "--yes"]));

        let found = list(&cluster);
        assert_eq!(
            (found.backups.len(), found.broken_chain, &found.earlier_backups[0].label),
            (1, None, &old)
        );
        // The old version's archive reaches up to the segment of its shutdown checkpoint.
        let find = |dir: &Path, pattern: &str| {
            stdout(limited("find").arg(dir).args(["-path", pattern, "-type", "f"]))
        };
        let control = find(&cluster.stage.plan.node_dir(&primary), "*/old/global/pg_control.old");
        let control = wal::control_file::ControlFile::parse(&fs::read(control).unwrap()).unwrap();
        let last = control.checkpoint.0 / u64::from(control.segment_bytes) - 1;
        assert_ne!(find(repository.address.as_ref(), &format!("*/archive/*-1/0*/*{last:016X}-*")), "");
        assert_eq!(
            fs::read_dir(cluster.stage.plan.node_dir(&primary).join("archive-backlog")).unwrap().count(),
            0
        );
        for earlier in [&target, &old] {
            assert_fails(restore(&cluster, earlier), "TAN1150");
        }
        let host = Host::new(&cluster.stage.plan, "copy");
        assert_eq!(host.query_at(&repository, &target, &[], ROWS), "1");
        assert_eq!(host.query_at(&repository, "latest", &["--backup", &old], ROWS), "1 2");

        cluster.whole().await;
        let target = insert(&cluster, 3).await;
        insert(&cluster, 4).await;
        reclones_the_others(&cluster, restore(&cluster, &target)).await;
        wait_until_rows(&cluster, "1 2 3").await;
        backup(&cluster, &["verify"]).await;
    });
}

/// Turns backups on, and returns the label of a backup with the empty table.
pub async fn back_up_orders(cluster: &TestCluster, repository: &Repository) -> String {
    enable(cluster, repository, &MANUAL).await;
    sql(cluster, &cluster.leader().await, "CREATE TABLE orders (id int PRIMARY KEY)");
    let label = backup(cluster, &["now"]).await;
    wait_for_next_second().await;
    label
}

/// Returns a time just after the commit.
pub async fn insert(cluster: &TestCluster, id: u32) -> String {
    let primary = cluster.leader().await;
    sql(cluster, &primary, &format!("INSERT INTO orders VALUES ({id})"));
    sql(cluster, &primary, "SELECT now()")
}

pub fn restore(cluster: &TestCluster, target: &str) -> Command {
    command(cluster, &["restore", "--in-place", "--yes", "--to", target])
}

fn undo(cluster: &TestCluster) -> Command {
    command(cluster, &["restore", "--undo", "--yes"])
}

fn pgdata(cluster: &TestCluster, node: &PlannedNode) -> PathBuf {
    cluster.stage.plan.node_dir(node).join("pgdata")
}

/// Runs `restore`, and checks that the member without a restored copy is re-cloned.
async fn reclones_the_others(cluster: &TestCluster, restore: Command) {
    let revision = cluster.revision().await;
    let result = json(restore);
    assert_eq!((&result["state"], &result["problem"]), (&Value::from("restored"), &Value::Null));
    let has_copy =
        |node: &PlannedNode| result["members"].as_array().unwrap().contains(&node.name.as_str().into());
    let other = cluster.stage.plan.data_nodes().find(|node| !has_copy(node)).unwrap();
    assert_rebuilt(cluster, other, revision, FULL_COPY).await;
}

/// Asserts that `node` was rebuilt by `method` since `revision`, and that no member was rebuilt otherwise.
async fn assert_rebuilt(cluster: &TestCluster, node: &PlannedNode, revision: u64, method: &str) {
    let is_rebuilt = || {
        let history = stdout(&mut command(cluster, &["history", "--since", &revision.to_string()]));
        assert!(!history.contains(if method == REWIND { FULL_COPY } else { REWIND }), "{history}");
        history.lines().any(|line| line.contains(node.name.as_str()) && line.contains(method))
    };
    cluster.whole().await;
    wait_until(is_rebuilt, "the rebuild").await;
}

pub async fn wait_until_rows(cluster: &TestCluster, rows: &str) {
    assert_eq!(sql(cluster, &cluster.leader().await, ROWS), rows);
    cluster.whole().await;
    for node in cluster.stage.plan.data_nodes() {
        wait_until(
            || try_local_sql(cluster, node, ROWS).as_deref() == Ok(rows),
            &format!("rows {rows} on {}", node.name),
        )
        .await;
    }
}
