//! Major upgrades of real clusters. `upgrade_checks` covers the refusals, and `cutover_faults` the crashes.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use drill::load::{INSERT_LIMIT, WriteLoad};
use playground::layout::{ClusterOptions, PlannedNode};
use postgres::RunAs;
use test_support::pg_major;

use crate::backups::commands::{assert_fails, limited, stdout};
use crate::backups::repository::Repository;
use crate::backups::source::{self, MANUAL, sql};
use crate::harness::{TestCluster, assert_no_client_errors, run_test, tanist, try_local_sql, wait_until};
use crate::operations::release;
use crate::proxy::client;
use crate::servers::{EtcdCluster, is_there};
use crate::sessions::PinnedClients;
use crate::upgrade_checks;

const CONTENTS: &str = "CREATE EXTENSION amcheck;
    CREATE TABLE stock (id serial PRIMARY KEY, tags int[], note text);
    CREATE INDEX ON stock USING gin (tags);
    ALTER TABLE stock ALTER note SET STORAGE EXTERNAL;
    INSERT INTO stock (tags, note) SELECT ARRAY[n % 9], repeat(md5(n::text), n % 90) FROM generate_series(1, 900) n;
    DELETE FROM stock WHERE id % 11 = 0;
    CREATE UNLOGGED TABLE cache AS SELECT 1 AS one;
    SELECT lo_from_bytea(4711, 'a large object')";
/// The default of `hold.timeout_s`.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);
const MAJOR: &str = "SELECT current_setting('server_version_num')::int / 10000";
const HASH: &str = "SELECT md5(string_agg(stock::text, '' ORDER BY id)), lo_get(4711) FROM stock";

/// The table `stock` before an upgrade.
struct Stock {
    hash: String,
    /// Each member's file, held open so that a copy cannot reuse its inode.
    files: Vec<(PlannedNode, File)>,
}

impl Stock {
    async fn read(cluster: &TestCluster) -> Self {
        let (hash, mut files) = (sql(cluster, &cluster.leader().await, HASH), Vec::new());
        for node in cluster.stage.plan.data_nodes() {
            wait_until(
                || try_local_sql(cluster, node, HASH).as_ref() == Ok(&hash),
                "the table to be replayed",
            )
            .await;
            files.push((node.clone(), File::open(table_file(cluster, node)).unwrap()));
        }
        Self { hash, files }
    }

    /// Checks that every member runs `programs` with intact data, and that only `cloned` has new data files.
    async fn check(&self, cluster: &TestCluster, programs: &Path, cloned: Option<&PlannedNode>) {
        let major = pg_major(programs).to_string();
        for (node, _) in &self.files {
            wait_until(|| try_local_sql(cluster, node, MAJOR).as_ref() == Ok(&major), "the expected version")
                .await;
        }
        cluster.whole().await;
        for (node, file) in &self.files {
            assert_eq!(sql(cluster, node, HASH), self.hash, "{}", node.name);
            let is_copy =
                table_file(cluster, node).metadata().unwrap().ino() != file.metadata().unwrap().ino();
            assert_eq!(is_copy, cloned.is_some_and(|cloned| cloned.name == node.name), "{}", node.name);
            // It is new in PostgreSQL 14.
            if !programs.join("pg_amcheck").exists() {
                continue;
            }
            let mut amcheck = limited(programs.join("pg_amcheck"));
            amcheck.args([
                "--database=postgres",
                "--heapallindexed",
                "--exclude-table=cache",
                "-Upostgres",
                "-p",
                &node.postgres.to_string(),
            ]);
            assert_eq!(stdout(amcheck.arg("-h").arg(cluster.stage.plan.node_dir(node).join("run"))), "");
        }
    }
}

fn pgdata(cluster: &TestCluster, node: &PlannedNode) -> PathBuf {
    cluster.stage.plan.node_dir(node).join("pgdata")
}

fn table_file(cluster: &TestCluster, node: &PlannedNode) -> PathBuf {
    pgdata(cluster, node).join(sql(cluster, node, "SELECT pg_relation_filepath('stock')"))
}

/// Both versions come from one source, because the installed one may be a later minor release than the new one.
fn old_programs() -> PathBuf {
    release("15")
}

