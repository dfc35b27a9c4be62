//! Scheduled verifications find nothing in an intact cluster, whatever it does meanwhile.

use std::collections::BTreeMap;

use api::status::{Activity, MemberStatus};
use api::verification::Verification;
use tokio_postgres::NoTls;

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_tanist, wait_until};
use crate::random::Random;

const SCHEMA: &str = "
    CREATE TABLE items (id int PRIMARY KEY, kind int, note text, tags int[], place point, body text);
    CREATE INDEX ON items (kind); CREATE INDEX ON items USING hash (note); CREATE INDEX ON items USING gin (tags);
    CREATE INDEX ON items USING gist (place); CREATE INDEX ON items USING spgist (note);
    CREATE INDEX ON items USING brin (id);
    CREATE TABLE lines (id serial PRIMARY KEY, item int REFERENCES items ON DELETE CASCADE);
    CREATE TABLE queue (id serial PRIMARY KEY, note text);
    CREATE TABLE places AS SELECT point(n, n % 99) AS place FROM generate_series(1, 5000) n;
    CREATE INDEX ON places USING gist (place);
    CREATE TABLE scratch (n int PRIMARY KEY);
    CREATE UNLOGGED TABLE cache (n int PRIMARY KEY);
    CREATE TABLE ledger_rows (id int PRIMARY KEY, amount int, filler char(400) DEFAULT '') WITH (fillfactor = 90);
    CREATE INDEX ON ledger_rows (amount);
    INSERT INTO ledger_rows SELECT n, n % 97 FROM generate_series(1, 60000) n";

/// `$` stands for a random number below 3000.
const WRITES: &[&str] = &[
    "INSERT INTO items SELECT n, n % 7, md5(n::text), ARRAY[n % 50, n], point(n % 99, n) FROM generate_series($, $ + 99) n
     ON CONFLICT (id) DO UPDATE SET kind = items.kind + 1",
    "INSERT INTO items (id) SELECT generate_series($, $ + 9) ON CONFLICT DO NOTHING",
    "UPDATE items SET body = (SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 400)) WHERE id = $",
    "DELETE FROM items WHERE id BETWEEN $ AND $ + 60",
    "INSERT INTO lines (item) SELECT id FROM items WHERE id BETWEEN $ AND $ + 20",
    "BEGIN; SELECT FROM items WHERE id < $ FOR SHARE; SAVEPOINT s; UPDATE items SET kind = 0 WHERE id = $; ROLLBACK",
    "UPDATE ledger_rows SET amount = amount + 1 WHERE id IN (SELECT $ + n * 3000 FROM generate_series(0, 19) n)",
    "UPDATE ledger_rows SET filler = '$' WHERE id BETWEEN $ * 20 AND $ * 20 + 30",
    "SELECT FROM ledger_rows WHERE id BETWEEN $ * 20 AND $ * 20 + 200 FOR KEY SHARE",
    "INSERT INTO queue (note) SELECT repeat('x', 300) FROM generate_series(1, $)",
    "BEGIN; INSERT INTO queue (note) SELECT 'undone' FROM generate_series(1, $); ROLLBACK",
    "DELETE FROM queue",
    "VACUUM queue",
    "VACUUM items",
    "VACUUM (FREEZE, ANALYZE) ledger_rows",
    "VACUUM FULL lines",
    "REINDEX TABLE items",
    "TRUNCATE scratch; INSERT INTO scratch SELECT generate_series(1, $)",
    "TRUNCATE cache; INSERT INTO cache SELECT generate_series(1, $)",
    "SET LOCAL synchronous_commit = off; DROP TABLE IF EXISTS made; CREATE TABLE made AS SELECT generate_series(1, $) n",
    "BEGIN; CREATE TABLE never AS TABLE items; ROLLBACK",
    "CREATE INDEX CONCURRENTLY extra ON items (note, kind)",
    "DROP INDEX IF EXISTS extra",
    "CREATE DATABASE visitor",
    "DROP DATABASE IF EXISTS visitor",
    "CHECKPOINT",
];
/// These set hint bits, and write them to disk.
const READS: &[&str] = &[
    "SELECT count(body) FROM items",
    "SELECT count(*) FROM items WHERE kind = $ % 7",
    "SELECT sum(amount) FROM ledger_rows WHERE id BETWEEN $ * 20 AND $ * 20 + 2000",
    "CHECKPOINT",
];

/// Runs random statements until it is aborted. They may fail, as in a deadlock or a failover.
async fn work(url: String, statements: &[&str], mut random: Random) {
    loop {
        let Ok((client, connection)) = tokio_postgres::connect(&url, NoTls).await else { continue };
        tokio::spawn(connection);
        while !client.is_closed() {
            let statement = random.choose(statements).replace('$', &random.below(3000).to_string());
            if client.batch_execute(&statement).await.is_err() {
                let _ = client.batch_execute("ROLLBACK").await;
            }
        }
    }
}

async fn compare_pages(name: &str, pages: u64, failovers: u64) {
    let cluster = TestCluster::begin(name, 4).await;
    cluster.whole().await;
    local_sql(&cluster, &cluster.leader().await, SCHEMA);
    tanist(&cluster, &["member", "set", cluster.standby().await.name.as_str(), "--delay", "3s"]);
    tanist(&cluster, &["settings", "set", "verification_interval_s=1", "verification_rate_mb=0"]);
    let (document, mut random) = (cluster.stage.document(), Random::new(1));
    let mut workers = Vec::new();
    for (url, statements) in
        [(&document.write_url, WRITES), (&document.write_url, WRITES), (&document.read_url, READS)]
    {
        workers.push(tokio::spawn(work(url.clone(), statements, random.fork())));
    }

    let mut equal_by_run = BTreeMap::new();
    for round in 1..=failovers + 1 {
        while equal_by_run.values().sum::<u64>() < pages * round / (failovers + 1) {
            let advances = || {
                let Ok(json) = try_tanist(&cluster, &["verify", "--show", "--json"]) else { return false };
                let run: Verification = serde_json::from_str(&json).unwrap();
                equal_by_run.insert(run.began_ms, run.pages_equal) < Some(run.pages_equal)
            };
            wait_until(advances, "more compared pages").await;
            assert_no_alarm(&cluster);
        }
        if round <= failovers {
            cluster.lose_leader().await;
            let is_up =
                |member: &MemberStatus| matches!(member.state, Activity::Running | Activity::Streaming);
            cluster
                .wait_until("the former primary", |s| s.sync.names.len() == 2 && s.members.iter().all(is_up))
                .await;
        }
    }
    println!("{} equal pages in {} verifications", equal_by_run.values().sum::<u64>(), equal_by_run.len());
    workers.iter().for_each(tokio::task::JoinHandle::abort);
    assert_no_alarm(&cluster);
}

/// A later verification may withdraw a verdict, but the log keeps it.
fn assert_no_alarm(cluster: &TestCluster) {
    for node in cluster.stage.plan.data_nodes() {
        let log = cluster.agent_log(node);
        let alarm = log.lines().find(|line| line.contains("TAN120"));
        assert_eq!(alarm, None, "on {}", node.name);
    }
}

#[test]
fn intact_cluster_raises_no_alarm() {
    run_test(compare_pages("no-alarm", 30_000, 1));
}

#[test]
fn soak_million_pages_raise_no_alarm() {
    run_test(compare_pages("million-pages", 1_000_000, 6));
}
