//! Harm that no heartbeat shows is reported without `tanist doctor`, and an outage is recorded in full.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use api::Status;
use fault_matrix::fault;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::harness::{TestCluster, local_sql, require_root, run_test, tanist, try_tanist, wait_until};
use crate::receiver::set_host_keys;

fn keys(status: &Status) -> Vec<String> {
    status.problems.iter().map(|problem| problem.key().to_string()).collect()
}

async fn wait_for(cluster: &TestCluster, key: &str) {
    cluster.wait_until(key, |status| keys(status).iter().any(|found| found.starts_with(key))).await;
}

#[test]
fn harm_is_reported_unasked_and_can_be_accepted_for_one_subject() {
    run_test(async {
        let cluster = TestCluster::begin("symptoms", 3).await;
        let (primary, standby, term) =
            (cluster.leader().await, cluster.standby().await, cluster.term().await);
        local_sql(&cluster, &primary, "CREATE UNLOGGED TABLE cache ()");
        accepted_role_hides_no_other(&cluster).await;
        failing_statements_are_reported(&cluster).await;
        lockout_is_reported_and_undone(&cluster).await;

        local_sql(&cluster, &standby, "SELECT pg_wal_replay_pause()");
        cluster.stage.stop_proxy();
        wait_for(&cluster, &format!("TAN0765 {}", standby.name)).await;
        local_sql(&cluster, &standby, "SELECT pg_wal_replay_resume()");
        // Only the rare checks find this.
        wait_for(&cluster, "TAN0761").await;
        let status =
            cluster.wait_until("resumed replay", |s| s.problems.iter().all(|p| p.code != "TAN0765")).await;
        assert!(status.problems.iter().all(|problem| problem.code != "TAN0864"), "{status:?}");
        assert_eq!(cluster.term().await, term);
        cluster.end().await;
    });
}

async fn accepted_role_hides_no_other(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    let weaken = |role: &str| {
        local_sql(
            cluster,
            &primary,
            &format!("CREATE ROLE {role}; ALTER ROLE {role} SET synchronous_commit = off"),
        )
    };
    weaken("metrics");
    wait_for(cluster, "TAN0760 role:metrics").await;
    for refused in [["TAN0760", "role:other"], ["TAN0610", ""]] {
        let error = try_tanist(cluster, &[&["problem", "accept"], &refused[..]].concat()).unwrap_err();
        assert!(error.contains("TAN0015"), "{error}");
    }
    tanist(cluster, &["problem", "accept", "TAN0760", "role:metrics"]);
    weaken("billing");
    let has = |status: &Status, key: &str| keys(status).iter().any(|found| found == key);
    let only_second = |s: &Status| has(s, "TAN0760 role:billing") && !has(s, "TAN0760 role:metrics");
    cluster.wait_until("only the second role", only_second).await;
    tanist(cluster, &["problem", "reopen", "TAN0760", "role:metrics"]);
    wait_for(cluster, "TAN0760 role:metrics").await;
    local_sql(cluster, &primary, "DROP ROLE metrics, billing");
}

/// Returns nothing if the login or the statement fails.
fn through_proxy(cluster: &TestCluster, sql: &str) -> String {
    let mut psql = Command::new(cluster.stage.plan.pg_bin.join("psql"));
    let output = psql.args(["-XqAt", &cluster.stage.document().write_url, "-c", sql]).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_string()
}

/// The advice is to undo the last change, which an acceptance in between is not.
async fn lockout_is_reported_and_undone(cluster: &TestCluster) {
    tanist(cluster, &["settings", "hba", "add", "--first", "host all all all reject"]);
    let is_reported = || tanist(cluster, &["problem", "list"]).contains("TAN0863");
    wait_until(|| through_proxy(cluster, "SELECT 1").is_empty() && is_reported(), "the lockout").await;
    let status =
        cluster.wait_until("the earlier problem", |s| s.problems.iter().any(|p| p.code == "TAN0862")).await;
    let earlier = status.problems.iter().find(|problem| problem.code == "TAN0862").unwrap();
    tanist(cluster, &["problem", "accept", "TAN0862", &earlier.key().path()]);
    tanist(cluster, &["settings", "undo"]);
    wait_until(|| through_proxy(cluster, "SELECT 1") == "1" && !is_reported(), "its end").await;
    assert!(tanist(cluster, &["problem", "list"]).contains("accepted"));
}

/// The primary loses the file of a table. A client that raises the same SQLSTATE itself is not reported.
async fn failing_statements_are_reported(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    let psql = |sql: &str| through_proxy(cluster, sql);
    let file = psql("CREATE TABLE lost (); SELECT pg_relation_filepath('lost')");
    fs::remove_file(cluster.stage.plan.node_dir(&primary).join("pgdata").join(file)).unwrap();
    let reported = || {
        psql("TABLE lost");
        psql("DO $$ BEGIN RAISE 'forged' USING ERRCODE = 'XX001'; END $$");
        let text = tanist(cluster, &["problem", "list"]);
        assert!(!text.contains("forged"), "{text}");
        text.contains("TAN0862") && text.contains("58P01")
    };
    wait_until(reported, "the failing statements").await;
}

