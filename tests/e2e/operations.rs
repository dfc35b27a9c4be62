//! Upgrades and maintenance of a healthy cluster cause no client errors or alerts.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use api::Status;
use api::history::HistoryEntry;
use api::operations::{MaintenanceBody, OperationList, RestartBody};
use api::requests::CommandOutcome;
use api::status::MemberStatus;
use api::status::{Activity, Role};
use playground::layout::PlannedNode;

use crate::harness::{
    TestCluster, end_without_client_errors, local_sql, run_test, tanist, try_tanist, wait_until,
};

fn member<'a>(status: &'a Status, node: &PlannedNode) -> &'a MemberStatus {
    status.members.iter().find(|m| m.name == node.name.as_str()).unwrap()
}

/// Installs a PostgreSQL release if necessary, and returns its `bin` directory.
pub fn release(version: &str) -> PathBuf {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/postgresql");
    let out = Command::new(tool).arg(version).output().unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    PathBuf::from(String::from_utf8_lossy(&out.stdout).trim())
}

/// Checks the history of a cluster that has had one rolling restart.
async fn history_has_one_line_for_each_restart(cluster: &TestCluster) {
    let mut short = String::new();
    // The agent that answers may not have applied the last event yet.
    let is_complete = || {
        short = tanist(cluster, &["history"]);
        short.matches("PostgreSQL restarted on").count() >= cluster.stage.plan.data_nodes().count()
    };
    wait_until(is_complete, "the restarts in the history").await;
    for node in cluster.stage.plan.data_nodes() {
        assert_eq!(short.matches(&format!("restarted on {}", node.name)).count(), 1, "{short}");
    }
    let (verbose, detail) = (tanist(cluster, &["history", "--verbose"]), "changing synchronous standbys");
    assert!(verbose.contains(detail) && !short.contains(detail), "{short}\n{verbose}");
}

fn restart_ended_with_the_last_member(cluster: &TestCluster) {
    let history: Vec<HistoryEntry> = serde_json::from_str(&tanist(cluster, &["history", "--json"])).unwrap();
    let restarts =
        history.iter().filter(|entry| entry.short_line().is_some_and(|line| line.contains("restarted on")));
    let list: OperationList =
        serde_json::from_str(&tanist(cluster, &["operation", "list", "--json"])).unwrap();
    let restart = list.operations.iter().find(|one| one.kind.to_string() == "restart").unwrap();
    assert_eq!(restart.at_ms, Some(restarts.map(|entry| entry.at_ms).max().unwrap()));
}

#[test]
fn minor_version_upgrade_causes_no_client_error() {
    run_test(async {
        let programs = PathBuf::from(format!("/var/tmp/tanist-e2e-programs-{}", std::process::id()));
        let point_to = |version| {
            // Replace the link atomically, as a package manager would.
            let new = programs.with_extension("new");
            symlink(release(version), &new).unwrap();
            std::fs::rename(&new, &programs).unwrap();
        };
        point_to("15.17");
        let cluster =
            TestCluster::begin_behind_proxy_with("upgrade", |o| o.pg_bin = Some(programs.clone())).await;
        let runs = |node: &PlannedNode| local_sql(&cluster, node, "SHOW server_version");
        assert!(cluster.stage.plan.data_nodes().all(|n| runs(n).starts_with("15.17")));
        point_to("15");
        let said = Command::new(programs.join("postgres")).arg("--version").output().unwrap().stdout;
        let newest = String::from_utf8_lossy(&said).split_whitespace().nth(2).unwrap().to_string();
        let waits = format!("PostgreSQL 15.17 running, {newest} installed");
        cluster
            .wait_until("the pending restart", |s| s.members.iter().all(|m| m.note.contains(&waits)))
            .await;
        cluster.full_load().await;
        let said = tanist(&cluster, &["restart"]);
        assert!(said.contains("restarted n1, n2, n3 in"), "{said}");
        assert!(cluster.stage.plan.data_nodes().all(|n| runs(n).starts_with(&newest)));
        history_has_one_line_for_each_restart(&cluster).await;
        restart_ended_with_the_last_member(&cluster);
        cluster.wait_until("no pending restart", |s| s.members.iter().all(|m| m.note.is_empty())).await;
        cluster.writes_flow().await;
        end_without_client_errors(cluster).await;
        std::fs::remove_file(&programs).unwrap();
    });
}

#[test]
fn member_in_maintenance_can_stop_without_alerts() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("maintenance").await;
        cluster.full_load().await;
        let node = cluster.leader().await;
        tanist(&cluster, &["maintenance", node.name.as_str(), "on"]);
        assert_ne!(cluster.leader().await.name, node.name);
        cluster.stage.stop(&node);
        let away =
            cluster.wait_until("its absence", |s| member(s, &node).state == Activity::Unreachable).await;
        assert!(away.writable && away.problems.is_empty(), "{:?}", away.problems);
        // Both remaining members are needed for commits, so neither may enter maintenance.
        let other = cluster.standby().await;
        let other =
            if other.name == node.name { cluster.stage.plan.data_nodes().last().unwrap() } else { &other };
        let asked = MaintenanceBody { on: true, ..MaintenanceBody::default() };
        let path = format!("/v1/members/{}/maintenance", other.name);
        let refused = cluster.stage.client().send::<CommandOutcome>("POST", &path, &asked).await.unwrap_err();
        assert!(refused.to_string().contains("TAN0125"), "{refused}");
        let all = RestartBody::default();
        let refused =
            cluster.stage.client().send::<CommandOutcome>("POST", "/v1/restart", &all).await.unwrap_err();
        assert!(refused.to_string().contains("TAN0633"), "{refused}");
        cluster.stage.start(&node).unwrap();
        tanist(&cluster, &["maintenance", node.name.as_str(), "off"]);
        cluster
            // An agent that has just started may not list any members yet.
            .wait_until("it to take part again", |s| {
                s.members.iter().any(|m| m.name == node.name.as_str() && (m.sync || m.role == Role::Leader))
            })
            .await;
        end_without_client_errors(cluster).await;
    });
}

