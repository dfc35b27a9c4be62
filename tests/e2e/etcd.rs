//! Clusters that keep their state in a real etcd, through failures of etcd itself.

use fault_matrix::fault;
use host_config::store::StoreSection;

use crate::harness::{TestCluster, run_test, tanist, try_tanist, wait_until, wait_until_quiet};
use crate::servers::{EtcdCluster, is_there};

async fn begin(name: &str, etcd: &EtcdCluster) -> TestCluster {
    let store: StoreSection = format!("etcd={}", etcd.urls().join(",")).parse().unwrap();
    TestCluster::begin_with(name, |options| options.store = Some(store)).await
}

#[test]
fn failover_works_with_etcd_and_writes_survive_its_loss_of_quorum() {
    if !is_there("failover_works_with_etcd_and_writes_survive_its_loss_of_quorum") {
        return;
    }
    let mut etcd = EtcdCluster::start(3, None);
    run_test(async {
        let cluster = begin("etcd", &etcd).await;
        cluster.hand_over().await;
        // Some agents are connected to this etcd member.
        etcd.kill(0);
        cluster.lose_leader().await;
        cluster.whole().await;
        // Without an etcd quorum the primary keeps serving, even across a restart of its agent.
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
        cluster.full_load().await;
        // No election is possible, so a crash of the primary stops writes until etcd recovers.
        assert!(fault::kill_postmaster(&cluster.stage, &leader));
        wait_until_quiet(cluster.load.as_ref().unwrap()).await;
        assert_eq!(cluster.term().await, term);
        etcd.run(0);
        cluster.next_term(term).await;
        etcd.run(1);
        cluster.end().await;
    });
}

/// etcd is restored from a snapshot that is older than the state that the members have seen.
#[test]
fn restored_etcd_is_rejected_until_force_new_store() {
    if !is_there("restored_etcd_is_rejected_until_force_new_store") {
        return;
    }
    let mut etcd = EtcdCluster::start(1, None);
    run_test(async {
        let cluster = begin("etcd-restored", &etcd).await;
        etcd.kill(0);
        etcd.copy(0, "e0", "snapshot");
        etcd.run(0);
        // etcd may take longer to start than an agent waits for it.
        wait_until(|| try_tanist(&cluster, &["pause"]).is_ok(), "a change in the restarted etcd").await;
        tanist(&cluster, &["resume"]);
        etcd.kill(0);
        etcd.copy(0, "snapshot", "e0");
        etcd.run(0);
        let refused = || try_tanist(&cluster, &["pause"]).unwrap_err().contains("TAN0215");
        wait_until(refused, "the refusal of the restored etcd").await;
        cluster.writes_flow().await;
        let (term, dead) = (cluster.term().await, cluster.standby().await);
        fault::kill_node(&cluster.stage, &dead);
        cluster.wait_until("its silence", |s| s.problems.iter().any(|p| p.code == "TAN0612")).await;
        tanist(&cluster, &["--yes", "force-new-store", "--dead", dead.name.as_str()]);
        cluster.next_term(term).await;
        // The member that was declared dead rejoins under a new member ID.
        cluster.stage.start(&dead).unwrap();
        cluster.end().await;
    });
}
