//! Damaged WAL never costs an acknowledged commit unless an operator accepts that.

use api::Status;
use cluster::Lsn;
use fault_matrix::fault::{self, process};
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_local_sql, try_tanist, wait_until};

const COUNT: &str = "SELECT count(*) FROM orders";

pub fn has_problem(status: &Status, code: &str) -> bool {
    status.problems.iter().any(|problem| problem.code == code)
}

/// Waits for the problem `code` to advise a command, and runs the first.
pub async fn follow_advice(cluster: &TestCluster, code: &str) {
    let command = |status: &Status| {
        let problem = status.problems.iter().find(|problem| problem.code == code)?;
        Some(problem.advice.split_once("'tanist ")?.1.split_once('\'')?.0.to_string())
    };
    let status = cluster.wait_until("a command in the status", |status| command(status).is_some()).await;
    let command = command(&status).unwrap();
    tanist(cluster, &command.split(' ').chain(["--yes"]).collect::<Vec<_>>());
}

/// Stops the primary's WAL sender for `standby` until the result is dropped.
pub fn hold_back(
    cluster: &TestCluster,
    primary: &PlannedNode,
    standby: &PlannedNode,
) -> process::FreezeFault {
    let sender =
        format!("SELECT pid FROM pg_stat_replication WHERE application_name LIKE '{}%'", standby.name);
    process::freeze(&[local_sql(cluster, primary, &sender).parse().unwrap()])
}

/// The primary and the two standbys.
pub async fn roles(cluster: &TestCluster) -> [PlannedNode; 3] {
    cluster.whole().await;
    let primary = cluster.leader().await;
    let mut standbys = cluster.stage.plan.data_nodes().filter(|node| node.name != primary.name).cloned();
    [primary.clone(), standbys.next().unwrap(), standbys.next().unwrap()]
}

fn damage(cluster: &TestCluster, node: &PlannedNode, marker: &str) {
    assert!(fault::wal::damage(&cluster.stage, node, marker), "{marker} is not in the WAL of {}", node.name);
}

#[test]
fn damaged_wal_is_not_taken_for_the_end_of_the_wal() {
    run_test(async {
        let mut cluster = TestCluster::begin("damaged-wal", 3).await;
        cluster.load.take().unwrap().finish().await;
        local_sql(&cluster, &cluster.leader().await, "CREATE TABLE orders (note text)");
        election_waits_for_an_intact_copy(&cluster).await;
        standby_is_repaired_from_the_other(&cluster).await;
        lost_segment_is_missed_after_a_restart(&cluster).await;
        loss_needs_a_request(&cluster).await;
    });
}

async fn election_waits_for_an_intact_copy(cluster: &TestCluster) {
    let [primary, damaged, behind] = roles(cluster).await;
    local_sql(cluster, &damaged, "SELECT pg_wal_replay_pause()");
    let held = hold_back(cluster, &primary, &behind);
    local_sql(cluster, &primary, "INSERT INTO orders VALUES ('padding'), ('first' || '-marker'), ('last')");
    damage(cluster, &damaged, "first-marker");
    fault::kill_node(&cluster.stage, &primary);
    drop(held);
    let status = cluster.wait_until("the election to wait", |status| has_problem(status, "TAN0688")).await;
    assert!(has_problem(&status, "TAN0659") && !status.writable, "{status:?}");
    let is_refused =
        || try_tanist(cluster, &["failover", "--dry-run"]).is_err_and(|why| why.contains("TAN0688"));
    wait_until(is_refused, "a failover to be refused").await;
    local_sql(cluster, &damaged, "SELECT pg_wal_replay_resume()");
    cluster.stage.start(&primary).unwrap();
    expect_rows(cluster, "3").await;
}

