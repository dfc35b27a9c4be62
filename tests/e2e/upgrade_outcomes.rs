//! What a major upgrade leaves behind when it succeeds, and what it keeps when it fails.

use std::fs;
use std::process::{Child, Command, Stdio};

use api::endpoints;
use api::upgrade::StartUpgradeBody;
use fault_matrix::fault::{self, process::freeze};
use playground::layout::PlannedNode;

use crate::backups::commands::{SECRET, assert_fails, json, limited, stdout};
use crate::backups::host::Host;
use crate::backups::repository::Repository;
use crate::backups::source::{backup, command, labels, list, sql, wait_until_problem};
use crate::harness::{TestCluster, run_test, tanist, try_local_sql, wait_until};
use crate::major_upgrade::upgrade;
use crate::operations::release;
use crate::proxy::client;
use crate::restore_in_place::{ROWS, back_up_orders, insert};
use crate::restore_targets::wait_for_work;

/// The index on `part` cannot be analyzed on the new version.
const TABLES: &str = "CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
    CREATE FOREIGN TABLE remote (n int) SERVER files OPTIONS (filename 'PG_VERSION');
    CREATE FUNCTION fragile(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
        AS $$BEGIN ASSERT current_setting('server_version') LIKE '14%'; RETURN $1; END$$;
    CREATE TABLE whole (n int) PARTITION BY LIST (n);
    CREATE TABLE part PARTITION OF whole FOR VALUES IN (1);
    CREATE TABLE rest PARTITION OF whole DEFAULT;
    CREATE INDEX failing ON part (fragile(n)); INSERT INTO whole VALUES (1), (2); ANALYZE whole, remote;
    CREATE TEXT SEARCH DICTIONARY jargon (TEMPLATE = simple);
    UPDATE pg_ts_dict SET dictinitoption = $$stopwords = 'jargon'$$ WHERE dictname = 'jargon'";
const ANALYZED: &str =
    "SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_stats WHERE attname = 'n'";
const DECODED: &str =
    "SELECT count(*) FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data ~ 'versions: INSERT'";
const CREATE_SLOT: &str = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')";
const IS_ACTIVE: &str = "SELECT active FROM pg_replication_slots WHERE slot_name = 'cdc'";

/// The oldest supported pgBackRest can archive both of these versions.
#[test]
fn upgrade_runs_sql_before_clients_collects_all_statistics_and_keeps_a_way_back() {
    run_test(async {
        let new = release("15");
        let cluster = begin("major-outcome", "14", 3).await;
        let repository = Repository::directory(&cluster.stage.plan, "repository");
        let label = back_up_orders(&cluster, &repository).await;
        insert(&cluster, 1).await;
        let primary = cluster.leader().await;
        let run = |statement: &str| sql(&cluster, &primary, statement);
        run(TABLES);
        assert_fails(upgrade(&cluster, &new), "tsearch_data/jargon.stop");
        run("DROP TEXT SEARCH DICTIONARY jargon; CREATE TABLE versions (version text)");

        let url = cluster.stage.document().write_url;
        // No other client uses this pool.
        let idle = cluster.stage.document().read_url;
        let version =
            || stdout(limited(new.join("psql")).args([&idle, "-Xc", r"\echo :SERVER_VERSION_NAME"]));
        assert!(version().starts_with("14"));
        let script = cluster.stage.plan.dir.join("after.sql");
        fs::write(&script, format!("SELECT pg_sleep(2);\n{CREATE_SLOT};\nSELECT 1 '{SECRET}';\n")).unwrap();
        let mut command = upgrade(&cluster, &new);
        let upgrading = std::thread::spawn(move || stdout(command.arg("--sql-file").arg(script)));
        let writer = client(&url).await;
        while !upgrading.is_finished() {
            let write = "INSERT INTO versions SELECT current_setting('server_version') FROM pg_sleep(0.1)";
            writer.batch_execute(write).await.unwrap();
        }
        let printed = upgrading.join().unwrap();
        println!("{printed}");
        for words in ["Way back: backup", &format!("--backup {label} --to latest"), "line 3", "TAN1134"] {
            assert!(printed.contains(words), "{words}");
        }
        assert!(version().starts_with("15"));
        assert_eq!(run(DECODED), run("SELECT nullif(count(*), 0) FROM versions WHERE version LIKE '15%'"));
        assert_eq!(run(ANALYZED), "part remote rest whole");
        wait_for_work(&cluster, "public.part in database postgres", true).await;
        wait_for_work(&cluster, "line 3", true).await;
        run("DROP INDEX failing; ANALYZE");

        // The expiry of the new version's first backup shows that retention has run.
        let first = labels(&cluster).remove(0);
        for _ in 0..2 {
            backup(&cluster, &["now", "--full"]).await;
        }
        wait_until(|| !labels(&cluster).contains(&first), "the expiry").await;
        let window = list(&cluster).earlier_windows.remove(0);
        assert!(window.complete && window.backup == label, "{window:?}");
        let host = Host::new(&cluster.stage.plan, "copy");
        assert_eq!(host.query_at(&repository, "latest", &["--backup", &label], ROWS), "1");
        tanist(&cluster, &["upgrade", "--remove-old", "--yes"]);
        cluster.wait_until("no remaining work", |s| s.remaining_work.is_empty()).await;
    });
}

#[test]
fn upgrade_that_a_consumer_delays_keeps_the_primary_and_reports_a_slot_that_is_lost_anyway() {
    run_test(async {
        let (cluster, primary) = begin_with_slot("major-consumer", 3).await;
        let term = cluster.term().await;
        let consumer = Consumer::start(&cluster, &primary).await;
        let check = pass_checks(&cluster);
        let frozen = freeze(&[consumer.pid()]);
        sql(&cluster, &primary, "CREATE TABLE unconfirmed AS SELECT 1");
        cluster.stage.client().call(endpoints::start_upgrade(&check)).await.unwrap();
        assert_fails(command(&cluster, &["operation", "follow", "major-upgrade"]), "cdc");
        cluster.next_term(term).await;
        assert_eq!(cluster.leader().await.name, primary.name);
        let pending = "SELECT data FROM pg_logical_slot_peek_changes('cdc', NULL, NULL)";
        assert!(sql(&cluster, &primary, pending).contains("unconfirmed"));
        drop((frozen, consumer));
        cluster.whole().await;

        let consumer = Consumer::start(&cluster, &primary).await;
        let check = pass_checks(&cluster);
        let _frozen = freeze(&[consumer.pid()]);
        sql(&cluster, &primary, "DROP TABLE unconfirmed");
        cluster.stage.client().call(endpoints::start_upgrade(&check)).await.unwrap();
        wait_until(|| try_local_sql(&cluster, &primary, "SELECT").is_err(), "the shutdown").await;
        fault::kill_node(&cluster.stage, &primary);
        wait_until_problem(&cluster, "TAN1107", true).await;
        sql(&cluster, &cluster.leader().await, CREATE_SLOT);
        wait_until_problem(&cluster, "TAN1107", false).await;
    });
}

#[test]
fn upgrade_is_refused_while_a_consumer_does_not_confirm() {
    run_test(async {
        let (cluster, primary) = begin_with_slot("major-unconfirmed", 1).await;
        let term = cluster.term().await;
        let consumer = Consumer::start(&cluster, &primary).await;
        let _frozen = freeze(&[consumer.pid()]);
        assert_fails(upgrade(&cluster, &release("18")), "cdc did not confirm");
        assert_eq!(cluster.term().await, term);
    });
}

#[test]
fn soak_early_release_of_17_is_upgraded_to_and_from_despite_a_limit_on_slots() {
    run_test(async {
        let cluster = begin("major-early", "15", 1).await;
        assert_ne!(sql(&cluster, &cluster.leader().await, "SHOW max_slot_wal_keep_size"), "-1");
        for version in ["17.5", "18"] {
            stdout(&mut upgrade(&cluster, &release(version)));
            assert!(sql(&cluster, &cluster.leader().await, "SHOW server_version").starts_with(version));
        }
    });
}

#[test]
fn planned_shutdown_disconnects_a_consumer_that_has_stopped_reading() {
    run_test(async {
        let (cluster, primary) = begin_with_slot("full-socket", 1).await;
        let consumer = Consumer::start(&cluster, &primary).await;
        let _frozen = freeze(&[consumer.pid()]);
        sql(
            &cluster,
            &primary,
            "CREATE TABLE backlog AS SELECT repeat('x', 300) FROM generate_series(1, 10000)",
        );
        let blocked = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'WalSenderWriteData'";
        wait_until(|| sql(&cluster, &primary, blocked) == "1", "the socket to fill").await;
        tanist(&cluster, &["restart"]);
        let log = cluster.agent_log(&primary);
        assert!(log.contains("disconnecting a logical") && !log.contains("shutdown has stalled"), "{log}");
    });
}

/// `pg_recvlogical`, which confirms every second.
struct Consumer(Child);

impl Consumer {
    async fn start(cluster: &TestCluster, primary: &PlannedNode) -> Self {
        let mut program = Command::new(cluster.stage.plan.pg_bin.join("pg_recvlogical"));
        program.args(["--start", "--no-loop", "--slot=cdc", "-s1", "-F1", "-dpostgres", "-Upostgres", "-f-"]);
        program
            .arg(format!("-p{}", primary.postgres))
            .arg("-h")
            .arg(cluster.stage.plan.node_dir(primary).join("run"));
        // A frozen consumer must stay connected.
        program.env("PGOPTIONS", "-c wal_sender_timeout=0");
        let consumer = Self(program.stdout(Stdio::null()).spawn().unwrap());
        wait_until(|| sql(cluster, primary, IS_ACTIVE) == "t", "the consumer").await;
        consumer
    }

    fn pid(&self) -> i32 {
        self.0.id().cast_signed()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

async fn begin(name: &str, version: &str, nodes: u16) -> TestCluster {
    let programs = release(version);
    let mut cluster =
        TestCluster::begin_with(name, |o| (o.nodes, o.pg_bin) = (Some(nodes), Some(programs))).await;
    cluster.load.take().unwrap().finish().await;
    // The checks run on all members at once, which share the processors here.
    tanist(&cluster, &["settings", "set", "failure_detection_ms=5000", "wal_level=logical"]);
    cluster
}

/// The slot has no copy on a standby.
async fn begin_with_slot(name: &str, nodes: u16) -> (TestCluster, PlannedNode) {
    let cluster = begin(name, "17", nodes).await;
    tanist(&cluster, &["restart"]);
    cluster.whole().await;
    let primary = cluster.leader().await;
    sql(&cluster, &primary, CREATE_SLOT);
    (cluster, primary)
}

fn pass_checks(cluster: &TestCluster) -> StartUpgradeBody {
    let mut dry_run = upgrade(cluster, &release("18"));
    dry_run.arg("--dry-run");
    let plan = json(dry_run);
    assert!(plan["warnings"].to_string().contains("no way back"), "{plan}");
    StartUpgradeBody { check: plan["id"].as_u64().unwrap() }
}
