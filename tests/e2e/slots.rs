//! Logical replication slots survive a failover. PostgreSQL 17 and later copies them to standbys; on older
//! versions, the agents do.

use std::collections::BTreeSet;

use fault_matrix::fault;
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_local_sql, wait_until};
use crate::operations::release;
use crate::random::Random;

const READ: &str = "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL)";
const ADVANCE_SECOND: &str = "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) \
    FROM pg_replication_slots WHERE slot_name = 'tanist_leftover_1'";
const COPIES: &str = "SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary AND invalidation_reason IS NULL";

/// The row IDs in the output of `test_decoding`.
fn rows(text: &str) -> BTreeSet<u32> {
    let id = |line: &str| line.split("id[integer]:").nth(1)?.split(' ').next()?.parse().ok();
    text.lines().filter_map(id).collect()
}

fn has_copy(cluster: &TestCluster, node: &PlannedNode) -> bool {
    try_local_sql(cluster, node, &format!("{COPIES} AND slot_name = 'cdc'")).is_ok_and(|n| n == "1")
}

/// Consumes the slot until every standby has a copy. A standby can synchronize a slot only after its consumer
/// has passed the standby's oldest retained position.
async fn read_until_copied(cluster: &TestCluster, leader: &PlannedNode, seen: &mut BTreeSet<u32>) {
    let ask = |sql: &str| local_sql(cluster, leader, sql);
    let copied = || {
        ask("SELECT pg_log_standby_snapshot()");
        seen.extend(rows(&ask(READ)));
        ask(ADVANCE_SECOND);
        let slots = ask("SELECT count(*) FROM pg_replication_slots WHERE failover");
        let has_all = |node| try_local_sql(cluster, node, COPIES).is_ok_and(|copies| copies == slots);
        cluster.stage.plan.data_nodes().all(|n| n.name == leader.name || has_all(n))
    };
    wait_until(copied, "copies of the slot").await;
    cluster.wait_until("no report of a missing copy", |s| s.members.iter().all(|m| m.note.is_empty())).await;
}

#[test]
fn logical_subscriber_misses_no_change_across_a_failover() {
    run_test(async {
        let cluster = TestCluster::begin_with("slots", |o| o.pg_bin = Some(release("17"))).await;
        tanist(&cluster, &["settings", "set", "wal_level=logical"]);
        tanist(&cluster, &["restart"]);
        check_synchronized_slot(&cluster).await;
        cluster.end().await;
    });
}

/// A stopped consumer's slot survives switchovers, and a failover that loses it is reported.
#[test]
fn soak_slot_of_a_stopped_consumer_is_kept_or_reported_on_18() {
    run_test(async {
        let cluster = TestCluster::begin_with("slot-search", |o| o.pg_bin = Some(release("18"))).await;
        tanist(&cluster, &["settings", "set", "wal_level=logical"]);
        tanist(&cluster, &["restart"]);
        let (mut random, mut lost) = (Random::new(1), 0);
        let exists = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc' AND NOT temporary \
            AND invalidation_reason IS NULL";
        for round in 0..12 {
            let first = cluster.leader().await;
            if local_sql(&cluster, &first, &format!("{exists} AND failover")) == "0" {
                let _ = try_local_sql(&cluster, &first, "SELECT pg_drop_replication_slot('cdc')");
                local_sql(
                    &cluster,
                    &first,
                    "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)",
                );
            }
            read_until_copied(&cluster, &first, &mut BTreeSet::new()).await;
            cluster.wait_until("no lost slot", |s| s.problems.iter().all(|one| one.code != "TAN1107")).await;
            for _ in 0..random.below(4) {
                let work = [
                    "CREATE TABLE scrap (); DROP TABLE scrap",
                    "CHECKPOINT",
                    "VACUUM",
                    "SELECT pg_switch_wal()",
                ];
                local_sql(&cluster, &first, random.choose(&work));
            }
            let is_crash = random.below(4) == 0;
            if is_crash {
                cluster.lose_leader().await
            } else {
                cluster.hand_over().await
            }
            cluster.whole().await;
            let term = cluster.term().await;
            tanist(&cluster, &["failover", "--to", first.name.as_str(), "--yes"]);
            cluster.next_term(term).await;
            if !is_crash {
                let what = format!("the slot after a switchover, in round {round} of seed {}", random.seed);
                assert_eq!(local_sql(&cluster, &first, &format!("{exists} AND failover")), "1", "{what}");
            }
            let has_slot = || local_sql(&cluster, &first, exists) == "1";
            let is_reported = |status: &api::Status| status.problems.iter().any(|one| one.code == "TAN1107");
            cluster.wait_until("the slot or the report", |status| has_slot() || is_reported(status)).await;
            if has_slot() {
                local_sql(&cluster, &first, READ);
            } else {
                lost += 1;
            }
            cluster.whole().await;
        }
        println!("seed {}: lost and reported in {lost} rounds", random.seed);
        cluster.end().await;
    });
}

