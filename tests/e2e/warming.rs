//! Standbys load the pages that the primary has cached: the target before a switchover, and all in the background.

use std::path::PathBuf;
use std::process::Command;

use playground::layout::{ClusterOptions, PlannedNode};

use crate::harness::{TestCluster, end_without_client_errors, local_sql, run_test, tanist, wait_until};

/// A restart empties the shared buffers, into which replay has loaded these tables. `CREATE TABLE AS` can add empty
/// pages that only the primary has.
const TABLES: &str = "CREATE EXTENSION pg_buffercache;
    CREATE TABLE \"hot table\" (n int, note text);
    INSERT INTO \"hot table\" SELECT n, repeat('x', 200) FROM generate_series(1, 40000) n;
    CREATE TABLE unread AS TABLE \"hot table\"";
/// Without this language, the primary cannot call the library of `pg_buffercache`.
const HIDE_MODULE: &str = "ALTER LANGUAGE c RENAME TO hidden";
const NO_TID_SCANS: &str = "ALTER DATABASE postgres SET enable_tidscan = off";
/// Changes enough of the primary's buffers to cause a new list.
const FILLER: &str = "CREATE TABLE filler (n int, note text) WITH (fillfactor = 10);
    INSERT INTO filler SELECT n, repeat('x', 600) FROM generate_series(1, 2500) n";
const LOADERS: &str = "SELECT pid FROM pg_stat_activity WHERE query LIKE 'DO %pg_filenode_relation%'";
const HOT: &str = "\"hot table\"";
const OBJECTS: &str = "SELECT (SELECT count(*) FROM pg_proc), (SELECT count(*) FROM pg_extension)";

fn cached_percent(cluster: &TestCluster, node: &PlannedNode, table: &str) -> u32 {
    let query = format!(
        "SELECT count(*) * 819200 / pg_relation_size('{table}') FROM pg_buffercache \
         WHERE relfilenode = pg_relation_filenode('{table}') AND relforknumber = 0"
    );
    local_sql(cluster, node, &query).parse().unwrap()
}

/// Creates the tables, and restarts all servers.
async fn begin_cold(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    // Frozen pages are not written again, so that replay has no reason to load them.
    local_sql(cluster, &primary, TABLES);
    let is_frozen = || {
        local_sql(cluster, &primary, "VACUUM (FREEZE, ANALYZE)");
        let query = "SELECT bool_and(relallvisible = relpages) FROM pg_class WHERE relname IN ('hot table', 'unread')";
        local_sql(cluster, &primary, query) == "t"
    };
    // The standbys' feedback holds VACUUM back for a moment.
    wait_until(is_frozen, "frozen tables").await;
    local_sql(cluster, &primary, "CHECKPOINT");
    tanist(cluster, &["settings", "set", "switchover_warming_s=0", "background_warming_rate_mb=0"]);
    tanist(cluster, &["restart"]);
    cluster.whole().await;
}

#[test]
fn switchover_target_has_the_pages_that_the_primary_was_reading() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("warming").await;
        let run = |node: &PlannedNode, query: &str| local_sql(&cluster, node, query);
        begin_cold(&cluster).await;
        for (limit, setup, expected) in [("0", "", 0), ("60", NO_TID_SCANS, 100), ("60", HIDE_MODULE, 100)] {
            tanist(&cluster, &["settings", "set", &format!("switchover_warming_s={limit}")]);
            let (primary, mut standbys) = (cluster.leader().await, cluster.stage.plan.data_nodes());
            let is_cold =
                |node: &&PlannedNode| node.name != primary.name && cached_percent(&cluster, node, HOT) == 0;
            let target = standbys.find(is_cold).unwrap();
            run(&primary, &format!("{setup}; SELECT pg_stat_reset()"));
            run(&primary, &format!("SELECT count(*) FROM {HOT}"));
            assert_eq!(cached_percent(&cluster, &primary, HOT), 100);
            let is_counted = format!("SELECT pg_stat_get_blocks_fetched('{HOT}'::regclass) > 0");
            wait_until(|| run(&primary, &is_counted) == "t", "the statistics").await;
            let objects = run(&primary, OBJECTS);
            let scans = format!("SELECT seq_scan FROM pg_stat_user_tables WHERE relid = '{HOT}'::regclass");
            let scanned = run(target, &scans);
            cluster.full_load().await;
            tanist(&cluster, &["switchover", "--to", target.name.as_str()]);
            // A session reports its scans at the latest when it ends.
            wait_until(|| run(target, LOADERS).is_empty(), "the end of the loading session").await;
            assert_eq!(run(target, &scans), scanned);
            assert_eq!([HOT, "unread"].map(|table| cached_percent(&cluster, target, table)), [expected, 0]);
            assert_eq!(run(target, OBJECTS), objects);
            cluster.whole().await;
        }
        end_without_client_errors(cluster).await;
    });
}

