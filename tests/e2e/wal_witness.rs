//! Two data nodes and a witness that keeps WAL: every promise of three nodes, in `quorum`.

use fault_matrix::fault;
use playground::layout::{ClusterOptions, PlannedNode};

use crate::harness::{TestCluster, may_be_root, run_test};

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

/// Commits wait for the witness alone, which is told as degraded.
fn by_the_witness_alone(status: &api::Status) -> bool {
    status.sync.names == ["w1"] && status.sync.acks == 1 && status.degraded
}

#[test]
fn writes_go_on_by_a_wal_witness_when_the_standby_dies_and_after_a_failover() {
    run_test(async {
        let cluster = begin("wal-witness", |_| {}).await;
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        let term = cluster.term().await;
        fault::kill_node(&cluster.stage, &standby);
        cluster.writes_flow().await;
        cluster.wait_until("the witness alone", by_the_witness_alone).await;
        cluster.writes_flow().await;
        assert_eq!(cluster.term().await, term, "a term began");
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        fault::kill_node(&cluster.stage, &leader);
        cluster.next_term(term).await;
        cluster.wait_until("the witness alone", by_the_witness_alone).await;
        cluster.stage.start(&leader).unwrap();
        cluster.end().await;
    });
}

#[test]
fn a_standby_that_is_behind_gets_the_rest_from_the_wal_witness_and_leads() {
    if !may_be_root("a standby that is behind a WAL witness") {
        return;
    }
    run_test(async {
        let cluster = begin("wal-ahead", |o| o.isolate = true).await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        fault::cut(&cluster.stage, &standby).unwrap();
        // All that is acknowledged from here on is on the leader and the witness only.
        cluster.wait_until("the witness alone", by_the_witness_alone).await;
        cluster.writes_flow().await;
        // Over a timeline, too: the leader crashes and is elected again, by the witness's word.
        fault::kill_postmaster(&cluster.stage, &leader);
        cluster.next_term(term).await;
        assert_eq!(cluster.leader().await.name, leader.name);
        let term = cluster.term().await;
        fault::kill_node(&cluster.stage, &leader);
        fault::heal(&cluster.stage, &standby).unwrap();
        cluster.next_term(term).await;
        assert_eq!(cluster.leader().await.name, standby.name);
        let log = std::fs::read_to_string(cluster.stage.plan.node_dir(&standby).join("tanist.log")).unwrap();
        let fetched = log.lines().any(|l| l.contains("FastForward") && l.contains("done"));
        assert!(fetched, "it led without having fetched anything");
        cluster.stage.start(&leader).unwrap();
        cluster.end().await;
    });
}

#[test]
fn a_wal_witness_that_lost_its_wal_is_let_out_of_the_rule_and_comes_back_into_it() {
    run_test(async {
        let cluster = begin("wal-lost", |_| {}).await;
        let (witness, term) = (witness(&cluster), cluster.term().await);
        fault::kill_node(&cluster.stage, &witness);
        cluster.writes_flow().await;
        std::fs::remove_dir_all(cluster.stage.plan.node_dir(&witness).join("wal")).unwrap();
        cluster.stage.start(&witness).unwrap();
        // C-10: first out of the rule, for what it had acknowledged is nowhere but on the others.
        cluster.wait_until("it to leave the rule", |s| s.sync.names.iter().all(|n| n != "w1")).await;
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "a term began");
        cluster.lose_leader().await;
        cluster.end().await;
    });
}