#[test]
fn soak_slot_at_wal_level_replica_survives_a_failover_on_19() {
    run_test(async {
        let cluster = TestCluster::begin_with("slots-19", |o| o.pg_bin = Some(release("19"))).await;
        let sends_no_feedback = || {
            let sends = "SELECT pg_is_in_recovery() AND current_setting('hot_standby_feedback')::bool";
            cluster
                .stage
                .plan
                .data_nodes()
                .all(|n| try_local_sql(&cluster, n, sends).is_ok_and(|sends| sends == "f"))
        };
        // A new cluster has the feedback on.
        tanist(&cluster, &["settings", "set", "hot_standby_feedback="]);
        wait_until(sends_no_feedback, "the feedback to end with the setting").await;
        check_synchronized_slot(&cluster).await;
        let leader = cluster.leader().await;
        assert_eq!(local_sql(&cluster, &leader, "SHOW wal_level"), "replica");
        local_sql(&cluster, &leader, "SELECT pg_drop_replication_slot('cdc')");
        wait_until(sends_no_feedback, "the feedback to end with the last slot").await;
        cluster.end().await;
    });
}

async fn check_delay_suspends_copying(cluster: &TestCluster, leader: &PlannedNode) {
    let standby = cluster.standby().await;
    let name = standby.name.as_str();
    let holds_back_vacuum = format!(
        "SELECT s.xmin IS NOT NULL OR catalog_xmin IS NOT NULL FROM pg_replication_slots s \
         JOIN pg_stat_replication ON pid = active_pid WHERE slot_name LIKE '%{name}%'"
    );
    let has_worker = "SELECT count(*) > 0 FROM pg_stat_activity WHERE backend_type = 'slotsync worker'";
    let set_delay = async |delay: &str, expected: &str| {
        tanist(cluster, &["member", "set", name, "--delay", delay]);
        wait_until(|| local_sql(cluster, leader, &holds_back_vacuum) == expected, "the change of feedback")
            .await;
        wait_until(|| local_sql(cluster, &standby, has_worker) == expected, "the change of the worker").await;
    };
    set_delay("1h", "f").await;
    let marker = cluster.stage.plan.node_dir(&standby).join("pgdata/pg_replslot/cdc/tanist.abandoned");
    wait_until(|| marker.exists(), "the agent to abandon the copy").await;
    tanist(cluster, &["restart", name]);
    assert_eq!(local_sql(cluster, &standby, "SELECT count(*) FROM pg_replication_slots WHERE synced"), "0");
    set_delay("0", "t").await;
    cluster.whole().await;
}

/// A former primary has dropped its slot, and is promoted again before the synchronized copy has arrived.
async fn check_immediate_failback(cluster: &TestCluster, first: &PlannedNode) {
    // Synchronization reads this view on the primary.
    local_sql(cluster, first, "REVOKE SELECT ON pg_replication_slots FROM PUBLIC");
    cluster.hand_over().await;
    let option = "SELECT failover FROM pg_replication_slots WHERE slot_name = 'cdc'";
    let is_dropped = || try_local_sql(cluster, first, option).is_ok_and(|slots| slots.is_empty());
    wait_until(is_dropped, "the former primary to drop its slot").await;
    let term = cluster.term().await;
    tanist(cluster, &["failover", "--to", first.name.as_str(), "--yes"]);
    cluster.next_term(term).await;
    assert_eq!(local_sql(cluster, first, option), "t");
    local_sql(cluster, first, "GRANT SELECT ON pg_replication_slots TO PUBLIC");
    cluster.whole().await;
}