fn file_of(cluster: &TestCluster, node: &PlannedNode, table: &str) -> PathBuf {
    let query = format!("SELECT current_setting('data_directory') || '/' || pg_relation_filepath('{table}')");
    local_sql(cluster, node, &query).into()
}

/// The share of `table` that is in the operating system's cache.
fn resident_percent(cluster: &TestCluster, node: &PlannedNode, table: &str) -> u64 {
    let file = file_of(cluster, node, table);
    let output = Command::new("fincore").args(["-bn", "-o", "RES"]).arg(&file).output().unwrap();
    let bytes: u64 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    bytes * 100 / file.metadata().unwrap().len()
}

fn evict(cluster: &TestCluster, node: &PlannedNode, table: &str) {
    let file = std::fs::File::open(file_of(cluster, node, table)).unwrap();
    file.sync_all().unwrap();
    nix::fcntl::posix_fadvise(&file, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
    assert_eq!(resident_percent(cluster, node, table), 0);
}

#[test]
fn candidates_read_the_primarys_pages_in_the_background_and_keep_their_shared_buffers() {
    run_test(async {
        let disk = test_support::temp_dir_on_disk();
        let on_disk = |options: &mut ClusterOptions| options.dir = disk.path().join("warming");
        let cluster = TestCluster::begin_behind_proxy_with("background-warming", on_disk).await;
        begin_cold(&cluster).await;
        tanist(&cluster, &["settings", "set", "background_warming_rate_mb=16"]);
        let (primary, candidate) = (cluster.leader().await, cluster.standby().await);
        let is_third = |node: &&PlannedNode| node.name != primary.name && node.name != candidate.name;
        let excluded = cluster.stage.plan.data_nodes().find(is_third).unwrap();
        tanist(&cluster, &["member", "set", excluded.name.as_str(), "--no-failover"]);
        for (node, table) in [(&candidate, HOT), (&candidate, "unread"), (excluded, HOT)] {
            evict(&cluster, node, table);
        }
        let read = format!("SELECT count(*) FROM {HOT}; {FILLER}");
        local_sql(&cluster, &primary, &read);
        let objects = local_sql(&cluster, &primary, OBJECTS);

        wait_until(|| resident_percent(&cluster, &candidate, HOT) == 100, "the candidate's cache").await;
        assert_eq!(cached_percent(&cluster, &candidate, HOT), 0);
        assert_eq!(resident_percent(&cluster, &candidate, "unread"), 0);
        assert_eq!(resident_percent(&cluster, excluded, HOT), 0);
        assert_eq!(local_sql(&cluster, &primary, OBJECTS), objects);
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn warm_target_reads_no_table_files_and_writes_its_dirty_buffers_before_the_switchover() {
    run_test(async {
        let disk = test_support::temp_dir_on_disk();
        let on_disk = |options: &mut ClusterOptions| options.dir = disk.path().join("warm");
        let cluster = TestCluster::begin_behind_proxy_with("warm-target", on_disk).await;
        tanist(&cluster, &["settings", "set", "background_warming_rate_mb=0", "log_checkpoints=on"]);
        let (primary, target) = (cluster.leader().await, cluster.standby().await);
        let run = |node: &PlannedNode, query: &str| local_sql(&cluster, node, query);
        for statement in [TABLES, "VACUUM (FREEZE, ANALYZE)", "CHECKPOINT"] {
            run(&primary, statement);
        }
        let end = run(&primary, "SELECT pg_current_wal_lsn()");
        wait_until(|| run(&target, &format!("SELECT pg_last_wal_replay_lsn() >= '{end}'")) == "t", "replay")
            .await;
        run(&target, "CHECKPOINT");
        evict(&cluster, &target, HOT);
        assert_eq!([&primary, &target].map(|node| cached_percent(&cluster, node, HOT)), [100, 100]);
        run(&primary, "INSERT INTO unread SELECT unread.* FROM unread, generate_series(1, 2)");
        let log = cluster.stage.plan.node_dir(&target).join("log/postgres.log");
        let logged = std::fs::read_to_string(&log).unwrap().len();

        cluster.full_load().await;
        tanist(&cluster, &["switchover", "--to", target.name.as_str()]);
        assert_eq!(resident_percent(&cluster, &target, HOT), 0);
        let log = std::fs::read_to_string(&log).unwrap().split_off(logged);
        let (as_standby, _) = log.split_once("received promote request").unwrap();
        assert!(as_standby.contains("restartpoint complete"), "{log}");

        // The way back leads to a member that cannot hold all pages.
        cluster.whole().await;
        tanist(&cluster, &["settings", "set", "--member", primary.name.as_str(), "shared_buffers=16MB"]);
        tanist(&cluster, &["restart", primary.name.as_str()]);
        cluster.whole().await;
        tanist(&cluster, &["switchover", "--to", primary.name.as_str()]);
        let log = cluster.agent_log(&target);
        assert!([15, 16].iter().any(|mb| log.contains(&format!("loaded {mb} MB on"))), "{log}");
        end_without_client_errors(cluster).await;
    });
}
