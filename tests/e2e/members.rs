//! Adding, removing and re-cloning members.

use std::process::Command;

use fault_matrix::fault;
use playground::layout::PlannedNode;

use crate::harness::{
    FULL_COPY, REWIND, TestCluster, local_sql, require_root, run_test, try_local_sql, wait_until,
    wait_until_async,
};

/// Waits until `node` has left the synchronous standbys after revision `since`. It may have rejoined them already,
/// in which case only the history shows its absence.
pub async fn wait_until_it_has_left_the_sync_set(cluster: &TestCluster, node: &PlannedNode, since: u64) {
    let name = node.name.as_str();
    let lacks_it = |event: &str| event.starts_with("synchronous standbys: ") && !event.contains(name);
    let has_left = async || {
        if cluster.stage.status().await.is_some_and(|s| s.sync.names.iter().all(|n| n != name)) {
            return true;
        }
        let history = cluster.stage.client().history_since(since).await.unwrap_or_default();
        history.iter().any(|entry| lacks_it(&entry.what))
    };
    wait_until_async(has_left, "its removal from the sync set").await;
}

#[test]
fn reinit_reclones_a_standby_while_writes_continue() {
    run_test(async {
        let cluster = TestCluster::begin("reinit", 3).await;
        cluster.full_load().await;
        let (standby, since) = (cluster.standby().await, cluster.revision().await);
        cluster.reinit(&standby).await;
        wait_until_it_has_left_the_sync_set(&cluster, &standby, since).await;
        cluster.writes_flow().await;
        let line = cluster.wait_until_rejoined(&standby, since).await;
        assert!(line.contains(FULL_COPY), "{line}");
        cluster.end().await;
    });
}

#[test]
fn two_nodes_and_a_witness_keep_writing_while_the_standby_is_down() {
    run_test(async {
        let cluster = TestCluster::begin("witness", 2).await;
        cluster.full_load().await;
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
        cluster.full_load().await;
        let (standby, term) = (cluster.standby().await, cluster.term().await);
        let staging = cluster.stage.plan.node_dir(&standby).join("pgdata.new");
        for _ in 0..2 {
            cluster.reinit(&standby).await;
            wait_until(|| staging.exists(), "a copy to begin").await;
            fault::kill_node(&cluster.stage, &standby);
            cluster.writes_flow().await;
            cluster.stage.start(&standby).unwrap();
            cluster.whole().await;
        }
        assert!(!staging.exists(), "a copy was left half made");
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

/// Returns the old primary, which is still cut off, and the new one.
async fn partition_and_diverge(cluster: &TestCluster) -> (PlannedNode, PlannedNode) {
    let (old, term) = (cluster.leader().await, cluster.term().await);
    cluster.full_load().await;
    fault::cut(&cluster.stage, &old).unwrap();
    // This unacknowledged write makes the old primary diverge.
    let _ = try_local_sql(cluster, &old, "INSERT INTO ledger VALUES (98, 1)");
    cluster.wait_until("the next term", |s| s.term > term && s.writable).await;
    (old, cluster.leader().await)
}

#[test]
fn rewind_does_not_copy_unused_wal_segments() {
    if !require_root("a rewind over TLS") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin_with("unused-wal", |o| o.isolate = true).await;
        let since = cluster.revision().await;
        let (old, new) = partition_and_diverge(&cluster).await;
        let segment = local_sql(&cluster, &new, "SELECT pg_walfile_name('1/1')");
        let names = [format!("{segment}.note"), segment];
        let path = |node, name: &String| cluster.stage.plan.node_dir(node).join("pgdata/pg_wal").join(name);
        for name in &names {
            local_sql(&cluster, &new, &format!("COPY (SELECT 1) TO '{}'", path(&new, name).display()));
        }
        fault::heal(&cluster.stage, &old).unwrap();
        let line = cluster.wait_until_rejoined(&old, since).await;
        assert!(line.contains(REWIND), "{line}");
        assert_eq!(names.map(|name| path(&old, &name).exists()), [true, false]);
        cluster.end().await;
    });
}

#[test]
fn postgresql_18_loses_no_commit_in_a_partition_a_crash_a_host_failure_and_a_switchover() {
    if !require_root("faults on PostgreSQL 18") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin_with("faults-18", |options| {
            options.isolate = true;
            options.pg_bin = Some(crate::operations::release("18"));
        })
        .await;
        let since = cluster.revision().await;
        let (old, new) = partition_and_diverge(&cluster).await;
        fault::heal(&cluster.stage, &old).unwrap();
        let line = cluster.wait_until_rejoined(&old, since).await;
        assert!(line.contains(REWIND), "{line}");
        cluster.whole().await;

        let term = cluster.term().await;
        assert!(fault::kill_postmaster(&cluster.stage, &new));
        cluster.next_term(term).await;
        cluster.whole().await;
        cluster.lose_leader().await;
        cluster.whole().await;
        cluster.hand_over().await;
        cluster.end().await;
    });
}

