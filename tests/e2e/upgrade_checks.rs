//! What `tanist upgrade` refuses before anything stops, and the tasks that follow an upgrade.

use std::path::Path;

use api::endpoints;
use api::upgrade::{StartUpgradeBody, UpgradeBody};
use fault_matrix::fault;
use nix::sys::signal::Signal;
use playground::layout::PlannedNode;
use playground::processes;
use serde_json::{Value, json};

use crate::harness::{TestCluster, local_sql, pg_bin, run_test, tanist, try_tanist, wait_until};
use crate::operations::release;

/// Checks the refusals that need no rehearsal, and leaves the cluster as it was. `new` has the new programs.
pub async fn bad_input_is_refused(cluster: &TestCluster, new: &Path) {
    let (primary, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
    for version in ["9", "99"] {
        assert_lines(try_tanist(cluster, &["upgrade", "--to", version, "--yes"]), &[&["TAN1120"]]);
    }
    let to = test_support::pg_major(new).to_string();
    let refused = try_tanist(cluster, &["upgrade", "--to", &to, "--pg-bin", "/nonexistent", "--yes"]);
    assert_lines(refused, &[&["TAN1100", primary.name.as_str()], &["TAN1100", standby.name.as_str()]]);
    // Neither a check that has failed nor an unknown one can start an upgrade.
    let (client, pg_bin) = (cluster.stage.client(), Some("/nonexistent".to_string()));
    let body = UpgradeBody { to: to.parse().unwrap(), pg_bin, ..UpgradeBody::default() };
    for check in [client.call(endpoints::check_upgrade(&body)).await.unwrap().id, 1] {
        let why = client.call(endpoints::start_upgrade(&StartUpgradeBody { check })).await.unwrap_err();
        assert!(why.to_string().starts_with("TAN1132"), "{why}");
    }
    assert_never_started(cluster, term).await;
}

/// Checks the commands that follow an upgrade to the programs in `new`. It removes the old files.
pub fn follow_up_commands_are_idempotent(cluster: &TestCluster, new: &Path) {
    let changed = |flag| document(&tanist(cluster, &["upgrade", flag, "--yes", "--json"]))["changed"] == true;
    assert_eq!(document(&upgrade(cluster, new, &["--json"]).unwrap())["changed"], false);
    assert_eq!([changed("--remove-old"), changed("--remove-old")], [true, false]);
    changed("--update-extensions");
    assert!(!changed("--update-extensions"));
    let history = tanist(cluster, &["history"]);
    assert!(history.contains(&format!("to {} took effect", test_support::pg_major(new))), "{history}");
}

#[test]
fn soak_upgrade_names_each_obstacle_with_its_host() {
    run_test(async {
        let (cluster, new) = (start("obstacles").await, release("18"));
        let (primary, standby, term) =
            (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let (first, second) = (primary.name.as_str(), standby.name.as_str());
        let attempt = || upgrade(&cluster, &new, &["--yes"]);
        // PostgreSQL 18 has neither this extension nor this parameter.
        let obstacles = [
            "CREATE EXTENSION adminpack",
            "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')",
            "CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION p WITH (connect = false, slot_name = NONE)",
            "CREATE ROLE tanist_link_west LOGIN; ALTER ROLE tanist_link_west SET session_preload_libraries = old_snapshot",
            "BEGIN; PREPARE TRANSACTION 'forgotten'",
        ];
        run_all(&cluster, &primary, &obstacles);
        run_all(&cluster, &standby, &["ALTER SYSTEM SET vacuum_defer_cleanup_age = 1"]);
        let expected: [&[&str]; 8] = [
            &["TAN1122", first, "library old_snapshot"],
            &["TAN1122", first, "extension adminpack"],
            &["TAN1122", first, "$libdir/adminpack"],
            &["TAN1102", second, "vacuum_defer_cleanup_age"],
            &["TAN1126", "cdc"],
            &["TAN1123", "feed"],
            &["TAN1135", "west"],
            &["TAN1127", "forgotten"],
        ];
        assert_lines(attempt(), &expected);
        run_all(&cluster, &standby, &["ALTER SYSTEM RESET ALL"]);
        let remedies = [
            "ROLLBACK PREPARED 'forgotten'",
            "DROP EXTENSION adminpack; DROP SUBSCRIPTION feed; DROP ROLE tanist_link_west",
            "SELECT pg_drop_replication_slot('cdc')",
        ];
        run_all(&cluster, &primary, &remedies);

        // This sparse file counts among those that must be copied.
        let large = cluster.stage.plan.node_dir(&primary).join("pgdata/pg_multixact/large");
        std::fs::File::create(&large).unwrap().set_len(8 << 40).unwrap();
        assert_lines(attempt(), &[&["TAN1124", first], &["TAN1124", second]]);
        std::fs::remove_file(large).unwrap();

        tanist(&cluster, &["switchover", "--at", "+2h"]);
        assert_lines(attempt(), &[&[cluster::CommandRefusal::SwitchoverPlanned.code()]]);
        tanist(&cluster, &["operation", "cancel", "switchover"]);

        run_all(&cluster, &primary, &["CREATE TABLE handlers (name regproc)"]);
        assert_lines(attempt(), &[&["TAN1103", first], &["handlers"]]);
        assert_never_started(&cluster, term).await;
        cluster.end().await;
    });
}

#[test]
fn soak_upgrade_needs_consent_to_a_long_pause_an_absent_member_and_lost_slots() {
    run_test(async {
        let (cluster, new) = (start("consent").await, release("18"));
        let (primary, absent, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let contents = [
            "CREATE EXTENSION pg_stat_statements; CREATE UNLOGGED TABLE cache AS SELECT 1 AS one",
            "CREATE DATABASE \"a b=c'\" ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0",
            "CREATE TABLE counted WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 100) AS n",
            "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')",
        ];
        run_all(&cluster, &primary, &contents);
        fault::kill_node(&cluster.stage, &absent);
        let is_refused = || upgrade(&cluster, &new, &["--dry-run"]).unwrap_err().contains("TAN1130");
        wait_until(is_refused, "the member to count as unreachable").await;
        let config = cluster.stage.plan.dir.join("proxy.toml");
        std::fs::write(&config, std::fs::read_to_string(&config).unwrap() + "\n[hold]\ntimeout_s = 1\n")
            .unwrap();
        processes::send(processes::running("proxy", config.to_str().unwrap()).unwrap(), Signal::SIGHUP);
        cluster
            .wait_until("a short hold time", |s| s.proxies.iter().any(|proxy| proxy.hold_ms == Some(1000)))
            .await;
        let with = |flags: &[&str]| {
            upgrade(&cluster, &new, &[&["--skip-unreachable", "--drop-slots"], flags].concat())
        };
        assert_lines(with(&["--yes"]), &[&["TAN1129"]]);
        assert_never_started(&cluster, term).await;

        let done = document(&with(&["--accept-pause", "--yes", "--json"]).unwrap());
        assert_eq!(
            (&done["changed"], &done["extension_updates"][0]["name"]),
            (&json!(true), &json!("pg_stat_statements"))
        );
        for subject in ["cdc", "public.cache", absent.name.as_str()] {
            assert!(done["warnings"].to_string().contains(subject), "{done}");
        }
        let analyzed = "SELECT count(*) FROM pg_stats WHERE tablename = 'counted'";
        assert_eq!(local_sql(&cluster, &primary, analyzed), "1");
        cluster.stage.start(&absent).unwrap();
        cluster.whole().await;
        follow_up_commands_are_idempotent(&cluster, &new);
        let version = "SELECT extversion FROM pg_extension WHERE extname = 'pg_stat_statements'";
        assert_eq!(done["extension_updates"][0]["available"], local_sql(&cluster, &primary, version));
        cluster.end().await;
    });
}

#[test]
fn soak_dry_run_and_canceled_upgrade_leave_no_files() {
    run_test(async {
        let (cluster, new) = (start("cancel").await, release("18"));
        let term = cluster.term().await;
        let planned = document(&upgrade(&cluster, &new, &["--dry-run", "--accept-pause", "--json"]).unwrap());
        assert!(
            planned["changed"] == false && planned["expected_pause_ms"].as_u64() > Some(1000),
            "{planned}"
        );
        assert_never_started(&cluster, term).await;
        let start = StartUpgradeBody { check: planned["id"].as_u64().unwrap() };
        cluster.stage.client().call(endpoints::start_upgrade(&start)).await.unwrap();
        wait_until(|| has_workspace(&cluster), "the preparation to begin").await;
        cluster.stage.client().call(endpoints::cancel_operation("major-upgrade")).await.unwrap();
        assert_lines(
            try_tanist(&cluster, &["operation", "follow", "major-upgrade"]),
            &[&["TAN0134", "canceled"]],
        );
        wait_until(|| !has_workspace(&cluster), "the workspaces to be removed").await;
        cluster.writes_flow().await;
        assert!(local_sql(&cluster, &cluster.leader().await, "SHOW server_version").starts_with("15."));
        cluster.end().await;
    });
}

/// Starts three members on PostgreSQL 15 that allow logical replication and prepared transactions.
async fn start(name: &str) -> TestCluster {
    let old = Some(pg_bin())
        .filter(|installed| test_support::pg_major(installed) == 15)
        .unwrap_or_else(|| release("15"));
    let cluster =
        TestCluster::begin_with(name, |options| (options.nodes, options.pg_bin) = (Some(3), Some(old))).await;
    tanist(
        &cluster,
        &[
            "settings",
            "set",
            "wal_level=logical",
            "max_prepared_transactions=2",
            "failure_detection_ms=10000",
        ],
    );
    tanist(&cluster, &["restart"]);
    cluster.whole().await;
    cluster
}

fn upgrade(cluster: &TestCluster, new: &Path, flags: &[&str]) -> Result<String, String> {
    let to = test_support::pg_major(new).to_string();
    try_tanist(cluster, &[&["upgrade", "--to", &to, "--pg-bin", new.to_str().unwrap()], flags].concat())
}

fn document(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn run_all(cluster: &TestCluster, node: &PlannedNode, statements: &[&str]) {
    for statement in statements {
        local_sql(cluster, node, statement);
    }
}

/// Asserts that the command failed, and that each group of words appears on one line of its message.
#[track_caller]
fn assert_lines(result: Result<String, String>, expected: &[&[&str]]) {
    let message = result.unwrap_err();
    for words in expected {
        assert!(
            message.lines().any(|line| words.iter().all(|word| line.contains(word))),
            "{words:?}: {message}"
        );
    }
}

fn has_workspace(cluster: &TestCluster) -> bool {
    let (plan, owner) = (&cluster.stage.plan, postgres::RunAs::for_server().unwrap());
    let mut dirs = plan.data_nodes().map(|node| postgres::NodeDir::new(plan.node_dir(node)).unwrap());
    dirs.any(|dir| !postgres::cutover::Workspace::all(&dir, owner).is_empty())
}

async fn assert_never_started(cluster: &TestCluster, term: u64) {
    assert_eq!(cluster.term().await, term);
    assert!(!tanist(cluster, &["operation", "list"]).contains("major-upgrade"));
    wait_until(|| !has_workspace(cluster), "the files of the checks to be removed").await;
}
