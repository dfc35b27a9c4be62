//! The guard: duplicate starts, fault injection, startup errors, and a frozen guard.

use std::net::TcpListener;
use std::process::Command;

use api::Client;
use api::requests::{CommandOutcome, Fault, FaultBody};
use cluster::Durability;
use fault_matrix::fault::process::{self, ProcessTarget};
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, run_test, wait_until};

/// Asks one node's agent for a fault.
async fn request_fault(
    cluster: &TestCluster,
    node: &PlannedNode,
    fault: Fault,
    ms: u64,
) -> Result<CommandOutcome, String> {
    let urls = vec![format!("http://{}:{}", node.address, node.api)];
    let client = Client { urls, ..cluster.stage.client() };
    client
        .send("POST", "/v1/drill/fault", &FaultBody { fault, ms, watched: false })
        .await
        .map_err(|e| e.to_string())
}

async fn has_error(cluster: &TestCluster, node: &PlannedNode, code: &str) {
    let name = node.name.to_string();
    let told = |m: &api::status::MemberStatus| m.trouble.as_ref().is_some_and(|t| t.contains(code));
    cluster.wait_until(code, |s| s.members.iter().any(|m| m.name == name && told(m))).await;
}

#[test]
fn second_tanist_run_is_refused_without_disturbing_the_first() {
    run_test(async {
        let cluster = TestCluster::begin("twice", 1).await;
        let leader = cluster.leader().await;
        let before = cluster.stage.pids(&leader);
        let config = cluster.stage.plan.node_dir(&leader).join("tanist.toml");
        let again =
            Command::new(&cluster.stage.plan.binary).arg("run").arg("--config").arg(config).output().unwrap();
        let said = String::from_utf8_lossy(&again.stderr).into_owned();
        assert!(!again.status.success() && said.contains("TAN0502"), "{said}");
        assert!(said.contains(&before.guard.unwrap().to_string()), "{said}");
        cluster.writes_flow().await;
        assert_eq!(cluster.stage.pids(&leader), before);
        cluster.end().await;
    });
}

#[test]
fn fault_injection_requires_a_token_and_allow_drills() {
    run_test(async {
        let cluster = TestCluster::begin("request", 3).await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        request_fault(&cluster, &leader, Fault::KillPostmaster, 0).await.unwrap();
        cluster.wait_until("the next term", |s| s.term > term && s.writable).await;
        cluster.whole().await;
        let stranger = Client { token: None, ..cluster.stage.client() };
        let body = FaultBody { fault: Fault::KillNode, ms: 0, watched: false };
        let asked: Result<CommandOutcome, _> = stranger.send("POST", "/v1/drill/fault", &body).await;
        assert!(asked.unwrap_err().to_string().starts_with("TAN0615"));
        let config = cluster.stage.plan.node_dir(&standby).join("tanist.toml");
        let text = std::fs::read_to_string(&config).unwrap();
        std::fs::write(&config, text.replace("allow_drills = true", "allow_drills = false")).unwrap();
        cluster.stage.stop(&standby);
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        let before = cluster.stage.pids(&standby);
        let refused = request_fault(&cluster, &standby, Fault::KillPostmaster, 0).await.unwrap_err();
        assert!(refused.starts_with("TAN0503"), "{refused}");
        assert_eq!(cluster.stage.pids(&standby), before);
        cluster.end().await;
    });
}

#[test]
fn status_reports_the_error_code_of_a_failed_start() {
    run_test(async {
        let cluster = TestCluster::begin("told", 3).await;
        let standby = cluster.standby().await;
        let version = cluster.stage.plan.node_dir(&standby).join("pgdata/PG_VERSION");
        let made_by = std::fs::read_to_string(&version).unwrap();
        cluster.stage.stop(&standby);
        std::fs::write(&version, "9.6\n").unwrap();
        cluster.stage.start(&standby).unwrap();
        has_error(&cluster, &standby, "TAN0404").await;
        cluster.stage.stop(&standby);
        std::fs::write(&version, made_by).unwrap();
        let taken = TcpListener::bind((standby.address.as_str(), standby.postgres)).unwrap();
        cluster.stage.start(&standby).unwrap();
        has_error(&cluster, &standby, "TAN0410").await;
        drop(taken);
        cluster.end().await;
    });
}

/// The agent must kill the server before it exits. Otherwise the server would acknowledge commits for as long
/// as the guard is frozen.
#[test]
fn agent_kills_the_primary_when_its_guard_is_frozen() {
    run_test(async {
        let cluster = TestCluster::begin_with("still", |o| o.durability = Some(Durability::Async)).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        cluster.full_load().await;
        let frozen = process::freeze(&process::find(&cluster.stage, &leader, ProcessTarget::Guard));
        assert_eq!(frozen.count(), 1);
        wait_until(|| cluster.stage.pids(&leader).postmaster.is_none(), "the server to be killed").await;
        cluster.next_term(term).await;
        drop(frozen);
        cluster.whole().await;
        // The agent exited too, so no member could fetch the old primary's unsent WAL.
        cluster.end_allowing_lost_commits().await;
    });
}