#[test]
fn cluster_recovers_when_the_primary_dies_during_a_rewind() {
    if !require_root("a leader that dies while another is rewound") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin_with("mid-rewind", |o| o.isolate = true).await;
        let (old, leader) = partition_and_diverge(&cluster).await;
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

/// Runs a `tanist` command against `api`. Returns whether it succeeded, and its output.
fn tanist(cluster: &TestCluster, api: &str, args: &[&str]) -> (bool, String) {
    let mut command = Command::new(&cluster.stage.plan.binary);
    command.arg("--api").arg(api).arg("--token-file").arg(cluster.stage.plan.token_file()).args(args);
    let out = command.output().unwrap();
    let output = [out.stdout, out.stderr].concat();
    (out.status.success(), String::from_utf8_lossy(&output).into_owned())
}

async fn remove_member(cluster: &TestCluster, api: &str, name: &str) {
    let (done, output) = tanist(cluster, api, &["member", "remove", name]);
    assert!(done, "{output}");
    cluster.wait_until("the removal", |s| s.members.iter().all(|m| m.name != name)).await;
}

fn add_member(cluster: &TestCluster, api: &str, node: &PlannedNode) {
    let address = format!("{}:{}", node.address, node.peers);
    let (done, output) = tanist(cluster, api, &["member", "add", node.name.as_str(), &address]);
    assert!(done, "{output}");
}

#[test]
fn removed_member_stops_its_server_and_can_be_added_again() {
    run_test(async {
        let cluster = TestCluster::begin("out-and-in", 3).await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let api = format!("http://{}:{}", leader.address, leader.api);
        let name = standby.name.as_str();
        remove_member(&cluster, &api, name).await;
        wait_until(|| cluster.stage.pids(&standby).postmaster.is_none(), "its server to be gone").await;
        cluster.writes_flow().await;
        let (done, output) = tanist(&cluster, &api, &["member", "add", name, "nowhere"]);
        assert!(!done && output.contains("TAN0620"), "{output}");
        add_member(&cluster, &api, &standby);
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

/// With two voters left, the removed member's own vote is needed to commit its removal.
#[test]
fn cluster_shrinks_to_one_member_and_grows_back_to_two() {
    run_test(async {
        let cluster = TestCluster::begin("one-and-two", 2).await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let api = format!("http://{}:{}", leader.address, leader.api);
        for name in ["w1", standby.name.as_str()] {
            remove_member(&cluster, &api, name).await;
        }
        cluster.writes_flow().await;
        let gone = cluster.stage.plan.node_dir(&standby).join("store.gone");
        wait_until(|| gone.exists(), "the store to be retired").await;
        wait_until(|| cluster.stage.pids(&standby).postmaster.is_none(), "its server to be gone").await;
        let dir = cluster.stage.plan.node_dir(&standby);
        std::fs::remove_dir_all(dir.join("pgdata")).unwrap();
        add_member(&cluster, &api, &standby);
        cluster.whole().await;
        // The clone must wait until the primary has created the new member's slot.
        let log = std::fs::read_to_string(dir.join("tanist.log")).unwrap();
        assert!(!log.lines().any(|line| line.contains("slot") && line.contains("does not exist")), "{log}");
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

/// Sets the `join` addresses in a member's configuration.
fn join(cluster: &TestCluster, node: &PlannedNode, agents: &str) {
    let path = cluster.stage.plan.node_dir(node).join("tanist.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, after) = text.split_once("join = [").unwrap();
    let (_, after) = after.split_once(']').unwrap();
    std::fs::write(&path, format!("{before}join = {agents}{after}")).unwrap();
}

/// The first host of a cluster has no `join` addresses.
#[test]
fn founding_host_rejoins_after_losing_its_state_store() {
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
fn member_removed_while_down_learns_of_its_removal() {
    run_test(async {
        let cluster = TestCluster::begin("out-while-away", 3).await;
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        let api = format!("http://{}:{}", leader.address, leader.api);
        let name = standby.name.as_str();
        fault::kill_node(&cluster.stage, &standby);
        // The member's `join` address is no longer valid.
        join(&cluster, &standby, "['127.0.0.1:1']");
        cluster
            .wait_until("its removal from the sync set", |s| !s.sync.names.iter().any(|n| n == name))
            .await;
        remove_member(&cluster, &api, name).await;
        cluster.stage.start(&standby).unwrap();
        let gone = cluster.stage.plan.node_dir(&standby).join("store.gone");
        wait_until(|| gone.exists(), "the member to learn of its removal").await;
        add_member(&cluster, &api, &standby);
        cluster.end().await;
    });
}
