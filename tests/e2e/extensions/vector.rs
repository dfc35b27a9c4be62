//! pgvector, and members that lack its library.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use api::Status;
use fault_matrix::fault::process::freeze;
use playground::layout::PlannedNode;

use crate::backups::commands::{assert_fails, json, psql, stdout};
use crate::backups::host::Host;
use crate::backups::repository::Repository;
use crate::backups::source::{MANUAL, archive_wal, backup, enable, set, sql, wait_until_problem};
use crate::harness::{TestCluster, run_test, tanist, wait_until};
use crate::operations::release;

const MISSING_LIBRARY: &str = "TAN0687";
const CREATE: &str = "CREATE EXTENSION vector; CREATE TABLE items (id int, embedding vector(2));
    CREATE INDEX ON items USING hnsw (embedding vector_l2_ops);
    INSERT INTO items SELECT n, ARRAY[n, n] FROM generate_series(1, 200) n";
const INSERT: &str = "INSERT INTO items VALUES (999, '[999,999]')";
const NEAREST: &str =
    "SET enable_seqscan = off; SELECT id FROM items ORDER BY embedding <-> '[900,900]' LIMIT 1";

async fn begin(name: &str, major: u32) -> Option<TestCluster> {
    let pg_bin = release(&format!("{major}+pgvector"));
    if pg_bin.as_os_str().is_empty() {
        test_support::skip(name, "it needs micromamba");
        return None;
    }
    let cluster = TestCluster::begin_with(name, |options| options.pg_bin = Some(pg_bin)).await;
    stdout(&mut set(&cluster, &["failure_detection_ms=2000"]));
    Some(cluster)
}

fn in_shop(cluster: &TestCluster, node: &PlannedNode, statement: &str) -> Command {
    let plan = &cluster.stage.plan;
    let mut command = psql(plan, &plan.node_dir(node).join("run"), node.postgres, statement);
    command.arg("--dbname=shop");
    command
}

/// Gives `node` a library directory without pgvector. Returns a function that installs it there. Before
/// PostgreSQL 18, this has no effect on extensions.
fn uninstall(cluster: &TestCluster, node: &PlannedNode) -> impl FnOnce() + use<> {
    let shared = PathBuf::from(sql(cluster, node, "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'"));
    let own = cluster.stage.plan.dir.join("lib");
    fs::create_dir(&own).unwrap();
    for file in fs::read_dir(&shared).unwrap().map(Result::unwrap) {
        symlink(file.path(), own.join(file.file_name())).unwrap();
    }
    fs::remove_file(own.join("vector.so")).unwrap();
    let conf = cluster.stage.plan.node_dir(node).join("pgdata/postgresql.conf");
    writeln!(
        fs::File::options().append(true).open(conf).unwrap(),
        "dynamic_library_path = '{}'",
        own.display()
    )
    .unwrap();
    sql(cluster, node, "SELECT pg_reload_conf()");
    move || symlink(shared.join("vector.so"), own.join("vector.so")).unwrap()
}

async fn wait_until_reported(cluster: &TestCluster, node: &PlannedNode) {
    let names_both = |what: &str| what.contains(node.name.as_str()) && what.contains("vector");
    let is_reported =
        |s: &Status| s.problems.iter().any(|p| p.code == MISSING_LIBRARY && names_both(&p.what));
    cluster.wait_until("the missing library", is_reported).await;
}

#[test]
fn a_member_without_the_library_is_passed_over_despite_its_priority() {
    run_test(async {
        let Some(mut cluster) = begin("vector", 18).await else { return };
        cluster.load.take().unwrap().finish().await;
        let (first, lacking) = (cluster.leader().await, cluster.standby().await);
        tanist(&cluster, &["member", "set", lacking.name.as_str(), "--priority", "10"]);
        let _ = uninstall(&cluster, &lacking);
        sql(&cluster, &first, "CREATE DATABASE shop");
        stdout(&mut in_shop(&cluster, &first, CREATE));
        wait_until_reported(&cluster, &lacking).await;
        // The other standby may have named the library before this one has replayed the table.
        let has_table =
            || in_shop(&cluster, &lacking, "SELECT 'items'::regclass").output().unwrap().status.success();
        wait_until(has_table, "the table on the member without the library").await;
        assert_fails(in_shop(&cluster, &lacking, NEAREST), "could not access file");
        let is_other = |s: &Status| s.outlook.successor.as_ref().is_some_and(|n| n != lacking.name.as_str());
        cluster.wait_until("another successor", is_other).await;

        cluster.hand_over().await;
        let (second, term) = (cluster.leader().await, cluster.term().await);
        assert_ne!(second.name, lacking.name);
        assert_eq!(stdout(&mut in_shop(&cluster, &second, NEAREST)), "200");
        stdout(&mut in_shop(&cluster, &second, INSERT));
        cluster.whole().await;

        // A last WAL record that reached only the member without the library would decide the election.
        let sender =
            format!("SELECT pid FROM pg_stat_replication WHERE application_name ~ '^{}_'", lacking.name);
        let _frozen = freeze(&[sql(&cluster, &second, &sender).parse().unwrap()]);
        let end = sql(&cluster, &second, "SELECT pg_current_wal_flush_lsn()");
        let has_all = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
        wait_until(|| sql(&cluster, &first, &has_all) == "t", "the other standby to catch up").await;
        cluster.stage.kill(&second);
        cluster.next_term(term).await;
        assert_eq!(cluster.leader().await.name, first.name);
        assert_eq!(stdout(&mut in_shop(&cluster, &first, NEAREST)), "999");
    });
}

#[test]
fn soak_a_missing_library_is_found_among_100_databases_without_a_session_on_the_primary() {
    run_test(async {
        let Some(cluster) = begin("vector-many", 18).await else { return };
        let primary = cluster.leader().await;
        for n in 0..100 {
            sql(&cluster, &primary, &format!("CREATE DATABASE tenant{n} STRATEGY file_copy"));
        }
        sql(&cluster, &primary, "CREATE DATABASE shop");
        stdout(&mut in_shop(&cluster, &primary, CREATE));
        // The standbys may have read `shop` before it had the extension.
        sql(&cluster, &primary, "CREATE DATABASE copy TEMPLATE shop");
        sql(&cluster, &primary, "DROP DATABASE shop");
        let install = uninstall(&cluster, &primary);
        wait_until_reported(&cluster, &primary).await;
        let sessions = "SELECT sum(sessions) FROM pg_stat_database WHERE datname ~ '^(tenant|copy)'";
        assert_eq!(sql(&cluster, &primary, sessions), "0");
        install();
        wait_until_problem(&cluster, MISSING_LIBRARY, false).await;
        cluster.end().await;
    });
}

#[test]
fn soak_a_vector_index_is_restored_from_a_backup_and_its_wal() {
    run_test(async {
        // The pgBackRest of Debian 12 supports no later version.
        let Some(cluster) = begin("vector-restore", 15).await else { return };
        let repository = Repository::directory(&cluster.stage.plan, "repository");
        enable(&cluster, &repository, &MANUAL).await;
        sql(&cluster, &cluster.leader().await, CREATE);
        backup(&cluster, &["now"]).await;
        sql(&cluster, &cluster.leader().await, INSERT);
        archive_wal(&cluster).await;
        backup(&cluster, &["verify"]).await;
        let mut host = Host::new(&cluster.stage.plan, "r");
        json(host.restore(&repository, "latest", &[]));
        host.start().await;
        assert_eq!(host.sql(NEAREST), "999");
    });
}
