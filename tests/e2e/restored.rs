//! Restoring a member from a disk snapshot loses no acknowledged commit without the operator's consent.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use api::Status;
use fault_matrix::fault::kill_node;
use host_config::store::StoreSection;
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, run_test, try_local_sql, try_tanist, wait_until};
use crate::servers::{EtcdCluster, is_there};

/// The paths to snapshot, relative to a member's directory.
const EVERYTHING: &str = "";
const PGDATA: &str = "pgdata";

/// A copy of a member's directory or of a part of it.
struct Snapshot {
    of: PathBuf,
    copy: PathBuf,
}

impl Snapshot {
    async fn take(cluster: &TestCluster, node: &PlannedNode, part: &str) -> Snapshot {
        let of: PathBuf = cluster.stage.plan.node_dir(node).join(part).components().collect();
        let copy = cluster.stage.plan.dir.join("snapshot");
        cluster.stage.stop(node);
        assert!(Command::new("cp").arg("-a").args([&of, &copy]).status().unwrap().success());
        // The primary could otherwise remove the member just as it returns, when the cluster already looks settled.
        let is_removed = |s: &Status| s.writable && !s.sync.names.contains(&node.name.to_string());
        cluster.wait_until("the member to leave the synchronous standbys", is_removed).await;
        cluster.stage.start(node).unwrap();
        wait_until_streams(cluster, node).await;
        cluster.whole().await;
        Snapshot { of, copy }
    }

    fn restore(self) {
        fs::remove_dir_all(&self.of).unwrap();
        fs::rename(&self.copy, &self.of).unwrap();
    }
}

async fn wait_until_streams(cluster: &TestCluster, node: &PlannedNode) {
    let streams = || {
        try_local_sql(cluster, node, "SELECT status FROM pg_stat_wal_receiver")
            .is_ok_and(|s| s == "streaming")
    };
    wait_until(streams, "a standby that streams").await;
}

/// The primary and the two standbys.
async fn roles(cluster: &TestCluster) -> [PlannedNode; 3] {
    cluster.whole().await;
    let primary = cluster.leader().await;
    let mut others = cluster.stage.plan.data_nodes().filter(|n| n.name != primary.name).cloned();
    let (first, second) = (others.next().unwrap(), others.next().unwrap());
    [primary, first, second]
}

/// One standby acknowledges commits while the other is down. It is then restored and the primary is killed,
/// so no running member has those commits. Returns the primary.
async fn lose_both_copies(cluster: &TestCluster, part: &str) -> PlannedNode {
    let [primary, restored, away] = roles(cluster).await;
    let snapshot = Snapshot::take(cluster, &restored, part).await;
    kill_node(&cluster.stage, &away);
    // The state store then also has entries that only these two members hold.
    cluster.wait_until("one synchronous standby", |s| s.sync.names == [restored.name.as_str()]).await;
    cluster.writes_flow().await;
    kill_node(&cluster.stage, &restored);
    kill_node(&cluster.stage, &primary);
    snapshot.restore();
    cluster.stage.start(&restored).unwrap();
    cluster.stage.start(&away).unwrap();
    let advice = format!("--accept-loss {}", primary.name);
    let explains =
        |s: &Status| s.waiting.as_ref().is_some_and(|w| w.contains("TAN0671") && w.contains(&advice));
    let status = cluster.wait_until("the reason for waiting", explains).await;
    assert!(!status.writable, "{status:?}");
    let refusal = try_tanist(cluster, &["--yes", "failover"]).unwrap_err();
    assert!(refusal.contains("TAN0617") && refusal.contains(&advice), "{refusal}");
    primary
}

async fn waits_for_the_primary(cluster: TestCluster) {
    for part in [PGDATA, EVERYTHING] {
        let term = cluster.term().await;
        let primary = lose_both_copies(&cluster, part).await;
        cluster.stage.start(&primary).unwrap();
        cluster.next_term(term).await;
    }
    cluster.end().await;
}

#[test]
fn a_restored_standby_waits_for_the_primary() {
    run_test(async { waits_for_the_primary(TestCluster::begin("restored", 3).await).await });
}

#[test]
fn a_restored_standby_waits_for_the_primary_over_etcd() {
    if !is_there("a_restored_standby_waits_for_the_primary_over_etcd") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    run_test(async {
        let store: StoreSection = format!("etcd={}", etcd.urls().join(",")).parse().unwrap();
        waits_for_the_primary(TestCluster::begin_with("restored-etcd", |o| o.store = Some(store)).await)
            .await;
    });
}

#[test]
fn accept_loss_unblocks_failover_and_the_old_primary_rejoins() {
    run_test(async {
        let cluster = TestCluster::begin("restored-loss", 3).await;
        let term = cluster.term().await;
        let primary = lose_both_copies(&cluster, EVERYTHING).await;
        let said =
            try_tanist(&cluster, &["--yes", "failover", "--accept-loss", primary.name.as_str()]).unwrap();
        cluster.next_term(term).await;
        assert!(cluster.leader().await.name != primary.name, "{said}");
        cluster.stage.start(&primary).unwrap();
        cluster.end_allowing_lost_commits().await;
    });
}

#[test]
fn election_waits_if_the_primary_was_restored_from_a_snapshot_but_not_after_a_restart() {
    run_test(async {
        let cluster = TestCluster::begin("restored-primary", 3).await;
        let ([primary, restarted, _], term) = (roles(&cluster).await, cluster.term().await);
        kill_node(&cluster.stage, &restarted);
        kill_node(&cluster.stage, &primary);
        cluster.stage.start(&restarted).unwrap();
        cluster.next_term(term).await;
        cluster.stage.start(&primary).unwrap();

        let [_, restored, _] = roles(&cluster).await;
        let snapshot = Snapshot::take(&cluster, &restored, PGDATA).await;
        let switch =
            || try_tanist(&cluster, &["--yes", "switchover", "--to", restored.name.as_str()]).is_ok();
        wait_until(switch, "a switchover to the member with the snapshot").await;
        let ([_, holder, away], term) = (roles(&cluster).await, cluster.term().await);
        kill_node(&cluster.stage, &away);
        cluster.writes_flow().await;
        kill_node(&cluster.stage, &holder);
        kill_node(&cluster.stage, &restored);
        snapshot.restore();
        cluster.stage.start(&restored).unwrap();
        cluster.stage.start(&away).unwrap();
        let reason = format!("for {} (TAN0671)", holder.name);
        cluster.wait_until(&reason, |s| s.waiting.as_ref().is_some_and(|w| w.contains(&reason))).await;
        cluster.stage.start(&holder).unwrap();
        cluster.next_term(term).await;
        cluster.end().await;
    });
}
