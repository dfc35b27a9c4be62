//! A site move that cannot succeed leaves the votes as they were.

use std::collections::BTreeMap;

use serde_json::json;

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_tanist};
use crate::receiver::{restart_agent, set_host_keys};

async fn tags(cluster: &TestCluster) -> Vec<BTreeMap<String, String>> {
    cluster.wait_until("a status", |_| true).await.members.into_iter().map(|member| member.tags).collect()
}

#[test]
fn refused_or_failed_site_move_leaves_the_votes_as_they_were() {
    run_test(async {
        let cluster = TestCluster::begin("site-move", 5).await;
        tanist(&cluster, &["member", "set", "n4", "--no-vote"]);
        tanist(&cluster, &["member", "set", "n5", "--no-vote", "--upstream", "n4"]);
        tanist(&cluster, &["settings", "set", "wal_level=logical"]);
        tanist(&cluster, &["restart"]);
        cluster.whole().await;
        let (primary, before) = (cluster.leader().await, tags(&cluster).await);

        local_sql(&cluster, &primary, "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')");
        for args in [&["site", "move", "--dry-run"][..], &["site", "move"]] {
            let refusal = try_tanist(&cluster, args).unwrap_err();
            assert!(refusal.contains("would lose logical slot cdc"), "{refusal}");
            assert_eq!(tags(&cluster).await, before);
        }
        local_sql(&cluster, &primary, "SELECT pg_drop_replication_slot('cdc')");

        // No check can foresee that a promotion fails.
        for node in &cluster.stage.plan.nodes[3..5] {
            set_host_keys(
                &cluster.stage.plan.node_dir(node),
                &[("hooks", "pre_promote", json!(["/bin/false"]))],
            );
            restart_agent(&cluster, node).await;
        }
        cluster
            .wait_until("no missing slot", |s| s.members.iter().all(|m| !m.note.contains("logical slot")))
            .await;
        cluster.wait_until("all members", |s| s.why_unsettled().is_none()).await;
        let failure = try_tanist(&cluster, &["site", "move"]).unwrap_err();
        assert!(failure.contains("tags are as before"), "{failure}");
        cluster.wait_until("the old tags", |s| s.members.iter().map(|m| &m.tags).eq(&before)).await;
        cluster.end().await;
    });
}
