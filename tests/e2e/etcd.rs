//! Clusters whose state is kept in a real etcd, which fails as well.

use fault_matrix::fault;
use host_config::store::StoreSection;

use crate::harness::{TestCluster, run_test, tanist, try_tanist, wait_until, wait_until_quiet};
use crate::servers::{EtcdCluster, is_there};

async fn begin(name: &str, etcd: &EtcdCluster) -> TestCluster {
    let store: StoreSection = format!("etcd={}", etcd.urls().join(",")).parse().unwrap();
    TestCluster::begin_with(name, |options| options.store = Some(store)).await
}

#[test]
fn leaders_change_over_etcd_and_its_quorum_may_be_lost() {
    if !is_there("leaders_change_over_etcd_and_its_quorum_may_be_lost") {
        return;
    }
    let mut etcd = EtcdCluster::start(3, None);
    run_test(async {
        let cluster = begin("etcd", &etcd).await;
        cluster.hand_over().await;
        // Its endpoint is the one that some agents ask.
        etcd.kill(0);
        cluster.lose_leader().await;
        cluster.whole().await;
        // Without a quorum the leader goes on, also when its agent is started anew.
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        etcd.kill(1);
        cluster.wait_until("the outage", |s| s.problems.iter().any(|p| p.code == "TAN0217")).await;
        cluster.writes_flow().await;
        assert!(fault::kill_agent(&cluster.stage, &leader));
        cluster.writes_flow().await;
        let standby = cluster.standby().await;
        fault::kill_node(&cluster.stage, &standby);
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        cluster.writes_flow().await;
        // Nobody is elected, so a leader that dies now is missed until etcd is back.
        assert!(fault::kill_postmaster(&cluster.stage, &leader));
        wait_until_quiet(cluster.load.as_ref().unwrap()).await;
        assert_eq!(cluster.term().await, term);
        etcd.run(0);
        cluster.next_term(term).await;
        etcd.run(1);
        cluster.end().await;
    });
}

/// `etcdctl snapshot restore` of an hour ago, and the members know better.
#[test]
fn a_restored_etcd_is_not_believed_until_an_operator_says_so() {
    if !is_there("a_restored_etcd_is_not_believed_until_an_operator_says_so") {
        return;
    }
    let mut etcd = EtcdCluster::start(1, None);
    run_test(async {
        let cluster = begin("etcd-restored", &etcd).await;
        etcd.kill(0);
        etcd.copy(0, "e0", "snapshot");
        etcd.run(0);
        tanist(&cluster, &["pause"]);
        tanist(&cluster, &["resume"]);
        etcd.kill(0);
        etcd.copy(0, "snapshot", "e0");
        etcd.run(0);
        let refused = || try_tanist(&cluster, &["pause"]).unwrap_err().contains("TAN0215");
        wait_until(refused, "word that etcd was restored").await;
        cluster.writes_flow().await;
        let (term, dead) = (cluster.term().await, cluster.standby().await);
        fault::kill_node(&cluster.stage, &dead);
        cluster.wait_until("its silence", |s| s.problems.iter().any(|p| p.code == "TAN0612")).await;
        tanist(&cluster, &["--yes", "force-new-store", "--dead", dead.name.as_str()]);
        cluster.next_term(term).await;
        // It is let in again, as somebody new.
        cluster.stage.start(&dead).unwrap();
        cluster.end().await;
    });
}
