//! pg_cron and pg_stat_statements, both of which must be preloaded.

use std::path::Path;

use nix::sys::signal::Signal;
use playground::layout::PlannedNode;
use playground::processes::send;

use crate::backups::commands::json;
use crate::backups::host::Host;
use crate::backups::repository::Repository;
use crate::backups::source::{MANUAL, archive_wal, backup, enable, sql};
use crate::harness::{TestCluster, run_test, tanist, try_local_sql, wait_until};

/// Only the distribution's PostgreSQL has pg_cron.
const POSTGRESQL: &str = "/usr/lib/postgresql/15";
const RECORD_RUN: &str = "INSERT INTO runs (port) VALUES (current_setting('port'))";
const RUNS: &str = "SELECT string_agg(port, ' ' ORDER BY id) FROM runs";
const LONG_JOB: &str = "SELECT pg_sleep(3600)";
const TRACKED_RUNS: &str =
    "SELECT sum(calls) > 0 FROM pg_stat_statements WHERE query LIKE 'SELECT string_agg(port%'";

#[derive(Clone, Copy, PartialEq)]
enum Jobs {
    BackgroundWorkers,
    Connections,
}

/// Starts a cluster whose jobs run at each promotion, so that a test need not wait for the next minute.
async fn begin(name: &str, jobs: Jobs) -> Option<(TestCluster, Repository)> {
    if !Path::new(POSTGRESQL).join("lib/pg_cron.so").exists() {
        test_support::skip(name, "it needs postgresql-15-cron");
        return None;
    }
    let cluster = TestCluster::begin_with(name, |o| o.pg_bin = Some(Path::new(POSTGRESQL).join("bin"))).await;
    let repository = Repository::directory(&cluster.stage.plan, "repository");
    let workers = format!("cron.use_background_workers={}", jobs == Jobs::BackgroundWorkers);
    let preload = "shared_preload_libraries=pg_cron,pg_stat_statements";
    enable(&cluster, &repository, &[MANUAL[0], MANUAL[1], preload, &workers, "failure_detection_ms=2000"])
        .await;
    let create = "CREATE EXTENSION pg_cron; CREATE EXTENSION pg_stat_statements; CREATE TABLE runs (id serial, port text)";
    let primary = cluster.leader().await;
    sql(&cluster, &primary, create);
    // A job stores its address, and these members have different ones. So each member needs its own job.
    let copies = if jobs == Jobs::Connections { 3 } else { 1 };
    for node in cluster.stage.plan.data_nodes().take(copies) {
        for command in [RECORD_RUN, LONG_JOB] {
            let id = sql(&cluster, &primary, &format!("SELECT cron.schedule('@reboot', $${command}$$)"));
            let sockets = cluster.stage.plan.node_dir(node).join("run");
            let address = format!("nodename = '{}', nodeport = {}", sockets.display(), node.postgres);
            sql(&cluster, &primary, &format!("UPDATE cron.job SET {address} WHERE jobid = {id}"));
        }
    }
    Some((cluster, repository))
}

async fn wait_until_active(cluster: &TestCluster, node: &PlannedNode, condition: &str) {
    let query = format!("SELECT count(*) > 0 FROM pg_stat_activity WHERE {condition}");
    wait_until(|| sql(cluster, node, &query) == "t", condition).await;
}

/// Checks that the new primary, and no other member, has started the jobs once.
async fn assert_jobs_moved(cluster: &TestCluster, runs: &mut Vec<String>) {
    cluster.whole().await;
    let primary = cluster.leader().await;
    runs.push(primary.postgres.to_string());
    wait_until(|| sql(cluster, &primary, RUNS).split_whitespace().count() >= runs.len(), "a job").await;
    assert_eq!(sql(cluster, &primary, RUNS), runs.join(" "));
    assert_eq!(sql(cluster, &primary, TRACKED_RUNS), "t");
    wait_until_active(cluster, &primary, "wait_event = 'PgSleep'").await;
    let launchers = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'pg_cron launcher'";
    for node in cluster.stage.plan.data_nodes() {
        assert_eq!(sql(cluster, node, launchers), if node.name == primary.name { "1" } else { "0" });
    }
}

