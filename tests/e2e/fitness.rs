//! Standbys that refuse logins or sort text differently.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use api::Status;
use api::requests::CommandOutcome;
use cluster::Problem;
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_local_sql, try_tanist};
use crate::harness::{wait_until, wait_until_async};
use crate::proxy::client;

const CANNOT_SERVE: &str = "TAN0685";
const MISMATCH: &str = "TAN0767";

/// Builds a library that makes ICU report another version. The names of ICU's functions end in its major version.
fn other_icu(dir: &Path) -> PathBuf {
    let (source, library) = (dir.join("icu.c"), dir.join("icu.so"));
    let function = |major| {
        format!("void ucol_getVersion_{major}(void *c, char *v) {{ v[0] = v[1] = 9; v[2] = v[3] = 0; }}\n")
    };
    fs::write(&source, (50..120).map(function).collect::<String>()).unwrap();
    assert!(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .status()
            .unwrap()
            .success()
    );
    library
}

fn find<'a>(status: &'a Status, code: &str, about: &str) -> Option<&'a Problem> {
    status.problems.iter().find(|p| p.code == code && p.what.contains(about))
}

async fn wait_until_reported(cluster: &TestCluster, code: &str, about: &str) -> Problem {
    let status =
        cluster.wait_until(&format!("{code} about {about}"), |s| find(s, code, about).is_some()).await;
    find(&status, code, about).unwrap().clone()
}

async fn wait_until_cleared(cluster: &TestCluster, code: &str, about: &str) {
    let is_cleared = |s: &Status| s.why_unsettled().is_none() && find(s, code, about).is_none();
    cluster.wait_until(&format!("the end of {code} about {about}"), is_cleared).await;
}

async fn wait_until_reads_go_to(cluster: &TestCluster, node: &PlannedNode) {
    let reader = client(&cluster.stage.document().read_url).await;
    let is_served = async || {
        let row = reader.query_one("SELECT inet_server_port()", &[]).await;
        row.is_ok_and(|row| row.get::<_, i32>(0) == i32::from(node.postgres))
    };
    wait_until_async(is_served, &format!("reads from {}", node.name)).await;
}

