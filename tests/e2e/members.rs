//! Members that come, go, and are made anew.

use std::process::Command;

use fault_matrix::fault;
use playground::layout::PlannedNode;

use crate::harness::{FULL_COPY, TestCluster, may_be_root, run_test, sql_beside, wait_until};

#[test]
fn reinit_makes_a_copy_anew_while_writes_flow() {
    run_test(async {
        let cluster = TestCluster::begin("reinit", 3).await;
        let (standby, since) = (cluster.standby().await, cluster.revision().await);
        cluster.reinit(&standby).await;
        cluster
            .wait_until("it to leave the rule", |s| !s.sync.names.contains(&standby.name.to_string()))
            .await;
        cluster.writes_flow().await;
        let line = cluster.wait_until_rejoined(&standby, since).await;
        assert!(line.contains(FULL_COPY), "{line}");
        cluster.end().await;
    });
}

#[test]
fn two_nodes_and_a_witness_shrink_by_a_stored_command_and_grow_again() {
    run_test(async {
        let cluster = TestCluster::begin("witness", 2).await;
        let standby = cluster.standby().await;
        fault::kill_node(&cluster.stage, &standby);
        cluster.wait_until("the leader alone", |s| s.degraded && s.sync.acks == 0).await;
        cluster.writes_flow().await;
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        cluster.lose_leader().await;
        cluster.end().await;
    });
}

#[test]
fn a_standby_killed_in_the_middle_of_its_clone_is_cloned_again() {
    run_test(async {
        let cluster = TestCluster::begin("mid-clone", 3).await;
        let (standby, term) = (cluster.standby().await, cluster.term().await);
        let being_made = cluster.stage.plan.node_dir(&standby).join("pgdata.new");
        for _ in 0..2 {
            cluster.reinit(&standby).await;
            wait_until(|| being_made.exists(), "a copy to begin").await;
            fault::kill_node(&cluster.stage, &standby);
            cluster.writes_flow().await;
            cluster.stage.start(&standby).unwrap();
            cluster.whole().await;
        }
        assert!(!being_made.exists(), "a copy was left half made");
        assert_eq!(cluster.term().await, term, "a term began");
        cluster.end().await;
    });
}

#[test]
fn a_leader_that_dies_while_another_is_rewound_to_it_is_replaced_and_all_come_back() {
    if !may_be_root("a leader that dies while another is rewound") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin_with("mid-rewind", |o| o.isolate = true).await;
        let (old, term) = (cluster.leader().await, cluster.term().await);
        fault::cut(&cluster.stage, &old).unwrap();
        // Log that nobody else has: never acknowledged, and to be undone.
        let _ = sql_beside(&cluster, &old, "INSERT INTO ledger VALUES (98, 1)");
        cluster.wait_until("the next term", |s| s.term > term && s.writable).await;
        let leader = cluster.leader().await;
        fault::heal(&cluster.stage, &old).unwrap();
        let lost = cluster.stage.plan.node_dir(&old).join("lost");
        wait_until(|| lost.exists(), "a rewind to begin").await;
        let term = cluster.term().await;
        fault::kill_node(&cluster.stage, &leader);
        cluster.wait_until("the term after", |s| s.term > term).await;
        cluster.stage.start(&leader).unwrap();
        cluster.end().await;
    });
}

/// What a person types, at the agents of the story's cluster.
fn tanist(cluster: &TestCluster, api: &str, args: &[&str]) -> (bool, String) {
    let mut command = Command::new(&cluster.stage.plan.binary);
    command.arg("--api").arg(api).arg("--token-file").arg(cluster.stage.plan.token_file()).args(args);
    let out = command.output().unwrap();
    let said = [out.stdout, out.stderr].concat();
    (out.status.success(), String::from_utf8_lossy(&said).into_owned())
}

async fn take_out(cluster: &TestCluster, api: &str, name: &str) {
    let (done, said) = tanist(cluster, api, &["member", "remove", name]);
    assert!(done, "{said}");
    cluster.wait_until("it to be out", |s| s.members.iter().all(|m| m.name != name)).await;
}

fn let_in(cluster: &TestCluster, api: &str, node: &PlannedNode) {
    let address = format!("{}:{}", node.address, node.peers);
    let (done, said) = tanist(cluster, api, &["member", "add", node.name.as_str(), &address]);
    assert!(done, "{said}");
}

#[test]
fn a_member_taken_out_serves_nothing_and_is_let_in_again_by_one_command() {
    run_test(async {
        let cluster = TestCluster::begin("out-and-in", 3).await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let api = format!("http://{}:{}", leader.address, leader.api);
        let name = standby.name.as_str();
        take_out(&cluster, &api, name).await;
        wait_until(|| cluster.stage.pids(&standby).postmaster.is_none(), "its server to be gone").await;
        cluster.writes_flow().await;
        let (done, said) = tanist(&cluster, &api, &["member", "add", name, "nowhere"]);
        assert!(!done && said.contains("TAN0620"), "{said}");
        let_in(&cluster, &api, &standby);
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "a term began");
        cluster.end().await;
    });
}

/// The last of two to go is needed to agree that it goes.
#[test]
fn two_nodes_become_one_and_two_again() {
    run_test(async {
        let cluster = TestCluster::begin("one-and-two", 2).await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let api = format!("http://{}:{}", leader.address, leader.api);
        for name in ["w1", standby.name.as_str()] {
            take_out(&cluster, &api, name).await;
        }
        cluster.writes_flow().await;
        let gone = cluster.stage.plan.node_dir(&standby).join("store.gone");
        wait_until(|| gone.exists(), "it to give its store up").await;
        let_in(&cluster, &api, &standby);
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "a term began");
        cluster.end().await;
    });
}

/// Writes into a node's configuration whom it may ask.
fn join(cluster: &TestCluster, node: &PlannedNode, agents: &str) {
    let path = cluster.stage.plan.node_dir(node).join("tanist.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, after) = text.split_once("join = [").unwrap();
    let (_, after) = after.split_once(']').unwrap();
    std::fs::write(&path, format!("{before}join = {agents}{after}")).unwrap();
}

/// Nobody is named in the first host's configuration.
#[test]
fn the_first_host_comes_back_without_its_store() {
    run_test(async {
        let cluster = TestCluster::begin("first-host", 3).await;
        let first = cluster.stage.plan.nodes[0].clone();
        if cluster.leader().await.name == first.name {
            cluster.hand_over().await;
            cluster.whole().await;
        }
        fault::kill_node(&cluster.stage, &first);
        join(&cluster, &first, "[]");
        std::fs::remove_dir_all(cluster.stage.plan.node_dir(&first).join("store")).unwrap();
        cluster.stage.start(&first).unwrap();
        cluster.end().await;
    });
}

#[test]
fn a_member_taken_out_while_it_was_away_learns_it_from_the_others() {
    run_test(async {
        let cluster = TestCluster::begin("out-while-away", 3).await;
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        let api = format!("http://{}:{}", leader.address, leader.api);
        let name = standby.name.as_str();
        fault::kill_node(&cluster.stage, &standby);
        // Whom it joined years ago is gone.
        join(&cluster, &standby, "['127.0.0.1:1']");
        cluster.wait_until("it to leave the rule", |s| !s.sync.names.iter().any(|n| n == name)).await;
        take_out(&cluster, &api, name).await;
        cluster.stage.start(&standby).unwrap();
        let gone = cluster.stage.plan.node_dir(&standby).join("store.gone");
        wait_until(|| gone.exists(), "it to learn that its seat is gone").await;
        let_in(&cluster, &api, &standby);
        cluster.end().await;
    });
}