/// Takes a new slot through a delay, a failback, a switchover and a failover.
async fn check_synchronized_slot(cluster: &TestCluster) {
    let first = cluster.leader().await;
    let ask = |sql: &str| local_sql(cluster, &first, sql);
    ask("CREATE TABLE sold (id integer PRIMARY KEY)");
    ask("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)");
    ask("INSERT INTO sold SELECT generate_series(1, 50)");
    let mut seen = BTreeSet::new();
    read_until_copied(cluster, &first, &mut seen).await;
    check_delay_suspends_copying(cluster, &first).await;
    read_until_copied(cluster, &first, &mut seen).await;
    check_immediate_failback(cluster, &first).await;
    // This slot has the name of its own duplicate, which therefore fails. That must not affect the first slot.
    ask(
        "SELECT pg_create_logical_replication_slot('tanist_leftover_1', 'test_decoding', false, false, true)",
    );
    read_until_copied(cluster, &first, &mut seen).await;
    // The former primary's original slot must be replaced by a synchronized copy.
    // The consumer is stopped meanwhile, and catalog rows that it needs become dead.
    ask("CREATE TABLE scrap (); DROP TABLE scrap");
    ask("CHECKPOINT");
    cluster.hand_over().await;
    wait_until(|| has_copy(cluster, &first), "a copy on the former primary").await;
    let log = cluster.agent_log(&first);
    assert!(log.contains("\"tanist_leftover_1\" already exists"), "the second duplicate did not fail");
    let leader = cluster.leader().await;
    local_sql(cluster, &leader, "SELECT pg_drop_replication_slot('tanist_leftover_1')");
    read_until_copied(cluster, &leader, &mut seen).await;
    check_decoding_continues_after_failover(cluster, &leader, seen).await;
    cluster.whole().await;
}

#[test]
fn agents_create_advance_and_drop_logical_slot_copies_before_postgresql_17() {
    run_test(async {
        let cluster = TestCluster::begin_with("slot-copies", |o| o.pg_bin = Some(release("15"))).await;
        tanist(&cluster, &["settings", "set", "wal_level=logical"]);
        tanist(&cluster, &["restart"]);
        cluster.whole().await;
        let leader = cluster.leader().await;
        let ask = |sql: &str| local_sql(&cluster, &leader, sql);
        ask("CREATE TABLE sold (id integer PRIMARY KEY)");
        ask("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')");
        // Restart immediately, before any standby has learned of the slot.
        tanist(&cluster, &["restart"]);
        let first = leader;
        cluster.whole().await;
        let frozen =
            "SELECT count(*) FROM pg_replication_slots WHERE pg_is_in_recovery() AND xmin IS NOT NULL";
        let forgets = || try_local_sql(&cluster, &first, frozen).is_ok_and(|n| n == "0");
        wait_until(forgets, "the former leader to forget its standbys' feedback").await;
        let leader = cluster.leader().await;
        let ask = |sql: &str| local_sql(&cluster, &leader, sql);
        ask("INSERT INTO sold SELECT generate_series(1, 50)");
        let seen = rows(&ask(READ));
        let position = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'cdc'";
        let all_are_at = |lsn: &str| {
            cluster
                .stage
                .plan
                .data_nodes()
                .all(|n| try_local_sql(&cluster, n, position).is_ok_and(|at| at == lsn))
        };
        let confirmed = ask(position);
        wait_until(|| all_are_at(&confirmed), "the copies to follow").await;
        cluster.whole().await;
        check_decoding_continues_after_failover(&cluster, &leader, seen).await;
        local_sql(&cluster, &cluster.leader().await, "SELECT pg_drop_replication_slot('cdc')");
        wait_until(|| all_are_at(""), "the copies to go").await;
        cluster.end().await;
    });
}

/// Rows 1 to 50 are in `seen`. Writes 50 more before a failover and 50 after, and checks that all are
/// decoded.
async fn check_decoding_continues_after_failover(
    cluster: &TestCluster,
    leader: &PlannedNode,
    mut seen: BTreeSet<u32>,
) {
    local_sql(cluster, leader, "INSERT INTO sold SELECT generate_series(51, 100)");
    let term = cluster.term().await;
    cluster.full_load().await;
    fault::kill_node(&cluster.stage, leader);
    cluster.next_term(term).await;
    let next = cluster.leader().await;
    local_sql(cluster, &next, "INSERT INTO sold SELECT generate_series(101, 150)");
    wait_until(
        || {
            seen.extend(try_local_sql(cluster, &next, READ).map(|text| rows(&text)).unwrap_or_default());
            seen.len() == 150
        },
        "every row to arrive",
    )
    .await;
    cluster.stage.start(leader).unwrap();
}