/// Runs a command in a pseudo-terminal, answers its prompt with no, and returns what it printed.
fn decline(cluster: &TestCluster, args: &str) -> String {
    let document = cluster.stage.document();
    let (binary, token) = (cluster.stage.plan.binary.display(), document.token_file.display());
    let command = format!("'{binary}' --api {} --token-file '{token}' {args}", document.api.join(","));
    let mut script = Command::new("script");
    script.args(["-qec", &command, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = script.spawn().unwrap();
    shell.stdin.as_mut().unwrap().write_all(b"n\n").unwrap();
    String::from_utf8_lossy(&shell.wait_with_output().unwrap().stdout).into_owned()
}

/// While the other standby is unfit, `damaged` is the only one that can serve reads.
async fn check_damaged_database(cluster: &TestCluster, primary: &PlannedNode, damaged: &PlannedNode) {
    let oid = local_sql(cluster, primary, "SELECT oid FROM pg_database WHERE datname = 'shop'");
    let map_of = |node| cluster.stage.plan.node_dir(node).join(format!("pgdata/base/{oid}/pg_filenode.map"));
    let intact = fs::read(map_of(damaged)).unwrap();
    wait_until_reads_go_to(cluster, damaged).await;
    fs::write(map_of(damaged), vec![0; intact.len()]).unwrap();
    let problem = wait_until_reported(cluster, CANNOT_SERVE, damaged.name.as_str()).await;
    assert!(problem.what.contains("shop"), "{problem:?}");
    wait_until_reads_go_to(cluster, primary).await;
    for command in ["switchover", "failover"] {
        let refusal = try_tanist(cluster, &[command, "--to", damaged.name.as_str()]).unwrap_err();
        assert!(refusal.contains(CANNOT_SERVE) && refusal.contains("shop"), "{refusal}");
    }
    // Damage that all members have does not count against one of them.
    for node in cluster.stage.plan.data_nodes() {
        fs::write(map_of(node), vec![0; intact.len()]).unwrap();
    }
    wait_until_cleared(cluster, CANNOT_SERVE, "").await;
    for node in cluster.stage.plan.data_nodes() {
        fs::write(map_of(node), &intact).unwrap();
    }
    wait_until_reads_go_to(cluster, damaged).await;
}

async fn check_damaged_server(cluster: &TestCluster, damaged: &PlannedNode) {
    cluster.stage.stop(damaged);
    let map = cluster.stage.plan.node_dir(damaged).join("pgdata/global/pg_filenode.map");
    fs::write(&map, vec![0; fs::read(&map).unwrap().len()]).unwrap();
    cluster.stage.start(damaged).unwrap();
    wait_until_reported(cluster, CANNOT_SERVE, "global/pg_filenode.map").await;
    tanist(cluster, &["reinit", damaged.name.as_str(), "--yes"]);
    wait_until_cleared(cluster, CANNOT_SERVE, "").await;
}

async fn check_promotion(cluster: &TestCluster, old: &PlannedNode, upgraded: &PlannedNode) {
    let name = upgraded.name.as_str();
    for command in ["switchover", "failover"] {
        assert!(tanist(cluster, &[command, "--to", name, "--dry-run"]).contains(MISMATCH));
        let printed = decline(cluster, &format!("{command} --to {name}"));
        assert!(printed.contains(MISMATCH) && printed.contains("TAN0009"), "{printed}");
    }
    let done = tanist(cluster, &["switchover", "--to", name, "--json"]);
    assert!(serde_json::from_str::<CommandOutcome>(&done).unwrap().warning.is_some(), "{done}");

    let problem = wait_until_reported(cluster, MISMATCH, "public.names_pkey").await;
    assert!(problem.what.contains("public.late_names") && !problem.what.contains("plain"), "{problem:?}");
    let statements = problem.advice.split_once("run: ").unwrap().1.split("; ");
    for statement in statements.filter(|statement| !statement.starts_with("see ")) {
        local_sql(cluster, upgraded, statement);
    }
    wait_until_cleared(cluster, MISMATCH, "database postgres").await;
    wait_until_reported(cluster, MISMATCH, old.name.as_str()).await;
}

#[test]
fn unfit_standbys_are_reported_get_no_reads_and_are_not_promoted_unawares() {
    run_test(async {
        let mut cluster = TestCluster::begin_behind_proxy("fitness").await;
        cluster.load.take().unwrap().finish().await;
        let (primary, upgraded) = (cluster.leader().await, cluster.standby().await);
        let is_third = |node: &&PlannedNode| node.name != primary.name && node.name != upgraded.name;
        let damaged = cluster.stage.plan.data_nodes().find(is_third).unwrap().clone();
        for statement in [
            "CREATE DATABASE shop",
            "CREATE COLLATION german (provider = icu, locale = 'de')",
            "CREATE TABLE names (name text COLLATE german PRIMARY KEY, n int, plain text COLLATE \"C\" UNIQUE)",
            "CREATE INDEX late_names ON names (n) WHERE name > 'm'",
        ] {
            local_sql(&cluster, &primary, statement);
        }
        wait_until(|| try_local_sql(&cluster, &damaged, "TABLE names").is_ok(), "the table").await;

        let preload = other_icu(&cluster.stage.plan.dir).display().to_string();
        // The server inherits LD_PRELOAD only together with the variables of nss_wrapper.
        let names = ["LD_PRELOAD", "NSS_WRAPPER_PASSWD", "NSS_WRAPPER_GROUP"];
        cluster.stage.stop(&upgraded);
        cluster.stage.start_with(&upgraded, &names.map(|name| (name.into(), preload.clone()))).unwrap();
        wait_until_reported(&cluster, MISMATCH, upgraded.name.as_str()).await;
        wait_until_cleared(&cluster, MISMATCH, damaged.name.as_str()).await;

        check_damaged_database(&cluster, &primary, &damaged).await;
        check_damaged_server(&cluster, &damaged).await;
        check_promotion(&cluster, &primary, &upgraded).await;
    });
}