/// A shell sends SIGHUP to the process group when its terminal closes, and `pkill -HUP tanist` reaches the agent too.
#[test]
fn hangup_stops_no_process_of_a_member() {
    run_test(async {
        let cluster = TestCluster::begin("hangup", 1).await;
        let node = cluster.leader().await;
        let pids = || {
            let pids = cluster.stage.pids(&node);
            [pids.guard, pids.agent, pids.postmaster].map(Option::unwrap)
        };
        let before @ [guard, agent, postmaster] = pids();
        for target in [-guard, agent, postmaster] {
            assert!(playground::processes::send(target, nix::sys::signal::Signal::SIGHUP));
        }
        // This needs a round trip through the agent and the guard, so both have seen their signal.
        tanist(&cluster, &["settings", "set", "work_mem=9MB"]);
        crate::settings::every_server_has(&cluster, "work_mem", "9MB").await;
        assert_eq!(pids(), before);
        end_without_client_errors(cluster).await;
    });
}

fn reload_guard(cluster: &TestCluster, node: &PlannedNode) {
    let guard = nix::unistd::Pid::from_raw(cluster.stage.pids(node).guard.unwrap());
    nix::sys::signal::kill(guard, nix::sys::signal::Signal::SIGUSR2).unwrap();
}

/// Replaces the `tanist` binary atomically, as a package manager would.
fn install(cluster: &TestCluster, other: &Path) {
    let new = cluster.stage.plan.binary.with_extension("new");
    symlink(other, &new).unwrap();
    std::fs::rename(&new, &cluster.stage.plan.binary).unwrap();
}

/// Checks that a downgrade is refused after the compatibility level is raised. The older version would fail
/// and stop the server.
async fn downgrade_is_refused(cluster: &TestCluster, node: &PlannedNode, next: &Path) {
    let older = next.with_file_name("tanist-older");
    std::fs::hard_link(next, &older).unwrap();
    install(cluster, &older);
    let config = cluster.stage.plan.node_dir(node).join("tanist.toml").display().to_string();
    let check = || try_tanist(cluster, &["run", "--check", "--config", &config]);
    wait_until(|| check().is_err_and(|why| why.contains("TAN0207")), "the check to refuse it").await;
    is_refused(cluster, node).await;
    install(cluster, next);
}

/// Checks that an upgrade is refused if the configuration is invalid. The new version would exit at once and
/// stop the server.
async fn check_invalid_config_blocks_the_upgrade(cluster: &TestCluster, node: &PlannedNode) {
    let config = cluster.stage.plan.node_dir(node).join("tanist.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    std::fs::write(&config, text.replace("bin_dir = \"", "bin_dir = \"/typo")).unwrap();
    is_refused(cluster, node).await;
    std::fs::write(&config, text).unwrap();
}

/// Checks that a reload logs a refusal and leaves every process running.
async fn is_refused(cluster: &TestCluster, node: &PlannedNode) {
    let (log, before) = (cluster.stage.plan.node_dir(node).join("tanist.log"), cluster.stage.pids(node));
    let refusals = || std::fs::read_to_string(&log).unwrap().matches("TAN0506").count();
    let known = refusals();
    reload_guard(cluster, node);
    wait_until(|| refusals() > known, "the other version to be refused").await;
    assert_eq!(cluster.stage.pids(node), before);
}

/// Each guard re-executes itself as the new version, without a server restart or an election.
#[test]
fn tanist_itself_is_upgraded_host_by_host_and_no_client_notices() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("next").await;
        cluster.full_load().await;
        let (term, program) = (cluster.term().await, cluster.stage.plan.binary.clone());
        let next = program.with_file_name("tanist-next");
        std::fs::copy(&program, &next).unwrap();
        // A full disk can leave an empty file, which a shell would run without an error.
        let empty = program.with_file_name("tanist-empty");
        std::fs::copy("/bin/true", &empty).and_then(|_| std::fs::write(&empty, "")).unwrap();
        install(&cluster, &empty);
        is_refused(&cluster, &cluster.leader().await).await;
        install(&cluster, &next);
        check_invalid_config_blocks_the_upgrade(&cluster, &cluster.leader().await).await;
        for node in cluster.stage.plan.data_nodes() {
            let before = cluster.stage.pids(node);
            reload_guard(&cluster, node);
            // An agent that has just started may not list any members yet.
            let named = |s: &Status| s.members.iter().find(|m| m.name == node.name.as_str()).cloned();
            let runs = |s: &Status| named(s).is_some_and(|m| m.build.ends_with("-next"));
            cluster.wait_until("its new version", runs).await;
            let now = cluster.stage.pids(node);
            assert_eq!((now.guard, now.postmaster), (before.guard, before.postmaster), "{}", node.name);
            cluster.writes_flow().await;
        }
        cluster.wait_until("all to follow", |s| s.members.iter().all(|m| m.state != Activity::Stopped)).await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        let raised = format!("level {}", cluster::state::LEVEL + 1);
        while !tanist(&cluster, &["history"]).contains(&raised) {
            cluster.writes_flow().await;
        }
        downgrade_is_refused(&cluster, &cluster.leader().await, &next).await;
        end_without_client_errors(cluster).await;
    });
}