/// As the manual requires of applications, these clients' timeout is no shorter than the proxy's hold.
fn patient_load(cluster: &TestCluster, first: u32) -> WriteLoad {
    TestCluster::load_with_timeout(&cluster.stage.document().write_url, first, HOLD_TIMEOUT)
}

async fn begin(name: &str, customize: impl FnOnce(&mut ClusterOptions)) -> TestCluster {
    let customize = |options: &mut ClusterOptions| {
        options.pg_bin = Some(old_programs());
        customize(options);
    };
    let mut cluster = TestCluster::begin_with(name, customize).await;
    cluster.load.take().unwrap().finish().await;
    cluster.load = Some(patient_load(&cluster, 100));
    cluster.writes_flow().await;
    // The checks run on all members at once, which share the processors here.
    tanist(&cluster, &["settings", "set", "failure_detection_ms=5000"]);
    sql(&cluster, &cluster.leader().await, CONTENTS);
    cluster
}

pub fn upgrade(cluster: &TestCluster, new: &Path) -> std::process::Command {
    source::command(
        cluster,
        &["upgrade", "--to", &pg_major(new).to_string(), "--pg-bin", new.to_str().unwrap(), "--yes"],
    )
}

/// Upgrades a cluster in which every member must keep its data files.
async fn upgrade_and_check(cluster: &TestCluster, new: &Path) {
    let stock = Stock::read(cluster).await;
    stdout(&mut upgrade(cluster, new));
    stock.check(cluster, new, None).await;
    let history = crate::harness::tanist(cluster, &["history", "--verbose"]);
    let requester = history.lines().skip_while(|line| !line.contains("upgrade started")).nth(1);
    assert!(requester.is_some_and(|line| line.contains("token from")), "{history}");
}

/// Only the upgrade may hold clients for longer than their usual timeout.
async fn fail_over_and_end(mut cluster: TestCluster) {
    let upgraded = cluster.load.as_ref().unwrap().elapsed();
    cluster.lose_leader().await;
    let history = cluster.end_with_history().await;
    assert_no_client_errors(&history);
    for write in history.operations {
        assert!(write.ended < write.sent.max(upgraded) + INSERT_LIMIT, "{write:?}");
    }
}

async fn stop_standby(cluster: &TestCluster) -> PlannedNode {
    let standby = cluster.standby().await;
    cluster.stage.stop(&standby);
    let is_out = |s: &api::Status| s.sync.names.len() == 1 && s.problems.iter().any(|p| p.code == "TAN0612");
    cluster.wait_until("the standby to count as unreachable", is_out).await;
    standby
}

fn append(file: PathBuf, text: &str) {
    fs::write(&file, fs::read_to_string(&file).unwrap_or_default() + text).unwrap();
}