/// Returns the ports on which the job has run.
async fn switch_and_fail_over(cluster: &TestCluster) -> String {
    let mut runs = Vec::new();
    cluster.lose_leader().await;
    assert_jobs_moved(cluster, &mut runs).await;
    let since = cluster.revision().await.to_string();
    cluster.hand_over().await;
    assert_jobs_moved(cluster, &mut runs).await;
    let history = tanist(cluster, &["history", "--verbose", "--since", &since]);
    assert!(history.contains("elected as the switchover target"), "a job blocked the shutdown: {history}");
    runs.join(" ")
}

#[test]
fn jobs_in_background_workers_follow_the_primary_and_run_after_a_restore() {
    run_test(async {
        let Some((cluster, repository)) = begin("cron", Jobs::BackgroundWorkers).await else { return };
        let runs = switch_and_fail_over(&cluster).await;
        backup(&cluster, &["now"]).await;
        archive_wal(&cluster).await;
        let mut host = Host::new(&cluster.stage.plan, "r");
        json(host.restore(&repository, "latest", &[]));
        host.start().await;
        wait_until(|| host.sql(RUNS) != runs, "a job in the restored cluster").await;
        assert_eq!(host.sql(RUNS), format!("{runs} {}", host.sql("SHOW port")));
        assert_eq!(host.sql(TRACKED_RUNS), "t");
    });
}

#[test]
fn soak_libpq_cron_jobs_follow_the_primary_and_still_connect_to_the_source_after_a_restore() {
    run_test(async {
        let Some((cluster, repository)) = begin("cron-libpq", Jobs::Connections).await else { return };
        let runs = switch_and_fail_over(&cluster).await;
        backup(&cluster, &["now"]).await;
        archive_wal(&cluster).await;
        let (mut host, primary) = (Host::new(&cluster.stage.plan, "r"), cluster.leader().await);
        let notices = json(host.restore(&repository, "latest", &[]))["notices"].to_string();
        assert!(notices.contains("nodeport"), "{notices}");
        assert_eq!(sql(&cluster, &primary, RUNS), runs, "the temporary server ran a job");
        host.start().await;
        wait_until(|| sql(&cluster, &primary, RUNS) != runs, "the restored job to reach the source").await;
        assert_eq!(host.sql(RUNS), runs);
        drop(host);
        cluster.end().await;
    });
}

#[test]
fn soak_a_launcher_that_waits_for_a_standby_does_not_block_a_shutdown() {
    run_test(async {
        let Some((cluster, _)) = begin("cron-stop", Jobs::BackgroundWorkers).await else { return };
        cluster.hand_over().await;
        assert_jobs_moved(&cluster, &mut Vec::new()).await;
        let (stage, primary) = (&cluster.stage, cluster.leader().await);
        // A spread checkpoint of this table takes minutes, and must not be taken for the shutdown's progress.
        sql(&cluster, &primary, "CHECKPOINT; CREATE TABLE dirty (n int) WITH (fillfactor = 10)");
        sql(&cluster, &primary, "INSERT INTO dirty SELECT generate_series(1, 100000)");
        try_local_sql(&cluster, &primary, "SELECT pg_backup_start('spread')").unwrap_err();
        wait_until_active(&cluster, &primary, "wait_event = 'CheckpointWriteDelay'").await;
        stage.plan.data_nodes().filter(|node| node.name != primary.name).for_each(|node| stage.kill(node));
        // The launcher commits a record of the job's failure.
        sql(
            &cluster,
            &primary,
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        );
        wait_until_active(&cluster, &primary, "backend_type = 'pg_cron launcher' AND wait_event = 'SyncRep'")
            .await;

        send(stage.pids(&primary).guard.unwrap(), Signal::SIGTERM);
        wait_until(|| stage.pids(&primary).guard.is_none(), "the shutdown").await;
        let log = std::fs::read_to_string(stage.plan.node_dir(&primary).join("tanist.log")).unwrap();
        assert!(log.contains("pg_cron launcher"), "{log}");
        stage.plan.data_nodes().for_each(|node| stage.start(node).unwrap());
        cluster.writes_flow().await;
        cluster.end().await;
    });
}
