//! The cluster is reported as writable only while a new client can log in and commit.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use api::Status;
use fault_matrix::fault;
use fault_matrix::fault::disk::Disk;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;
use postgres::RunAs;

use crate::harness::{
    TestCluster, local_sql, require_root, run_test, tanist, try_local_sql, try_tanist, wait_until,
};
use crate::recovery::{pgdata, server_log, session, wait_until_it_has_lasted};

fn reports(status: &Status, code: &str, words: &str) -> bool {
    status.problems.iter().any(|p| p.code == code && p.what.contains(words))
}

async fn wait_until_healthy(cluster: &TestCluster) {
    cluster.wait_until("no problem", |s| s.writable && s.problems.is_empty()).await;
}

#[test]
fn write_failures_that_a_failover_cannot_fix_are_only_reported() {
    run_test(async {
        let cluster = TestCluster::begin("unwritable", 3).await;
        let (primary, term) = (cluster.leader().await, cluster.term().await);
        let admin = session(&cluster, &primary, "SET default_transaction_read_only = off").await;
        for (cause, words, remedy) in [
            (
                "ALTER ROLE ALL SET default_transaction_read_only = on",
                "read_only",
                "ALTER ROLE ALL RESET ALL",
            ),
            ("ALTER ROLE ALL SET session_preload_libraries = absent", "absent", "ALTER ROLE ALL RESET ALL"),
            ("BEGIN; LOCK pg_db_role_setting", "system catalog", "ROLLBACK"),
        ] {
            admin.batch_execute(cause).await.unwrap();
            cluster.wait_until(cause, |s| !s.writable && reports(s, "TAN0680", words)).await;
            admin.batch_execute(remedy).await.unwrap();
        }
        admin
            .batch_execute("CREATE ROLE loader; ALTER ROLE loader SET synchronous_commit = off")
            .await
            .unwrap();
        let weak =
            cluster.wait_until("the weak setting", |s| s.writable && reports(s, "TAN0760", "loader")).await;
        assert!(!weak.outlook.words.contains("no data loss"), "{weak:?}");
        admin
            .batch_execute("DROP ROLE loader; ALTER DATABASE postgres SET default_transaction_read_only = on")
            .await
            .unwrap();
        cluster.wait_until("the read-only database", |s| reports(s, "TAN0683", "read_only")).await;
        admin.batch_execute("ALTER DATABASE postgres RESET ALL").await.unwrap();

        let on_standbys = |statement| {
            for node in cluster.stage.plan.data_nodes().filter(|node| node.name != primary.name) {
                local_sql(&cluster, node, statement);
            }
        };
        // Replay past the catalog lock first. A standby paused while holding it would block logins.
        admin.batch_execute("SET synchronous_commit = remote_apply; CREATE TABLE replayed ()").await.unwrap();
        on_standbys("SELECT pg_wal_replay_pause()");
        let resume = async {
            cluster.wait_until("the waiting commit", |s| !s.writable).await;
            on_standbys("SELECT pg_wal_replay_resume()");
        };
        let commit = admin.batch_execute("CREATE TABLE applied ()");
        tokio::join!(commit, resume).0.unwrap();
        wait_until_healthy(&cluster).await;
        assert_eq!(cluster.term().await, term);
    });
}

#[test]
fn writability_check_uses_no_xids_when_idle_and_detects_smart_shutdown() {
    run_test(async {
        let mut cluster = TestCluster::begin("idle-check", 3).await;
        cluster.load.take().unwrap().finish().await;
        let (primary, term) = (cluster.leader().await, cluster.term().await);
        let observer = session(&cluster, &primary, "SET log_statement = none").await;
        tanist(&cluster, &["settings", "set", "log_connections=on", "log_statement=all", "autovacuum=off"]);
        let logins = || server_log(&cluster, &primary).matches("authorized: user=tanist_agent").count();
        wait_until(|| logins() > 0, "a test login with the new settings").await;
        let traces = async || {
            let row = observer.query_one("SELECT txid_snapshot_xmax(txid_current_snapshot())", &[]).await;
            (row.unwrap().get::<_, i64>(0), server_log(&cluster, &primary).matches("statement:").count())
        };
        let (before, logins_before) = (traces().await, logins());
        wait_until_it_has_lasted(7).await;
        assert_eq!(traces().await, before, "transaction IDs and logged statements");
        // The first login may have preceded the probe that saw the reload.
        assert!(logins() <= logins_before + 1);

        for node in [cluster.standby().await, primary] {
            let postmaster = cluster.stage.pids(&node).postmaster;
            kill(Pid::from_raw(postmaster.unwrap()), Signal::SIGTERM).unwrap();
            let is_restarted = || {
                cluster.stage.pids(&node).postmaster != postmaster
                    && try_local_sql(&cluster, &node, "SELECT").is_ok()
            };
            wait_until(is_restarted, "the shutdown to end").await;
            cluster.whole().await;
        }
        assert!(cluster.term().await > term);
    });
}

