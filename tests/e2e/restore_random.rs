//! Restores in place at random targets, among long transactions, checkpoints and readers on the standbys.
//!
//! `TANIST_E2E_SEED` selects another sequence.

use std::collections::BTreeSet;

use playground::layout::PlannedNode;
use tokio_postgres::Client;

use crate::backups::commands::json;
use crate::backups::source::{quiet_cluster, sql, wait_until_continuous};
use crate::harness::{TestCluster, run_test, try_local_sql, wait_until};
use crate::proxy::client;
use crate::random::Random;
use crate::restore_in_place::{back_up_orders, restore};

const SESSIONS: u64 = 3;
const STEPS: u64 = 30;
/// A transaction changes whole batches, each of which fills pages of its own.
const BATCHES: u64 = 60;
const BATCH_ROWS: u64 = 500;
const CONTENTS: &str = "SELECT batch, count(note) FROM items GROUP BY 1 ORDER BY 1";

type Batches = BTreeSet<u64>;

#[test]
fn every_member_has_the_rows_of_a_random_target() {
    run_test(restore_at_random("in-place-random", 1, 1));
}

#[test]
fn soak_every_member_has_the_rows_of_each_of_many_random_targets() {
    run_test(restore_at_random("in-place-randoms", 2, 8));
}

/// An open transaction, with the batches that it has deleted or inserted.
struct Transaction {
    session: Client,
    changed: Batches,
}

impl Transaction {
    async fn change(&mut self, batch: u64, committed: &Batches) {
        let statement = if committed.contains(&batch) == self.changed.contains(&batch) {
            format!("INSERT INTO items SELECT {batch}, '' FROM generate_series(1, {BATCH_ROWS})")
        } else {
            format!("DELETE FROM items WHERE batch = {batch}")
        };
        self.session.batch_execute(&statement).await.unwrap();
        self.changed = &self.changed ^ &Batches::from([batch]);
    }

    async fn commit(&mut self, committed: &mut Batches) {
        // The DROP advances a standby's minimum recovery point, without which its readers set no hint bits.
        let end = "CREATE TABLE obsolete (); DROP TABLE obsolete; COMMIT; BEGIN";
        self.session.batch_execute(end).await.unwrap();
        *committed = &*committed ^ &std::mem::take(&mut self.changed);
    }
}

async fn restore_at_random(name: &str, default_seed: u64, rounds: u64) {
    let mut random = Random::new(default_seed);
    let seed = random.seed;
    let (cluster, repository) = quiet_cluster(name).await;
    back_up_orders(&cluster, &repository).await;
    let create = format!(
        "CREATE TABLE items WITH (autovacuum_enabled = off) AS SELECT n / {BATCH_ROWS} AS batch, '' AS note
         FROM generate_series(0, {BATCHES} * {BATCH_ROWS} - 1) n; CREATE INDEX ON items (batch)"
    );
    sql(&cluster, &cluster.leader().await, &create);
    let mut batches: Batches = (0..BATCHES).collect();
    for round in 0..rounds {
        let (target, expected) = work(&cluster, &mut random, batches, round).await;
        println!("seed {seed}, round {round}: {target}");
        let restored = json(restore(&cluster, &target));
        assert!(restored["problem"].is_null(), "{restored}");
        cluster.whole().await;
        let primary = cluster.leader().await;
        // A read on the primary could repair the standbys, so it comes last.
        read_on_standbys(&cluster, &primary, &expected).await;
        assert_eq!(sql(&cluster, &primary, CONTENTS), contents(&expected));
        wait_until_continuous(&cluster).await;
        batches = expected;
    }
}

/// Runs a random workload, and returns a target within it and the batches that existed there.
async fn work(
    cluster: &TestCluster,
    random: &mut Random,
    mut committed: Batches,
    round: u64,
) -> (String, Batches) {
    let primary = cluster.leader().await;
    let mut open = Vec::new();
    for owner in 0..SESSIONS {
        let session = client(&cluster.stage.url_of(&primary)).await;
        session.batch_execute("SET enable_seqscan = off; BEGIN").await.unwrap();
        let mut transaction = Transaction { session, changed: Batches::new() };
        transaction.change(owner, &committed).await;
        open.push(transaction);
    }
    sql(cluster, &primary, "CHECKPOINT");
    let target_step = random.below(STEPS);
    let mut target = None;
    for step in 0..STEPS {
        if step == target_step {
            let query = match random.below(3) {
                0 => "SELECT now()".to_string(),
                1 => "SELECT pg_current_wal_insert_lsn()".to_string(),
                _ => format!("SELECT 'round{round}' FROM pg_create_restore_point('round{round}')"),
            };
            target = Some((sql(cluster, &primary, &query), committed.clone()));
        }
        let owner = random.below(SESSIONS);
        let transaction = &mut open[usize::try_from(owner).unwrap()];
        match random.below(8) {
            0 => transaction.commit(&mut committed).await,
            1 => drop(sql(cluster, &primary, "CHECKPOINT")),
            2 => read_on_standbys(cluster, &primary, &committed).await,
            _ => transaction.change(random.below(BATCHES / SESSIONS) * SESSIONS + owner, &committed).await,
        }
    }
    for transaction in &mut open {
        transaction.commit(&mut committed).await;
    }
    read_on_standbys(cluster, &primary, &committed).await;
    target.unwrap()
}

async fn read_on_standbys(cluster: &TestCluster, primary: &PlannedNode, expected: &Batches) {
    // The flushed WAL may end inside a record, which the commit completes.
    let end = sql(cluster, primary, "SELECT pg_current_wal_flush_lsn() FROM txid_current()");
    let has_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
    for node in cluster.stage.plan.data_nodes().filter(|node| node.name != primary.name) {
        wait_until(|| try_local_sql(cluster, node, &has_replayed).as_deref() == Ok("t"), "the replay").await;
        assert_eq!(sql(cluster, node, CONTENTS), contents(expected), "{}", node.name);
    }
}

fn contents(batches: &Batches) -> String {
    batches.iter().map(|batch| format!("{batch}|{BATCH_ROWS}")).collect::<Vec<_>>().join("\n")
}