async fn standby_is_repaired_from_the_other(cluster: &TestCluster) {
    let [primary, damaged, behind] = roles(cluster).await;
    local_sql(cluster, &damaged, "SELECT pg_wal_replay_pause()");
    local_sql(cluster, &primary, "INSERT INTO orders VALUES ('padding'), ('second' || '-marker')");
    wait_until(|| local_sql(cluster, &behind, COUNT) == "5", "the second marker").await;
    let held = hold_back(cluster, &primary, &behind);
    local_sql(cluster, &primary, "INSERT INTO orders VALUES ('only after the damage')");
    damage(cluster, &damaged, "second-marker");
    let term = cluster.term().await;
    fault::kill_node(&cluster.stage, &primary);
    drop(held);
    cluster.next_term(term).await;
    cluster.stage.start(&primary).unwrap();
    expect_rows(cluster, "6").await;
}

async fn lost_segment_is_missed_after_a_restart(cluster: &TestCluster) {
    let [primary, one, other] = roles(cluster).await;
    local_sql(cluster, &primary, "SELECT pg_switch_wal()");
    let mut end = Lsn::ZERO;
    while !end.is_record_end() {
        local_sql(cluster, &primary, "UPDATE orders SET note = 'updated'");
        end = local_sql(cluster, &primary, "SELECT pg_current_wal_flush_lsn()").parse().unwrap();
    }
    let segment = local_sql(cluster, &primary, &format!("SELECT pg_walfile_name('{end}')"));
    let pg_wal = |node: &PlannedNode| cluster.stage.plan.node_dir(node).join("pgdata/pg_wal");
    for node in [&one, &other] {
        let noted = || std::fs::read_to_string(pg_wal(node).join("tanist.reached")).unwrap_or_default();
        let expected = format!("{} {:016X}", &segment[..8], end.0);
        wait_until(|| noted() >= expected, "the position to be noted").await;
    }
    for node in [&primary, &one, &other] {
        fault::kill_node(&cluster.stage, node);
    }
    for node in [&one, &other] {
        std::fs::remove_file(pg_wal(node).join(&segment)).unwrap();
        cluster.stage.start(node).unwrap();
    }
    cluster.wait_until("the election to wait", |status| has_problem(status, "TAN0688")).await;
    cluster.stage.start(&primary).unwrap();
    expect_rows(cluster, "6").await;
    assert_eq!(local_sql(cluster, &one, "SELECT DISTINCT note FROM orders"), "updated");
}

/// Waits for the checkpoint that the agent requests shortly after its last promotion.
async fn wait_for_first_checkpoint(cluster: &TestCluster, primary: &PlannedNode) {
    let is_done = || {
        let log = cluster.agent_log(primary);
        let (_, since_promotion) = log.rsplit_once("started action=Promote").unwrap();
        since_promotion.contains("done action=Checkpoint")
    };
    wait_until(is_done, "the first checkpoint").await;
}

async fn loss_needs_a_request(cluster: &TestCluster) {
    let [primary, one, other] = roles(cluster).await;
    // After a later checkpoint, the primary would recover without the damaged record, and lose nothing.
    wait_for_first_checkpoint(cluster, &primary).await;
    let held = [&one, &other].map(|standby| hold_back(cluster, &primary, standby));
    // The message completes the marker's page. The primary would otherwise write it again, which undoes the damage.
    let insert = "SET synchronous_commit = local; INSERT INTO orders VALUES ('third' || '-marker'), ('last'); \
        SELECT pg_logical_emit_message(true, 'padding', repeat('x', 8192))";
    local_sql(cluster, &primary, insert);
    damage(cluster, &primary, "third-marker");
    drop(held);
    cluster.wait_until("the damage to be reported", |status| has_problem(status, "TAN0659")).await;
    fault::kill_postmaster(&cluster.stage, &primary);
    follow_advice(cluster, "TAN0688").await;
    expect_rows(cluster, "6").await;
    let history = tanist(cluster, &["history"]);
    assert!(history.contains("loss"), "{history}");
    let status = cluster.wait_until("the notice", |status| has_problem(status, "TAN0467")).await;
    assert!(!has_problem(&status, "TAN0659"), "{status:?}");
}

async fn expect_rows(cluster: &TestCluster, count: &str) {
    cluster.whole().await;
    for node in cluster.stage.plan.data_nodes() {
        wait_until(|| try_local_sql(cluster, node, COUNT).as_deref() == Ok(count), "all rows").await;
    }
}
