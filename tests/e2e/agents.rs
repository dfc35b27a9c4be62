//! Agents that die or freeze beside a healthy server.

use api::requests::{CommandOutcome, SwitchoverBody};
use api::{Client, ClientError, Status};
use fault_matrix::fault;

use crate::harness::{TestCluster, WAIT_TIMEOUT, run_test, wait_until_async};

#[test]
fn killed_or_frozen_agent_causes_no_restart_or_election() {
    run_test(async {
        let cluster = TestCluster::begin("agent", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let postmaster = cluster.stage.pids(&leader).postmaster;
        cluster.full_load().await;
        for break_it in [fault::kill_agent, fault::freeze_agent] {
            let agent = cluster.stage.pids(&leader).agent;
            assert!(break_it(&cluster.stage, &leader));
            let another = |s: &Status| {
                let now = cluster.stage.pids(&leader).agent;
                s.writable && now.is_some() && now != agent
            };
            cluster.wait_until("another agent", another).await;
            // Query the new agent itself, because the others still show its predecessor's report. Freezing it
            // during startup would cause a failover, since the guard then waits longer than the server's
            // deadline.
            let urls = vec![format!("http://{}:{}", leader.address, leader.api)];
            let own = Client { urls, ..cluster.stage.client() };
            let is_at_work = async || own.get::<Status>("/v1/status").await.is_ok_and(|s| s.writable);
            wait_until_async(is_at_work, "the new agent to be at work").await;
            cluster.writes_flow().await;
            cluster.whole().await;
        }
        check_restarted_agent_knows_the_cluster(&cluster).await;
        assert_eq!(cluster.stage.pids(&leader).postmaster, postmaster, "PostgreSQL was restarted");
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

/// A restarted agent must not report that there is no cluster while it is still reading its store.
async fn check_restarted_agent_knows_the_cluster(cluster: &TestCluster) {
    let standby = cluster.standby().await;
    let members = cluster.stage.status().await.unwrap().members;
    let api = members.into_iter().find(|m| m.name == standby.name.as_str()).unwrap().api;
    let client = Client { urls: vec![api], ..cluster.stage.client() };
    let asked = SwitchoverBody { dry_run: true, ..SwitchoverBody::default() };
    assert!(fault::kill_agent(&cluster.stage, &standby));
    let first = async {
        loop {
            match client.send::<CommandOutcome>("POST", "/v1/switchover", &asked).await {
                Err(ClientError::Unreachable(_) | ClientError::Unknown(_)) => tokio::task::yield_now().await,
                answer => return answer,
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, first).await.expect("a new agent").expect("a switchover is possible");
}
