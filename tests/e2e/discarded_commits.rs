//! A commit that a failover or a restore discards leaves no trace on a standby whose readers have seen it.

use cluster::Durability;
use fault_matrix::fault;
use playground::layout::PlannedNode;
use tokio_postgres::Client;

use crate::harness::{FULL_COPY, TestCluster, local_sql, run_test, try_local_sql, wait_until};
use crate::proxy::client;

const COUNT: &str = "SELECT count(*) FROM invoices";

/// An open transaction that deleted rows before the last checkpoint.
pub struct LongDeletion(Client);

impl LongDeletion {
    pub async fn begin(cluster: &TestCluster) -> Self {
        let primary = cluster.leader().await;
        let tables = "CREATE TABLE invoices WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000) id; \
                      CREATE TABLE obsolete ()";
        local_sql(cluster, &primary, tables);
        let session = client(&cluster.stage.url_of(&primary)).await;
        // The DROP advances a standby's minimum recovery point, without which its readers set no hint bits.
        session
            .batch_execute("BEGIN; DELETE FROM invoices WHERE id > 100; DROP TABLE obsolete")
            .await
            .unwrap();
        local_sql(cluster, &primary, "CHECKPOINT");
        Self(session)
    }

    pub async fn commit_and_read(self, cluster: &TestCluster, standbys: &[&PlannedNode]) {
        self.0.batch_execute("COMMIT").await.unwrap();
        for node in standbys {
            wait_until(|| try_local_sql(cluster, node, COUNT).as_deref() == Ok("100"), "the deletion").await;
        }
    }
}

/// The primary must not have read the table, because that would send its pages to the standbys again.
pub fn assert_deletion_is_undone(cluster: &TestCluster, standbys: &[&PlannedNode]) {
    for node in standbys {
        assert_eq!(local_sql(cluster, node, COUNT), "1000", "{}", node.name);
    }
}

#[test]
fn standby_that_read_a_commit_lost_in_a_failover_has_the_deleted_rows_again() {
    run_test(async {
        let mut cluster = TestCluster::begin_with("hint-bits", |options| {
            options.nodes = Some(5);
            options.durability = Some(Durability::Async);
        })
        .await;
        cluster.load.take().unwrap().finish().await;
        let primary = &cluster.leader().await;
        let mut majority: Vec<_> =
            cluster.stage.plan.data_nodes().filter(|n| n.name != primary.name).collect();
        let reader = majority.pop().unwrap();
        let since = cluster.revision().await;
        let term = cluster.term().await;
        let deletion = LongDeletion::begin(&cluster).await;
        let end = local_sql(&cluster, primary, "SELECT pg_current_wal_flush_lsn()");
        let has_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
        let mut senders = Vec::new();
        for node in majority {
            wait_until(|| local_sql(&cluster, node, &has_replayed) == "t", "the checkpoint").await;
            let sender =
                format!("SELECT pid FROM pg_stat_replication WHERE application_name LIKE '{}%'", node.name);
            senders.push(local_sql(&cluster, primary, &sender).parse().unwrap());
        }
        let _frozen = fault::process::freeze(&senders);
        deletion.commit_and_read(&cluster, &[reader]).await;

        let session = client(&cluster.stage.document().write_url).await;
        session.batch_execute("SELECT 1").await.unwrap();
        cluster.stage.stop(reader);
        fault::kill_node(&cluster.stage, primary);
        cluster.next_term(term).await;
        wait_until(|| session.is_closed(), "the proxy to disconnect its client").await;
        cluster.stage.start(reader).unwrap();
        let line = cluster.wait_until_rejoined(reader, since).await;
        assert_deletion_is_undone(&cluster, &[reader]);
        assert!(line.contains(FULL_COPY), "{line}");
    });
}
