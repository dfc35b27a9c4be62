//! Before a switchover, the target loads the pages that the primary has cached.

use playground::layout::PlannedNode;

use crate::harness::{TestCluster, end_without_client_errors, local_sql, run_test, tanist};

/// A restart empties the shared buffers, into which replay has loaded these tables.
const TABLES: &str = "CREATE EXTENSION pg_buffercache;
    CREATE TABLE \"hot table\" AS SELECT n, repeat('x', 200) AS note FROM generate_series(1, 40000) n;
    CREATE TABLE unread AS TABLE \"hot table\"";
const OBJECTS: &str = "SELECT (SELECT count(*) FROM pg_proc), (SELECT count(*) FROM pg_extension)";

fn cached_percent(cluster: &TestCluster, node: &PlannedNode, table: &str) -> u32 {
    let query = format!(
        "SELECT count(*) * 819200 / pg_relation_size('{table}') FROM pg_buffercache \
         WHERE relfilenode = pg_relation_filenode('{table}') AND relforknumber = 0"
    );
    local_sql(cluster, node, &query).unwrap().parse().unwrap()
}

#[test]
fn switchover_target_has_the_pages_that_the_primary_was_reading() {
    run_test(async {
        let (cluster, hot) = (TestCluster::begin_behind_proxy("warming").await, "\"hot table\"");
        let run = |node: &PlannedNode, query: &str| local_sql(&cluster, node, query).unwrap();
        // Frozen pages are not written again, so that replay has no reason to load them.
        for statement in [TABLES, "VACUUM (FREEZE, ANALYZE)", "CHECKPOINT"] {
            run(&cluster.leader().await, statement);
        }
        tanist(&cluster, &["settings", "set", "switchover_warming_s=0"]);
        tanist(&cluster, &["restart"]);
        cluster.whole().await;
        for (limit, expected) in [("0", 0), ("60", 100)] {
            tanist(&cluster, &["settings", "set", &format!("switchover_warming_s={limit}")]);
            let (primary, mut standbys) = (cluster.leader().await, cluster.stage.plan.data_nodes());
            let is_cold =
                |node: &&PlannedNode| node.name != primary.name && cached_percent(&cluster, node, hot) == 0;
            let target = standbys.find(is_cold).unwrap();
            run(&primary, &format!("SELECT count(*) FROM {hot}"));
            assert_eq!(cached_percent(&cluster, &primary, hot), 100);
            let objects = run(&primary, OBJECTS);
            tanist(&cluster, &["switchover", "--to", target.name.as_str()]);
            assert_eq!([hot, "unread"].map(|table| cached_percent(&cluster, target, table)), [expected, 0]);
            assert_eq!(run(target, OBJECTS), objects);
            cluster.whole().await;
        }
        end_without_client_errors(cluster).await;
    });
}
