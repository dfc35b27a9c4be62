//! What the operator and the clients learn before, during and after a restore in place.

use std::fs;
use std::path::Path;
use std::process::Command;

use fault_matrix::fault;
use serde_json::Value;

use crate::backups::commands::{assert_fails, json, paused_psql, stdout};
use crate::backups::host::Host;
use crate::backups::repository::Repository;
use crate::backups::source::{archive_wal, backup, command, list, quiet_cluster, sql, wait_until_continuous};
use crate::harness::{TestCluster, run_test, try_tanist, wait_until};
use crate::proxy::client;
use crate::restore_in_place::{ROWS, back_up_orders, insert, restore, wait_until_rows};

#[test]
fn ambiguous_target_is_refused_and_the_chosen_one_can_be_inspected_before_clients_are_disconnected() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-targets").await;
        back_up_orders(&cluster, &repository).await;
        let primary = cluster.leader().await;
        let run = |statement: &str| sql(&cluster, &primary, statement);
        run("CREATE ROLE app LOGIN PASSWORD 'earlier'; SELECT pg_create_restore_point('deploy')");
        // This record spans segments.
        let before_commit =
            run("SELECT now() FROM pg_logical_emit_message(false, 'x', repeat('x', 17 << 20))");
        let after_commit = insert(&cluster, 1).await;
        run("SELECT pg_create_restore_point('deploy'); ALTER ROLE app PASSWORD 'later'");
        run("SELECT pg_create_restore_point('deploy2')");
        let discarded_time = insert(&cluster, 2).await;
        let discarded_timeline = list(&cluster).timeline.to_string();

        let refusal =
            try_tanist(&cluster, &["restore", "--in-place", "--yes", "--to", "deploy"]).unwrap_err();
        assert!(refusal.contains("TAN1009") && refusal.contains("2 times"), "{refusal}");
        let newest = refusal.split("--to ").nth(1).unwrap().split(' ').next().unwrap();
        let host = Host::new(&cluster.stage.plan, "copy");
        host.assert_refuses(host.restore(&repository, "deploy", &[]), newest);

        let paused = pause(&cluster, newest);
        let inspect = |statement| paused_psql(&cluster.stage.plan, &paused, statement);
        assert_eq!(stdout(&mut inspect(ROWS)), "1");
        assert_fails(inspect("BEGIN READ WRITE"), "during recovery");
        assert_eq!(run(ROWS), "1 2");
        wait_for_work(&cluster, "paused", true).await;
        let url = cluster.stage.document().write_url;
        let session = client(&url).await;
        assert!(logs_in(&url, "later").await);

        let restored = json(conclude(&cluster, "--resume"));
        assert!(restored["problem"].is_null(), "{restored}");
        let last_commit = restored["last_commit"].as_str().unwrap();
        assert!(
            (&*before_commit..&*discarded_time)
                .contains(&&*run(&format!("SELECT timestamptz '{last_commit}'")))
        );
        assert!(session.batch_execute("SELECT 1").await.is_err());
        assert!(!logs_in(&url, "later").await && logs_in(&url, "earlier").await);
        insert(&cluster, 3).await;
        wait_until_rows(&cluster, "1 3").await;
        wait_for_work(&cluster, "B on", true).await;
        json(command(&cluster, &["restore", "--remove-old", "--yes"]));
        wait_for_work(&cluster, "B on", false).await;

        wait_until_continuous(&cluster).await;
        host.assert_refuses(
            host.restore(&repository, "deploy2", &[]),
            &format!("--timeline {discarded_timeline} ("),
        );
        // The point at which the restore stopped is part of the new history.
        host.assert_refuses(host.restore(&repository, "deploy", &[]), &format!("{newest} ("));
        let choice = format!("--timeline {discarded_timeline} for the state with ");
        host.assert_refuses(host.restore(&repository, &discarded_time, &[]), &choice);
        json(host.restore(&repository, &discarded_time, &["--dry-run", "--timeline", &discarded_timeline]));
        json(host.restore(&repository, &after_commit, &["--dry-run"]));
    });
}

#[test]
fn restore_changes_nothing_if_its_undo_would_need_damaged_wal_or_its_pause_is_canceled() {
    run_test(async {
        let mut cluster = TestCluster::begin("in-place-undo", 1).await;
        cluster.load.take().unwrap().finish().await;
        let repository = Repository::directory(&cluster.stage.plan, "repository");
        back_up_orders(&cluster, &repository).await;
        let target = insert(&cluster, 1).await;
        insert(&cluster, 2).await;
        let earlier = repository.find(&format!("*/{}-*", archive_wal(&cluster).await));
        let name = archive_wal(&cluster).await;
        // The file can be unpacked, so only its checksum shows the damage.
        fs::copy(earlier, repository.find(&format!("*/{name}-*"))).unwrap();
        let term = cluster.term().await;
        assert_fails(restore(&cluster, &target), &format!("{name} is damaged"));

        backup(&cluster, &["now"]).await;
        let paused = pause(&cluster, &target);
        backup(&cluster, &["now"]).await;
        json(conclude(&cluster, "--cancel"));
        let socket = Path::new(paused["host"].as_str().unwrap()).join(".s.PGSQL.5432");
        wait_until(|| !socket.exists(), "the server of the copy to stop").await;
        assert_fails(conclude(&cluster, "--resume"), "TAN1155");
        assert_eq!(cluster.term().await, term);
        wait_until_rows(&cluster, "1 2").await;
    });
}

#[test]
fn soak_paused_restore_keeps_its_copy_when_its_member_is_killed() {
    run_test(async {
        let (cluster, repository) = quiet_cluster("in-place-paused").await;
        let label = back_up_orders(&cluster, &repository).await;
        let target = insert(&cluster, 1).await;
        insert(&cluster, 2).await;
        let source = cluster.leader().await;
        let term = cluster.term().await;
        pause(&cluster, &target);
        fault::kill_node(&cluster.stage, &source);
        cluster.next_term(term).await;
        cluster.stage.start(&source).unwrap();
        cluster.whole().await;
        json(conclude(&cluster, "--resume"));
        insert(&cluster, 3).await;
        wait_until_rows(&cluster, "1 3").await;
        let log = cluster.agent_log(&source);
        assert_eq!(log.matches("the restore has reached its target").count(), 1);
        wait_until_continuous(&cluster).await;
        let host = Host::new(&cluster.stage.plan, "copy");
        assert_eq!(host.query_at(&repository, "latest", &["--backup", &label], ROWS), "1 3");
    });
}

/// Waits until the status does, or does not, list work with these words.
pub async fn wait_for_work(cluster: &TestCluster, words: &str, is_listed: bool) {
    cluster.wait_until(words, |s| s.remaining_work.concat().contains(words) == is_listed).await;
}

fn pause(cluster: &TestCluster, target: &str) -> Value {
    json(command(cluster, &["restore", "--in-place", "--pause", "--to", target]))
}

fn conclude(cluster: &TestCluster, flag: &str) -> Command {
    command(cluster, &["restore", "--in-place", "--yes", flag])
}

async fn logs_in(url: &str, password: &str) -> bool {
    let mut config: tokio_postgres::Config = url.parse().unwrap();
    config.user("app").password(password).connect(tokio_postgres::NoTls).await.is_ok()
}
