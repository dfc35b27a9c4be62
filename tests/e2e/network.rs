//! Network partitions that silently drop packets, simulated with network namespaces.

use std::fs;
use std::os::unix::fs::MetadataExt;

use fault_matrix::fault;
use playground::layout::PlannedNode;
use playground::netns::Network;

use crate::harness::{
    FULL_COPY, REWIND, TestCluster, WAIT_TIMEOUT, require_root, run_test, tanist, try_local_sql, wait_until,
};

async fn isolated(name: &str) -> TestCluster {
    TestCluster::begin_with(name, |options| options.isolate = true).await
}

/// Tries a write on the server's side of a partition, and returns whether it was acknowledged.
fn try_local_write(cluster: &TestCluster, node: &PlannedNode) -> bool {
    let insert = "INSERT INTO ledger VALUES (99, extract(epoch FROM clock_timestamp()) * 1000000)";
    try_local_sql(cluster, node, insert).is_ok()
}

#[test]
fn partitioned_primary_acknowledges_no_commit_and_rejoins_as_a_standby() {
    if !require_root("a leader whose link is cut") {
        return;
    }
    run_test(async {
        let cluster = isolated("cut").await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        wait_until(|| try_local_write(&cluster, &leader), "a write beside the leader").await;
        let (pgdata, since) = (cluster.stage.plan.node_dir(&leader).join("pgdata"), cluster.revision().await);
        // Held open, so that a re-cloned directory cannot reuse its inode.
        let directory = fs::File::open(pgdata.join("base")).unwrap();
        cluster.full_load().await;
        fault::cut(&cluster.stage, &leader).unwrap();
        // On a slow machine the server may be fenced before it commits this.
        let diverged =
            try_local_sql(&cluster, &leader, "SET synchronous_commit = local; CREATE TABLE diverged ()");
        cluster.wait_until("the next term", |s| s.term > term && s.writable).await;
        assert!(!try_local_write(&cluster, &leader), "the old leader acknowledged beside the new one");
        cluster.writes_flow().await;
        wait_until(|| cluster.stage.pids(&leader).postmaster.is_none(), "the guard to kill the server").await;
        fault::heal(&cluster.stage, &leader).unwrap();
        let status = cluster.stage.wait_whole(WAIT_TIMEOUT).await.unwrap();
        assert_ne!(status.leader.as_deref(), Some(leader.name.as_str()));
        if diverged.is_ok() {
            let line = cluster.wait_until_rejoined(&leader, since).await;
            let is_cloned =
                fs::metadata(pgdata.join("base")).unwrap().ino() != directory.metadata().unwrap().ino();
            assert!(line.contains(if is_cloned { FULL_COPY } else { REWIND }), "{line}");
        }
        let history = tanist(&cluster, &["history", "--since", &since.to_string()]);
        assert!(!history.contains("is not in recovery"), "{history}");
        // The history must not blame the new primary for commits that waited on the old one.
        let new = status.leader.unwrap();
        assert!(
            !history.lines().any(|l| l.contains("outage: commits need") && l.contains(&new)),
            "{history}"
        );
        cluster.end().await;
    });
}

#[test]
fn partitioned_standby_leaves_and_rejoins_the_synchronous_set() {
    if !require_root("a standby whose link is cut") {
        return;
    }
    run_test(async {
        let cluster = isolated("cut-standby").await;
        let (standby, term) = (cluster.standby().await, cluster.term().await);
        cluster.full_load().await;
        fault::cut(&cluster.stage, &standby).unwrap();
        let out = |s: &api::Status| !s.sync.names.contains(&standby.name.to_string());
        cluster.wait_until("its removal from the sync set", out).await;
        cluster.writes_flow().await;
        fault::heal(&cluster.stage, &standby).unwrap();
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

#[test]
fn primary_whose_port_no_standby_reaches_is_replaced() {
    if !require_root("a leader whose port is closed") {
        return;
    }
    run_test(async {
        let cluster = isolated("port").await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let data = cluster.stage.plan.data_nodes();
        let others: Vec<PlannedNode> = data.filter(|n| n.name != leader.name).cloned().collect();
        cluster.full_load().await;
        let closed = fault::link::close_port(&cluster.stage, &leader, &others).unwrap();
        let after = cluster.wait_until("the next term", |s| s.term > term && s.writable).await;
        assert_ne!(after.leader.as_deref(), Some(leader.name.as_str()), "elected again");
        cluster.writes_flow().await;
        // The old primary can run as a standby although its port is still blocked.
        cluster.whole().await;
        drop(closed);
        assert_eq!(cluster.term().await, after.term, "unexpected election");
        cluster.end().await;
    });
}

#[test]
fn cleanup_of_one_playground_does_not_remove_the_network_of_another_playground() {
    if !require_root("networks of playgrounds") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (owner, stopped) = (dir.path().join("cut-standby"), dir.path().join("cut"));
    let network = Network::make(&owner).unwrap();
    network.remove(&stopped, []);
    assert_eq!(Network::of(&owner), Some(network));
    network.remove(&owner, []);
    assert_eq!(Network::of(&owner), None);
}
