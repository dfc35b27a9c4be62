//! The cluster recovers without an operator once the cause of a fault is removed.

use playground::layout::PlannedNode;

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_local_sql, try_tanist, wait_until};
use crate::operations::release;

async fn wait_until_true(cluster: &TestCluster, node: &PlannedNode, query: &str) {
    wait_until(|| try_local_sql(cluster, node, query).is_ok_and(|answer| answer == "t"), query).await;
}

#[test]
fn cluster_heals_after_wal_replay_fails_on_every_standby() {
    run_test(async {
        let cluster = TestCluster::begin("all-standbys-fail", 3).await;
        let (primary, term) = (cluster.leader().await, cluster.term().await);
        let ask = |sql: &str| local_sql(&cluster, &primary, sql);
        ask("CREATE TABLE damaged (n int)");
        let file = ask("SELECT pg_relation_filepath('damaged')");
        for node in cluster.stage.plan.data_nodes().filter(|n| n.name != primary.name) {
            wait_until_true(&cluster, node, "SELECT to_regclass('damaged') IS NOT NULL").await;
            // Replay cannot create the visibility map, however often it is restarted.
            std::fs::create_dir(cluster.stage.plan.node_dir(node).join(format!("pgdata/{file}_vm"))).unwrap();
        }
        ask("INSERT INTO damaged VALUES (1)");
        // Ignore the results, because these statements may block waiting for the standbys.
        let _ = try_local_sql(&cluster, &primary, "VACUUM damaged");
        let _ = try_local_sql(
            &cluster,
            &primary,
            "SET synchronous_commit = local; INSERT INTO damaged VALUES (2)",
        );
        for node in cluster.stage.plan.data_nodes() {
            wait_until_true(&cluster, node, "SELECT count(*) = 2 FROM damaged").await;
        }
        cluster.whole().await;
        assert_eq!(cluster.term().await, term);
        cluster.end().await;
    });
}

#[test]
fn replay_resumes_if_postgresql_paused_it_but_not_if_an_operator_did() {
    run_test(async {
        let cluster = TestCluster::begin("pauses", 3).await;
        let first = cluster.standby().await;
        tanist(&cluster, &["settings", "set", "max_wal_senders=40"]);
        tanist(&cluster, &["restart", first.name.as_str()]);
        cluster.whole().await;
        tanist(&cluster, &["failover", "--to", first.name.as_str()]);
        for node in cluster.stage.plan.data_nodes() {
            wait_until_true(&cluster, node, "SELECT current_setting('max_wal_senders') = '40'").await;
        }
        cluster.whole().await;

        let delayed = cluster.standby().await;
        tanist(&cluster, &["member", "set", delayed.name.as_str(), "--delay", "1s"]);
        wait_until_true(
            &cluster,
            &first,
            "SELECT count(*) = 1 FROM pg_stat_replication WHERE sync_priority > 0",
        )
        .await;
        local_sql(&cluster, &delayed, "SELECT pg_wal_replay_pause()");
        cluster.hand_over().await;
        cluster.wait_until("the warning", |s| s.problems.iter().any(|p| p.code == "TAN0464")).await;
        cluster.writes_flow().await;
        assert!(try_tanist(&cluster, &["restart", "--yes"]).unwrap_err().contains("TAN0131"));
        assert_eq!(local_sql(&cluster, &delayed, "SELECT pg_is_wal_replay_paused()"), "t");
        local_sql(&cluster, &delayed, "SELECT pg_wal_replay_resume()");
        tanist(&cluster, &["member", "set", delayed.name.as_str(), "--delay", "0"]);
        cluster.whole().await;
        cluster.end().await;
    });
}

#[test]
fn planned_operations_do_not_lose_a_non_failover_logical_slot() {
    run_test(async {
        let cluster = TestCluster::begin_with("plain-slot", |o| o.pg_bin = Some(release("17"))).await;
        tanist(&cluster, &["settings", "set", "wal_level=logical"]);
        tanist(&cluster, &["restart"]);
        cluster.whole().await;
        let primary = cluster.leader().await;
        local_sql(&cluster, &primary, "SELECT pg_create_logical_replication_slot('warehouse', 'pgoutput')");
        for command in [&["switchover"][..], &["maintenance", primary.name.as_str(), "on"]] {
            assert!(try_tanist(&cluster, command).unwrap_err().contains("warehouse"));
        }
        tanist(&cluster, &["restart"]);
        let read = "SELECT pg_replication_slot_advance('warehouse', pg_current_wal_lsn())";
        local_sql(&cluster, &cluster.leader().await, read);
        cluster.end().await;
    });
}
