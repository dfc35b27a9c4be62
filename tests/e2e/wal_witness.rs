//! Two data members and a WAL witness give the `quorum` guarantees of three data members.

use fault_matrix::fault;
use playground::layout::{ClusterOptions, PlannedNode};

use crate::damaged_wal::{has_problem, hold_back};
use crate::harness::{TestCluster, local_sql, require_root, run_test};
use crate::members::wait_until_it_has_left_the_sync_set;

async fn begin(name: &str, ask: impl FnOnce(&mut ClusterOptions)) -> TestCluster {
    let cluster = TestCluster::begin_with(name, |options| {
        (options.nodes, options.wal_witness) = (Some(2), true);
        ask(options);
    });
    cluster.await
}

fn witness(cluster: &TestCluster) -> PlannedNode {
    cluster.stage.plan.node("w1").unwrap().clone()
}

/// Whether the witness is the only synchronous standby, and the status shows that as degraded.
fn witness_is_only_sync_standby(status: &api::Status) -> bool {
    status.sync.names == ["w1"] && status.sync.acks == 1 && status.degraded
}

#[test]
fn wal_witness_keeps_writes_available_without_a_standby() {
    run_test(async {
        let cluster = begin("wal-witness", |_| {}).await;
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        let term = cluster.term().await;
        fault::kill_node(&cluster.stage, &standby);
        cluster.writes_flow().await;
        cluster.wait_until("the witness alone", witness_is_only_sync_standby).await;
        cluster.writes_flow().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        cluster.full_load().await;
        fault::kill_node(&cluster.stage, &leader);
        cluster.next_term(term).await;
        cluster.wait_until("the witness alone", witness_is_only_sync_standby).await;
        cluster.stage.start(&leader).unwrap();
        election_waits_if_the_witness_has_damaged_wal(&cluster).await;
        cluster.end().await;
    });
}

async fn election_waits_if_the_witness_has_damaged_wal(cluster: &TestCluster) {
    cluster.whole().await;
    let (primary, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
    let held = hold_back(cluster, &primary, &standby);
    local_sql(cluster, &primary, "SELECT pg_logical_emit_message(true, 'test', 'to be ' || 'damaged')");
    // By itself, the witness verifies only its last segment.
    for _ in 0..2 {
        local_sql(
            cluster,
            &primary,
            "SELECT pg_switch_wal(), pg_logical_emit_message(true, 'test', 'later')",
        );
    }
    assert!(fault::wal::damage(&cluster.stage, &witness(cluster), "to be damaged"));
    fault::kill_node(&cluster.stage, &primary);
    drop(held);
    cluster
        .wait_until("the election to wait", |s| has_problem(s, "TAN0659") && has_problem(s, "TAN0688"))
        .await;
    cluster.stage.start(&primary).unwrap();
    cluster.next_term(term).await;
}

#[test]
fn lagging_standby_fetches_wal_from_the_witness_and_is_promoted() {
    if !require_root("a standby that is behind a WAL witness") {
        return;
    }
    run_test(async {
        let cluster = begin("wal-ahead", |o| o.isolate = true).await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        cluster.full_load().await;
        fault::cut(&cluster.stage, &standby).unwrap();
        // From here on, only the primary and the witness have the acknowledged commits.
        cluster.wait_until("the witness alone", witness_is_only_sync_standby).await;
        cluster.writes_flow().await;
        // Add a timeline switch: the primary crashes and is re-elected with the witness's vote.
        fault::kill_postmaster(&cluster.stage, &leader);
        cluster.next_term(term).await;
        assert_eq!(cluster.leader().await.name, leader.name);
        let term = cluster.term().await;
        fault::kill_node(&cluster.stage, &leader);
        fault::heal(&cluster.stage, &standby).unwrap();
        cluster.next_term(term).await;
        assert_eq!(cluster.leader().await.name, standby.name);
        let log = cluster.agent_log(&standby);
        let fetched = log.lines().any(|l| l.contains("FastForward") && l.contains("done"));
        assert!(fetched, "it led without having fetched anything");
        cluster.stage.start(&leader).unwrap();
        cluster.end().await;
    });
}

#[test]
fn wiped_wal_witness_leaves_and_rejoins_the_synchronous_set() {
    run_test(async {
        let cluster = begin("wal-lost", |_| {}).await;
        let (witness, term) = (witness(&cluster), cluster.term().await);
        let since = cluster.revision().await;
        cluster.full_load().await;
        fault::kill_node(&cluster.stage, &witness);
        cluster.writes_flow().await;
        std::fs::remove_dir_all(cluster.stage.plan.node_dir(&witness).join("wal")).unwrap();
        cluster.stage.start(&witness).unwrap();
        // The witness must first leave the synchronous standbys, because it has lost WAL that it
        // acknowledged.
        wait_until_it_has_left_the_sync_set(&cluster, &witness, since).await;
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.lose_leader().await;
        cluster.end().await;
    });
}