/// Moves the WAL of a stopped member to a new volume.
fn move_wal(cluster: &TestCluster, node: &PlannedNode, image: PathBuf) -> Disk {
    let disk = Disk::make(&image, &cluster.stage.plan.dir.join("wal-volume")).unwrap();
    let pg_wal = pgdata(cluster, node).join("pg_wal");
    assert!(Command::new("mv").arg(&pg_wal).arg(disk.at()).status().unwrap().success());
    std::os::unix::fs::symlink(disk.at().join("pg_wal"), pg_wal).unwrap();
    disk
}

#[test]
fn a_failed_wal_volume_disqualifies_a_standby_and_ends_the_term_of_a_primary() {
    if !require_root("a WAL volume") {
        return;
    }
    run_test(async {
        let images = tempfile::tempdir_in("/var/tmp").unwrap();
        let cluster = TestCluster::begin("wal-volume", 3).await;
        let node = cluster.standby().await;
        cluster.stage.stop(&node);
        let disk = move_wal(&cluster, &node, images.path().join("wal"));
        cluster.stage.start(&node).unwrap();
        cluster.whole().await;

        let (full, switchover) = (disk.fill().unwrap(), ["switchover", "--to", node.name.as_str()]);
        let status = cluster.wait_until("the full volume", |s| reports(s, "TAN0681", "pg_wal is full")).await;
        assert_ne!(status.outlook.successor.as_deref(), Some(node.name.as_str()));
        assert!(try_tanist(&cluster, &switchover).is_err());
        drop(full);
        wait_until_healthy(&cluster).await;
        wait_until(|| try_tanist(&cluster, &switchover).is_ok(), "the switchover").await;
        cluster.whole().await;

        cluster.full_load().await;
        let (term, hung) = (cluster.term().await, disk.hang().unwrap());
        cluster.next_term(term).await;
        cluster.wait_until("the cause", |s| reports(s, "TAN0681", "pg_wal does not complete writes")).await;
        drop(hung);
        cluster.end().await;
    });
}

#[test]
fn approaching_xid_wraparound_is_reported_and_does_not_block_an_election() {
    /// The number of transactions per `pg_xact` page. A new page needs no earlier file contents.
    const PAGE: u32 = 32_768;
    run_test(async {
        let mut cluster = TestCluster::begin("wraparound", 1).await;
        cluster.load.take().unwrap().finish().await;
        let node = cluster.leader().await;
        tanist(&cluster, &["settings", "set", "log_min_messages=error", "client_min_messages=error"]);
        // Removing this table's file stops autovacuum from resolving the wraparound.
        let file = local_sql(&cluster, &node, "CREATE TABLE old (); SELECT pg_relation_filepath('old')");
        cluster.stage.stop(&node);
        let (dir, owner) = (pgdata(&cluster, &node), RunAs::for_server().unwrap());
        std::fs::remove_file(dir.join(file)).unwrap();
        let run = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(cluster.stage.plan.pg_bin.join(program));
            owner.apply(command.args(arguments).current_dir(&dir).stdin(Stdio::null()));
            let out = command.output().unwrap();
            assert!(out.status.success(), "{out:?}");
        };
        let xid = (i32::MAX as u32 - 3_000_000) / PAGE * PAGE;
        run("pg_resetwal", &["--next-transaction-id", &xid.to_string(), "."]);
        // `pg_resetwal` records `wal_level = minimal`, which a standby refuses. A run as a primary corrects that.
        std::fs::rename(dir.join("standby.signal"), dir.join("hidden")).unwrap();
        run("postgres", &["--single", "-D", ".", "postgres"]);
        std::fs::rename(dir.join("hidden"), dir.join("standby.signal")).unwrap();
        cluster.stage.start(&node).unwrap();
        cluster.wait_until("the warning", |s| s.writable && reports(s, "TAN0682", "wraparound")).await;

        let client = session(&cluster, &node, "SET synchronous_commit = off").await;
        let refused =
            client.batch_execute("DO $$ BEGIN LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$").await;
        assert_eq!(refused.unwrap_err().code().unwrap().code(), "54000");
        let is_stopped = |s: &Status| !s.writable && reports(s, "TAN0680", "wraparound");
        let term = cluster.wait_until("the refusal", is_stopped).await.term;
        fault::kill_postmaster(&cluster.stage, &node);
        cluster.wait_until("the next term", |s| s.term > term && s.phase == "open" && is_stopped(s)).await;
        crate::proxy::client(&cluster.stage.document().write_url)
            .await
            .batch_execute("SELECT 1")
            .await
            .unwrap();
    });
}