#[test]
fn major_upgrade_under_load_causes_no_client_error_and_copies_no_table() {
    run_test(async {
        let (new, cluster) = (release("18"), begin("major", |_| {}).await);
        for node in cluster.stage.plan.data_nodes() {
            append(pgdata(&cluster, node).join("own.conf"), &format!("site.name = '{}'\n", node.name));
            append(pgdata(&cluster, node).join("postgresql.conf"), "include 'own.conf'\n");
        }
        upgrade_checks::bad_input_is_refused(&cluster, &new).await;
        let (stock, reader) = (Stock::read(&cluster).await, client(&cluster.stage.document().read_url).await);
        let frozen = cluster.stage.plan.node_dir(&cluster.leader().await).join("frozen.json");
        let url = cluster.stage.document().write_url;
        let (pinned, rival) = (PinnedClients::connect(&url).await, client(&url).await);
        let (mut command, mut reads_in_pause) = (upgrade(&cluster, &new), 0);
        let upgrading = std::thread::spawn(move || stdout(&mut command));
        let read = async {
            while !upgrading.is_finished() {
                let was_paused = frozen.exists();
                reader.simple_query("SELECT count(*), pg_sleep(0.02) FROM stock").await.unwrap();
                reads_in_pause += u32::from(was_paused && frozen.exists());
            }
        };
        pinned.outlast(&rival, read).await;
        upgrading.join().unwrap();
        assert!(reads_in_pause >= 5, "only {reads_in_pause} reads were served while the primary was stopped");
        upgrade_checks::follow_up_commands_are_idempotent(&cluster, &new);
        stock.check(&cluster, &new, None).await;
        for node in cluster.stage.plan.data_nodes() {
            assert_eq!(sql(&cluster, node, "SHOW site.name"), node.name.as_str());
        }
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn new_version_that_does_not_start_returns_to_the_old_one_without_a_client_error() {
    run_test(async {
        let (new, cluster) = (release("18"), begin("major-revert", |_| {}).await);
        fail_to_start(&cluster, &new).await;
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn soak_return_to_the_old_version_resumes_after_members_are_killed() {
    run_test(async {
        let (new, mut cluster) = (release("18"), begin("major-revert-kills", |_| {}).await);
        cluster.load.take().unwrap().finish().await;
        let script = r#"case "$* " in *"/pgdata "*) exit 1 ;; esac; exec "$real" "$@""#;
        let programs = altered_programs(&cluster, &new, "postgres", script);
        // The source comes first, and then its partner.
        for (task, victims) in
            ["stopping the new version for a rollback", "restoring the previous data directory"]
                .into_iter()
                .flat_map(|task| [(task, 0..1), (task, 1..2), (task, 0..3)])
        {
            let (stock, primary) = (Stock::read(&cluster).await, cluster.leader().await);
            let mut members: Vec<_> = cluster.stage.plan.data_nodes().collect();
            members.sort_by_key(|node| node.name != primary.name);
            let log = cluster.stage.plan.node_dir(members[victims.start]).join("tanist.log");
            let begun = || fs::read_to_string(&log).unwrap().matches(&format!("{task}: started")).count();
            let (before, mut command) = (begun(), upgrade(&cluster, &programs));
            let upgrading = std::thread::spawn(move || command.output().unwrap());
            wait_until(|| begun() > before, task).await;
            members[victims.clone()].iter().for_each(|node| cluster.stage.kill(node));
            members[victims].iter().for_each(|node| cluster.stage.start(node).unwrap());
            let printed = String::from_utf8(upgrading.join().unwrap().stderr).unwrap();
            assert!(printed.contains("rolled-back"), "{printed}");
            stock.check(&cluster, &old_programs(), None).await;
        }
        cluster.load = Some(TestCluster::load(&cluster.stage.document().write_url, 200));
        fail_over_and_end(cluster).await;
    });
}

/// Turns each member's data directory and `pg_wal` into links, and moves `stock` to a tablespace.
async fn spread_over_volumes(cluster: &mut TestCluster) {
    let (primary, plan) = (cluster.leader().await, &cluster.stage.plan);
    let space = |node| plan.node_dir(node).join("space");
    for node in plan.data_nodes() {
        os::durable::make_dir(&space(node), 0o700, RunAs::for_server().unwrap()).unwrap();
    }
    sql(cluster, &primary, &format!("CREATE TABLESPACE space LOCATION '{}'", space(&primary).display()));
    let oid = sql(cluster, &primary, "SELECT oid FROM pg_tablespace WHERE spcname = 'space'");
    sql(cluster, &primary, "CHECKPOINT");
    sql(cluster, &primary, "DELETE FROM stock WHERE id = 1");
    Stock::read(cluster).await;
    cluster.load.take().unwrap().finish().await;
    cluster.stage.stop_all();
    let version = fs::read_dir(space(&primary)).unwrap().next().unwrap().unwrap().file_name();
    for node in plan.data_nodes() {
        // On one host, each standby needs a location of its own.
        let (dir, link) = (plan.node_dir(node), pgdata(cluster, node).join("pg_tblspc").join(&oid));
        os::durable::make_dir(&space(node).join(&version), 0o700, RunAs::for_server().unwrap()).unwrap();
        fs::remove_file(&link).unwrap();
        symlink(space(node), link).unwrap();
        for (path, volume) in [("pgdata/pg_wal", "wal-volume"), ("pgdata", "data-volume")] {
            fs::rename(dir.join(path), dir.join(volume)).unwrap();
            symlink(dir.join(volume), dir.join(path)).unwrap();
        }
        cluster.stage.start(node).unwrap();
    }
    cluster.whole().await;
    cluster.stage.start_proxy().unwrap();
    cluster.load = Some(TestCluster::load(&cluster.stage.document().write_url, 200));
    sql(
        cluster,
        &cluster.leader().await,
        "ALTER TABLE stock SET TABLESPACE space; DELETE FROM stock WHERE id = 2",
    );
}

/// A copy of the programs `new` in which the shell commands `script` replace `program`. They find the original in
/// `$real`.
fn altered_programs(cluster: &TestCluster, new: &Path, program: &str, script: &str) -> PathBuf {
    let dir = cluster.stage.plan.dir.join(format!("altered-{program}"));
    fs::create_dir(&dir).unwrap();
    for other in fs::read_dir(new).unwrap().flatten().filter(|other| other.file_name() != program) {
        symlink(other.path(), dir.join(other.file_name())).unwrap();
    }
    fs::write(dir.join(program), format!("#!/bin/sh\nreal={}/{program}\n{script}\n", new.display())).unwrap();
    fs::set_permissions(dir.join(program), fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

/// Upgrades with a `pg_upgrade` that reports a failure after it has converted the live directory.
async fn fail_in_pg_upgrade(cluster: &TestCluster, new: &Path) {
    let script = r#""$real" "$@" || exit; case "$*" in *--check*) ;; *"/pgdata "*) exit 1 ;; esac"#;
    expect_rollback(cluster, &altered_programs(cluster, new, "pg_upgrade", script), "TAN1103").await;
}

/// Upgrades with a server that passes all checks, but does not start in the primary's data directory. The partner
/// starts, so both a stopped and a running server return to the old version.
async fn fail_to_start(cluster: &TestCluster, new: &Path) {
    let pgdata = pgdata(cluster, &cluster.leader().await);
    let script = format!(r#"case "$* " in *" {} "*) exit 1 ;; esac; exec "$real" "$@""#, pgdata.display());
    expect_rollback(cluster, &altered_programs(cluster, new, "postgres", &script), "did not start").await;
}

async fn expect_rollback(cluster: &TestCluster, programs: &Path, message: &str) {
    let (stock, term) = (Stock::read(cluster).await, cluster.term().await);
    let primary = cluster.leader().await;
    let old = release(&sql(cluster, &primary, MAJOR));
    assert_fails(upgrade(cluster, programs), message);
    cluster.next_term(term).await;
    assert_eq!(cluster.leader().await.name, primary.name);
    stock.check(cluster, &old, None).await;
}

#[test]
fn soak_failed_upgrades_roll_back_and_the_next_keeps_tablespaces_and_volumes() {
    run_test(async {
        let (new, mut cluster) = (release("18"), begin("major-volumes", |_| {}).await);
        spread_over_volumes(&mut cluster).await;
        fail_in_pg_upgrade(&cluster, &new).await;
        fail_to_start(&cluster, &new).await;

        let stock = Stock::read(&cluster).await;
        upgrade_and_check(&cluster, &new).await;
        // A base backup must omit the old files, which are inside the data directory here.
        let (standby, since) = (cluster.standby().await, cluster.revision().await);
        cluster.reinit(&standby).await;
        cluster.wait_until_rejoined(&standby, since).await;
        assert!(!pgdata(&cluster, &standby).join(postgres::layout::WORKSPACES).exists());
        tanist(&cluster, &["upgrade", "--remove-old", "--yes"]);
        stock.check(&cluster, &new, Some(&standby)).await;
        for node in cluster.stage.plan.data_nodes() {
            let dir = cluster.stage.plan.node_dir(node);
            assert!(dir.join("pgdata").is_symlink() && dir.join("pgdata/pg_wal").is_symlink());
            assert!(table_file(&cluster, node).canonicalize().unwrap().starts_with(dir.join("space")));
            assert_eq!(fs::read_dir(dir.join("space")).unwrap().count(), 1, "{}", node.name);
        }
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn soak_cluster_whose_bootstrap_superuser_has_another_name_is_upgraded_and_reverts_the_next_upgrade() {
    run_test(async {
        let (new, mut cluster) = (release("18"), begin("major-admin", |_| {}).await);
        cluster.load.take().unwrap().finish().await;
        // A session cannot rename its own role.
        let rename = "CREATE ROLE other SUPERUSER; SET SESSION AUTHORIZATION other;
            ALTER ROLE postgres RENAME TO admin; CREATE ROLE postgres SUPERUSER LOGIN;
            UPDATE pg_authid SET rolpassword = (SELECT rolpassword FROM pg_authid WHERE oid = 10)
            WHERE rolname = 'postgres'";
        sql(&cluster, &cluster.leader().await, rename);
        // The agents' open sessions belong to the renamed role.
        tanist(&cluster, &["restart"]);
        // The members find these programs only through `--pg-bin`, and must find them again after a rollback.
        upgrade_and_check(
            &cluster,
            &altered_programs(&cluster, &release("17"), "psql", r#"exec "$real" "$@""#),
        )
        .await;
        fail_to_start(&cluster, &new).await;
        cluster.load = Some(TestCluster::load(&cluster.stage.document().write_url, 200));
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn soak_major_upgrade_with_etcd_and_a_wal_witness() {
    if !is_there("soak_major_upgrade_with_etcd_and_a_wal_witness") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    run_test(async {
        let (new, store) = (release("18"), format!("etcd={}", etcd.urls().join(",")).parse().unwrap());
        let cluster =
            begin("major-witness", |o| (o.nodes, o.wal_witness, o.store) = (Some(2), true, Some(store)))
                .await;
        upgrade_and_check(&cluster, &new).await;
        // The next primary can commit only if the witness stores the new version's WAL.
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn soak_standby_that_lacks_one_update_is_cloned_although_the_old_programs_are_gone() {
    run_test(async {
        let (new, installed) = (release("18"), test_support::temp_dir());
        let old = installed.path().join(format!("pg-{}", pg_major(&old_programs())));
        symlink(old_programs().parent().unwrap(), &old).unwrap();
        symlink(new.parent().unwrap(), installed.path().join("pg-18")).unwrap();
        let mut cluster = begin("major-behind", |o| o.pg_bin = Some(old.join("bin"))).await;
        cluster.load.take().unwrap().finish().await;
        cluster.stage.plan.pg_bin.clone_from(&new);
        let (mut stock, primary) = (Stock::read(&cluster).await, cluster.leader().await);
        let absent = stop_standby(&cluster).await;
        sql(&cluster, &primary, "UPDATE stock SET id = -1 WHERE id = 900");
        stock.hash = sql(&cluster, &primary, HASH);
        tanist(&cluster, &["upgrade", "--to", "18", "--skip-unreachable", "--yes"]);
        fs::remove_file(old).unwrap();
        cluster.stage.start(&absent).unwrap();
        stock.check(&cluster, &new, Some(&absent)).await;
        assert!(cluster.agent_log(&absent).contains("TAN1104"));
        cluster.load = Some(TestCluster::load(&cluster.stage.document().write_url, 200));
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn soak_upgrade_keeps_multixacts_and_large_objects_on_19() {
    // A lock and an update by a subtransaction leave each old row version with a multixact, which hides it.
    const MULTIXACTS: &str = "ALTER TABLE stock SET (autovacuum_enabled = off);
        DO $$ BEGIN FOR n IN 1..900 LOOP
            PERFORM FROM stock WHERE id = n FOR KEY SHARE;
            BEGIN UPDATE stock SET tags = tags || n WHERE id = n; EXCEPTION WHEN division_by_zero THEN END;
        END LOOP; END $$;
        CREATE ROLE archivist; GRANT SELECT ON LARGE OBJECT 4711 TO archivist;
        SELECT count(lo_from_bytea(0, md5(n::text)::bytea)) FROM generate_series(1, 500) n";
    const OBJECTS: &str = "SELECT md5(string_agg(concat(oid, lomacl, lo_get(oid)), '' ORDER BY oid)) FROM pg_largeobject_metadata";
    // The conversion keeps one member of each multixact, the updater.
    const MEMBERS: &str = "SELECT count(*), md5(string_agg(m::text, ''))
        FROM generate_series(1, 800) n, pg_get_multixact_members(n::text::xid) m WHERE mode = 'nokeyupd'";
    run_test(async {
        let new = release("19");
        // Both versions must use one libc.
        let old = new.join("../../18/bin").canonicalize().unwrap();
        let cluster = begin("major-19", |o| o.pg_bin = Some(old)).await;
        let primary = cluster.leader().await;
        let term = cluster.term().await;
        sql(&cluster, &primary, "ALTER DATABASE postgres SET standard_conforming_strings = off");
        assert_fails(upgrade(&cluster, &new), "non-standard string literals");
        sql(&cluster, &primary, "ALTER DATABASE postgres RESET ALL");
        tanist(&cluster, &["settings", "set", "io_workers=2"]);
        assert_fails(upgrade(&cluster, &new), "io_workers");
        tanist(&cluster, &["settings", "set", "io_workers="]);
        let rule = "host all dialup all radius radiusservers=127.0.0.1 radiussecrets=hush";
        tanist(&cluster, &["settings", "hba", "add", rule]);
        assert_fails(upgrade(&cluster, &new), "radius");
        tanist(&cluster, &["settings", "hba", "remove", rule]);
        assert_eq!(cluster.term().await, term, "a refusal stops nothing");

        sql(&cluster, &primary, MULTIXACTS);
        let before = [OBJECTS, MEMBERS].map(|query| sql(&cluster, &primary, query));
        assert!(!before[1].starts_with("0|"), "{before:?}");
        upgrade_and_check(&cluster, &new).await;
        for node in cluster.stage.plan.data_nodes() {
            assert_eq!([OBJECTS, MEMBERS].map(|query| sql(&cluster, node, query)), before, "{}", node.name);
            assert_eq!(sql(&cluster, node, "SHOW max_locks_per_transaction"), "128");
        }
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn soak_upgrade_from_17_keeps_logical_slots_and_an_emptied_member_clones_the_new_version() {
    run_test(async {
        let (new, cluster) = (release("18"), begin("major-17", |o| o.pg_bin = Some(release("17"))).await);
        tanist(&cluster, &["settings", "set", "wal_level=logical"]);
        tanist(&cluster, &["restart"]);
        cluster.whole().await;
        let (stock, primary) = (Stock::read(&cluster).await, cluster.leader().await);
        let absent = stop_standby(&cluster).await;
        fs::remove_dir_all(pgdata(&cluster, &absent)).unwrap();
        sql(
            &cluster,
            &primary,
            "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)",
        );
        // The consumer exits when the primary shuts down.
        let mut consumer = limited(new.join("pg_recvlogical"));
        consumer.args([
            "--start",
            "--no-loop",
            "--slot=cdc",
            "-dpostgres",
            "-Upostgres",
            "-p",
            &primary.postgres.to_string(),
        ]);
        consumer.arg("-h").arg(cluster.stage.plan.node_dir(&primary).join("run"));
        let mut consumer = consumer.arg("-f").arg(cluster.stage.plan.dir.join("decoded")).spawn().unwrap();
        let slot = |node, column| {
            try_local_sql(
                &cluster,
                node,
                &format!("SELECT {column} FROM pg_replication_slots WHERE slot_name = 'cdc'"),
            )
        };
        wait_until(|| slot(&primary, "active").as_deref() == Ok("t"), "the consumer").await;
        stdout(upgrade(&cluster, &new).arg("--skip-unreachable"));
        consumer.wait().unwrap();
        cluster.stage.start(&absent).unwrap();
        stock.check(&cluster, &new, Some(&absent)).await;
        assert!(
            sql(&cluster, &primary, "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL)")
                .contains("INSERT")
        );
        for node in cluster.stage.plan.data_nodes().filter(|node| node.name != primary.name) {
            wait_until(|| slot(node, "synced").as_deref() == Ok("t"), "a copy of the slot").await;
        }
        fail_over_and_end(cluster).await;
    });
}

#[test]
fn soak_upgrade_from_11_to_15_is_followed_by_a_restorable_backup() {
    run_test(async {
        let (new, cluster) = (release("15"), begin("major-11", |o| o.pg_bin = Some(release("11"))).await);
        source::enable(&cluster, &Repository::directory(&cluster.stage.plan, "repository"), &MANUAL).await;
        let (before, stock) = (source::backup(&cluster, &["now"]).await, Stock::read(&cluster).await);
        fail_to_start(&cluster, &new).await;
        stdout(&mut upgrade(&cluster, &new));
        tanist(&cluster, &["upgrade", "--update-extensions", "--yes"]);
        stock.check(&cluster, &new, None).await;
        let verified = source::backup(&cluster, &["verify"]).await;
        assert_eq!(source::labels(&cluster), [verified]);
        assert_eq!(source::list(&cluster).earlier_backups[0].label, before);
        fail_over_and_end(cluster).await;
    });
}