#[test]
fn lost_proxy_start_error_and_outage_without_a_majority_are_reported() {
    run_test(async {
        let cluster = TestCluster::begin("lost-symptoms", 3).await;
        let (primary, standby) = (cluster.leader().await, cluster.standby().await);
        cluster.wait_until("the proxy", |status| !status.proxies.is_empty()).await;
        kill(Pid::from_raw(cluster.stage.proxy_pid().unwrap()), Signal::SIGKILL).unwrap();
        wait_for(&cluster, "TAN0864").await;

        let began = Instant::now();
        for node in [&primary, &standby] {
            fault::kill_node(&cluster.stage, node);
        }
        let third =
            cluster.stage.plan.nodes.iter().find(|n| n.name != primary.name && n.name != standby.name);
        let log = cluster.stage.plan.node_dir(third.unwrap()).join("tanist.log");
        wait_until(|| fs::read_to_string(&log).unwrap().contains("TAN0223"), "the lack of a quorum").await;
        let without_majority = began.elapsed();
        for node in [&primary, &standby] {
            cluster.stage.start(node).unwrap();
        }
        cluster.whole().await;
        let recorded = || {
            let history = tanist(&cluster, &["history"]);
            let (_, rest) = history.split_once("outage ended: writes resumed after ")?;
            Some(Duration::from_secs(rest.split(' ').next()?.parse().ok()?))
        };
        wait_until(|| recorded().is_some(), "the outage in the history").await;
        let limit = began.elapsed() + Duration::from_secs(3);
        assert!((without_majority..limit).contains(&recorded().unwrap()), "{:?}", recorded());

        let standby = cluster.standby().await;
        let election_state = cluster.stage.plan.node_dir(&standby).join("store/vows");
        fault::kill_node(&cluster.stage, &standby);
        let contents = fs::read(&election_state).unwrap();
        fs::write(&election_state, "damaged").unwrap();
        cluster.stage.start(&standby).unwrap();
        cluster.wait_until("the cause", |s| s.problems.iter().any(|p| p.what.contains("cannot start"))).await;
        fault::kill_node(&cluster.stage, &standby);
        fs::write(&election_state, contents).unwrap();
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        cluster.end().await;
    });
}

#[test]
fn promise_is_withdrawn_while_no_standby_could_take_over() {
    if !require_root("a port that is closed between standbys") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin_with("no-successor", |options| options.isolate = true).await;
        let primary = cluster.leader().await;
        let standbys: Vec<_> =
            cluster.stage.plan.nodes.iter().filter(|node| **node != primary).cloned().collect();
        let is_withdrawn = |code: &'static str| {
            move |s: &Status| {
                s.outlook.may_fail == 0 && s.writable && s.problems.iter().any(|p| p.code == code)
            }
        };
        let is_promised = |status: &Status| status.outlook.may_fail == 1;

        let closed = fault::link::close_port(&cluster.stage, &standbys[0], &standbys[1..]).unwrap();
        full_proxy_is_reported(&cluster).await;
        cluster.wait_until("the closed port", is_withdrawn("TAN0798")).await;
        drop(closed);
        cluster.wait_until("the promise", is_promised).await;

        let dir = cluster.stage.plan.node_dir(&standbys[0]);
        set_host_keys(&dir, &[("hooks", "pre_promote", json!(["/no/such/program"]))]);
        fault::kill_agent(&cluster.stage, &standbys[0]);
        local_sql(&cluster, &standbys[1], "ALTER SYSTEM SET default_transaction_read_only = on");
        cluster.wait_until("the missing hook", is_withdrawn("TAN0663")).await;
        cluster.wait_until("the read-only standby", is_withdrawn("TAN0781")).await;
        local_sql(&cluster, &standbys[1], "ALTER SYSTEM RESET default_transaction_read_only");
        let status = cluster.wait_until("the promise", is_promised).await;
        assert_eq!(status.outlook.successor.as_deref(), Some(standbys[1].name.as_str()));
    });
}

async fn full_proxy_is_reported(cluster: &TestCluster) {
    let file = cluster.stage.plan.dir.join("proxy.toml");
    cluster.stage.stop_proxy();
    fs::write(&file, format!("clients_max = 2\n{}", fs::read_to_string(&file).unwrap())).unwrap();
    cluster.stage.start_proxy().unwrap();
    cluster.wait_until("the proxy", |status| !status.proxies.is_empty()).await;
    let mut psql = Command::new(cluster.stage.plan.pg_bin.join("psql"));
    psql.args(["-Xq", &cluster.stage.document().write_url]).stdin(Stdio::piped());
    let idle = [(); 2].map(|()| psql.spawn().unwrap());
    let has_client = |status: &Status| status.proxies.iter().any(|proxy| proxy.clients == 2);
    cluster.wait_until("the idle clients", has_client).await;
    let is_reported = || tanist(cluster, &["problem", "list"]).contains("admits no more clients");
    wait_until(|| through_proxy(cluster, "SELECT 1").is_empty() && is_reported(), "the full proxy").await;
    for mut client in idle {
        client.wait().unwrap();
    }
    wait_until(|| through_proxy(cluster, "SELECT 1") == "1" && !is_reported(), "room in the proxy").await;
}
