//! Crashes, hangs and switchovers of the primary lose no acknowledged commit.

use std::process::Stdio;

use cluster::Durability;
use fault_matrix::fault;
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, local_sql, run_test, wait_until, wait_until_quiet};

#[test]
fn a_switchover_there_and_back_loses_nothing() {
    run_test(async {
        let cluster = TestCluster::begin("switchover", 3).await;
        cluster.full_load().await;
        for _ in 0..2 {
            cluster.hand_over().await;
            cluster.writes_flow().await;
            cluster.whole().await;
        }
        cluster.end().await;
    });
}

#[test]
fn changed_replication_password_does_not_block_a_switchover() {
    run_test(async {
        let cluster = TestCluster::begin("password", 3).await;
        let leader = cluster.leader().await;
        local_sql(&cluster, &leader, "ALTER ROLE tanist_replication PASSWORD 'another'");
        cluster.hand_over().await;
        cluster.writes_flow().await;
        cluster.end().await;
    });
}

#[test]
fn a_killed_postmaster_is_replaced_and_comes_back() {
    run_test(async {
        let cluster = TestCluster::begin("postmaster", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        cluster.full_load().await;
        assert!(fault::kill_postmaster(&cluster.stage, &leader));
        cluster.next_term(term).await;
        cluster.end().await;
    });
}

#[test]
fn a_lost_node_is_replaced_and_rejoins_when_started() {
    run_test(async {
        let cluster = TestCluster::begin("node", 3).await;
        cluster.lose_leader().await;
        cluster.end().await;
    });
}

#[test]
fn frozen_postmaster_causes_a_failover() {
    run_test(async {
        let cluster = TestCluster::begin("frozen", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        cluster.full_load().await;
        assert!(fault::freeze_postmaster(&cluster.stage, &leader));
        cluster.next_term(term).await;
        cluster.end().await;
    });
}

#[test]
fn writes_stop_without_standbys_and_resume_when_one_returns() {
    run_test(async {
        let cluster = TestCluster::begin("standbys", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let standbys: Vec<PlannedNode> =
            cluster.stage.plan.data_nodes().filter(|n| n.name != leader.name).cloned().collect();
        cluster.full_load().await;
        for node in &standbys {
            fault::kill_node(&cluster.stage, node);
        }
        let load = cluster.load.as_ref().unwrap();
        let quiet = wait_until_quiet(load).await;
        assert_eq!(load.acknowledged(), quiet, "a write was acknowledged that nobody else has");
        cluster.stage.start(&standbys[0]).unwrap();
        cluster.writes_flow().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.stage.start(&standbys[1]).unwrap();
        cluster.end().await;
    });
}

#[test]
fn a_leftover_wal_sender_does_not_keep_a_standby_from_becoming_synchronous() {
    run_test(async {
        let cluster = TestCluster::begin("leftover-sender", 3).await;
        let (plan, leader) = (&cluster.stage.plan, cluster.leader().await);
        let standby = plan.data_nodes().find(|n| n.name != leader.name).unwrap();
        let name = standby.name.to_string();
        fault::kill_node(&cluster.stage, standby);
        cluster.wait_until("its removal from the sync set", |s| !s.sync.names.contains(&name)).await;
        // This idle session resembles the sender of a host that lost power before it began to stream.
        let _leftover = tokio::process::Command::new(plan.pg_bin.join("psql"))
            .args(["-Xq", "-U", "postgres", "-p", &leader.postgres.to_string(), "-h"])
            .arg(plan.node_dir(&leader).join("run"))
            .arg(format!("dbname=postgres replication=database application_name={name}_1"))
            .stdin(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let states = format!(
            "SELECT string_agg(state, ' ' ORDER BY state) FROM pg_stat_replication WHERE application_name = '{name}_1'"
        );
        wait_until(|| local_sql(&cluster, &leader, &states).trim() == "startup", "the leftover sender").await;
        cluster.stage.start(standby).unwrap();
        cluster.wait_until("its return to the sync set", |s| s.sync.names.contains(&name)).await;
        let both = || local_sql(&cluster, &leader, &states).trim() == "startup streaming";
        wait_until(both, "both senders").await;
    });
}

#[test]
fn cluster_recovers_after_all_nodes_are_killed_and_restarted() {
    run_test(async {
        let cluster = TestCluster::begin("everything", 3).await;
        cluster.full_load().await;
        for node in &cluster.stage.plan.nodes {
            fault::kill_node(&cluster.stage, node);
        }
        for node in &cluster.stage.plan.nodes {
            cluster.stage.start(node).unwrap();
        }
        cluster.whole().await;
        cluster.writes_flow().await;
        cluster.end().await;
    });
}

#[test]
fn paused_replay_does_not_block_a_failover() {
    run_test(async {
        let cluster = TestCluster::begin("paused-replay", 3).await;
        let leader = cluster.leader().await;
        for node in cluster.stage.plan.data_nodes().filter(|n| n.name != leader.name) {
            local_sql(&cluster, node, "SELECT pg_wal_replay_pause()");
        }
        cluster.writes_flow().await;
        cluster.lose_leader().await;
        cluster.end().await;
    });
}

#[test]
fn async_mode_loses_no_acknowledged_write_when_only_the_postmaster_dies() {
    run_test(async {
        let cluster = TestCluster::begin_with("async", |o| o.durability = Some(Durability::Async)).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        cluster.full_load().await;
        assert!(fault::kill_postmaster(&cluster.stage, &leader));
        cluster.next_term(term).await;
        cluster.end().await;
    });
}
