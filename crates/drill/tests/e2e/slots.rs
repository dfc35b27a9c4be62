//! Logical slots across a failover, as PostgreSQL 17 and newer can have them.

use std::collections::BTreeSet;

use drill::fault;
use drill::layout::PlannedNode;

use crate::story::{Story, sql_beside, tanist, told, wait_until};
use crate::upkeep::release;

const READ: &str = "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL)";

/// The rows that `text`, what the slot gave, tells of.
fn rows(text: &str) -> BTreeSet<u32> {
    let id = |line: &str| line.split("id[integer]:").nth(1)?.split(' ').next()?.parse().ok();
    text.lines().filter_map(id).collect()
}

fn has_copy(story: &Story, node: &PlannedNode) -> bool {
    let copy =
        "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc' AND synced AND NOT temporary";
    sql_beside(story, node, copy).is_ok_and(|n| n == "1")
}

#[test]
fn a_subscriber_goes_on_with_the_next_leader_and_misses_nothing() {
    told(async {
        let story = Story::begin_with("slots", |o| o.pg_bin = Some(release("17"))).await;
        tanist(&story, &["settings", "set", "wal_level=logical"]);
        tanist(&story, &["restart"]);
        let leader = story.leader().await;
        let ask = |sql: &str| sql_beside(&story, &leader, sql).unwrap();
        ask("CREATE TABLE sold (id integer PRIMARY KEY)");
        ask("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', false, false, true)");
        ask("INSERT INTO sold SELECT generate_series(1, 50)");
        let mut seen = rows(&ask(READ));
        let standbys: Vec<PlannedNode> =
            story.stage.plan.data_nodes().filter(|n| n.name != leader.name).cloned().collect();
        // A standby copies a slot once its reader has come past what the standby keeps.
        let copied = || {
            ask("SELECT pg_log_standby_snapshot()");
            seen.extend(rows(&ask(READ)));
            standbys.iter().all(|n| has_copy(&story, n))
        };
        wait_until(copied, "copies of the slot").await;
        ask("INSERT INTO sold SELECT generate_series(51, 100)");
        let term = story.term().await;
        fault::kill_node(&story.stage, &leader);
        story.next_term(term).await;
        let next = story.leader().await;
        sql_beside(&story, &next, "INSERT INTO sold SELECT generate_series(101, 150)").unwrap();
        wait_until(
            || {
                seen.extend(sql_beside(&story, &next, READ).map(|text| rows(&text)).unwrap_or_default());
                seen.len() == 150
            },
            "every row to arrive",
        )
        .await;
        story.stage.start(&leader).unwrap();
        story.whole().await;
        story.end().await;
    });
}
