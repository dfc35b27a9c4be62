//! Unsafe or invalid requests are refused and change nothing.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use api::Status;
use api::requests::{CommandOutcome, FailoverBody, SwitchoverBody};
use api::status::Standing;
use fault_matrix::fault;
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, WAIT_TIMEOUT, local_sql, run_test, try_local_sql, wait_until};

#[test]
fn unsafe_or_invalid_requests_are_refused_and_change_nothing() {
    run_test(async {
        let cluster = TestCluster::begin("refused", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let client = cluster.stage.client();
        let to = |name: &str| SwitchoverBody { to: Some(name.parse().unwrap()), ..SwitchoverBody::default() };
        let refused = |e: api::ClientError| e.to_string();
        let asked: Result<CommandOutcome, _> = client.send("POST", "/v1/switchover", &to("n9")).await;
        assert!(refused(asked.unwrap_err()).starts_with("TAN0112"));
        let asked: Result<CommandOutcome, _> =
            client.send("POST", "/v1/switchover", &to(leader.name.as_str())).await;
        assert!(refused(asked.unwrap_err()).starts_with("TAN0107"));
        let stranger = api::Client { token: None, ..client.clone() };
        let asked: Result<CommandOutcome, _> = stranger.send("POST", "/v1/pause", &()).await;
        assert!(refused(asked.unwrap_err()).starts_with("TAN0615"));
        for node in cluster.stage.plan.data_nodes().filter(|n| n.name != leader.name) {
            fault::kill_postmaster(&cluster.stage, node);
            fault::freeze_agent(&cluster.stage, node);
        }
        // All candidates are down, so the failover is refused unless their last reports are still fresh.
        let asked: Result<CommandOutcome, _> =
            client.send("POST", "/v1/failover", &FailoverBody::default()).await;
        cluster.whole().await;
        match asked {
            Ok(_) => assert!(cluster.term().await > term, "an accepted failover began no term"),
            Err(why) => {
                let why = refused(why);
                assert!(why.starts_with("TAN01"), "{why}");
                assert_eq!(cluster.term().await, term, "a refused failover began a term");
            }
        }
        cluster.end().await;
    });
}

/// Overwrites a file in a stopped member's data directory, and returns the old contents.
fn overwrite(cluster: &TestCluster, node: &PlannedNode, file: &str, text: &str) -> String {
    let path = cluster.stage.plan.node_dir(node).join("pgdata").join(file);
    let before = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text).unwrap();
    before
}

fn last_error<'a>(status: &'a Status, node: &PlannedNode) -> &'a str {
    let member = status.members.iter().find(|m| m.name == node.name.as_str());
    member.and_then(|m| m.trouble.as_deref()).unwrap_or_default()
}

#[test]
fn a_data_directory_of_another_version_is_left_alone() {
    run_test(async {
        let cluster = TestCluster::begin("version", 3).await;
        let (standby, term) = (cluster.standby().await, cluster.term().await);
        cluster.stage.stop(&standby);
        let before = overwrite(&cluster, &standby, "PG_VERSION", "10\n");
        cluster.stage.start(&standby).unwrap();
        cluster.wait_until("the refusal", |s| last_error(s, &standby).starts_with("TAN0404")).await;
        cluster.writes_flow().await;
        cluster.stage.stop(&standby);
        assert_eq!(overwrite(&cluster, &standby, "PG_VERSION", &before), "10\n", "it was touched");
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

#[test]
fn foreign_database_is_quarantined_until_it_is_recloned() {
    run_test(async {
        let cluster = TestCluster::begin("sysid", 3).await;
        let standby = cluster.standby().await;
        cluster.stage.stop(&standby);
        let pgdata = cluster.stage.plan.node_dir(&standby).join("pgdata");
        std::fs::remove_dir_all(&pgdata).unwrap();
        another_database(&cluster, &pgdata);
        cluster.stage.start(&standby).unwrap();
        let quarantined = |s: &Status| {
            s.members.iter().any(|m| m.name == standby.name.as_str() && m.standing == Standing::Quarantined)
        };
        cluster.wait_until("the quarantine", quarantined).await;
        cluster.writes_flow().await;
        cluster.reinit(&standby).await;
        cluster.end().await;
    });
}

fn another_database(cluster: &TestCluster, pgdata: &Path) {
    let owner = postgres::RunAs::for_server().unwrap();
    std::fs::create_dir(pgdata).unwrap();
    owner.own(pgdata).unwrap();
    let mut initdb = Command::new(cluster.stage.plan.pg_bin.join("initdb"));
    initdb.args(["-U", "postgres", "-A", "scram-sha-256", "--pwfile=/proc/self/comm"]).arg(pgdata);
    owner.apply(&mut initdb);
    let out = initdb.current_dir("/").output().unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
}

#[test]
fn alter_system_on_managed_settings_is_reverted() {
    run_test(async {
        let cluster = TestCluster::begin("alter-system", 3).await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let show = "SHOW synchronous_standby_names";
        let before = local_sql(&cluster, &leader, show);
        assert!(before.starts_with("ANY 1"), "{before}");
        for set in ["synchronous_standby_names = ''", "fsync = off", "restart_after_crash = on"] {
            local_sql(&cluster, &leader, &format!("ALTER SYSTEM SET {set}"));
        }
        local_sql(&cluster, &leader, "SELECT pg_reload_conf()");
        // The agent may revert the statements one at a time.
        let all = "SELECT current_setting('synchronous_standby_names'), current_setting('fsync'), \
                   current_setting('restart_after_crash')";
        let expected = format!("{before}|on|off");
        let ours = || try_local_sql(&cluster, &leader, all).is_ok_and(|now| now == expected);
        wait_until(ours, "all three settings to be reverted").await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

pub async fn second_agent_with_the_same_name_is_refused(cluster: &TestCluster) {
    let standby = cluster.standby().await;
    let incarnation = |s: &Status| s.members.iter().find(|m| m.name == standby.name.as_str()).cloned();
    let before = incarnation(&cluster.stage.status().await.unwrap());
    let (mut namesake, dir) = namesake(cluster, &standby);
    let refused = wait_until_logged(&dir, "TAN0618").await;
    cluster.writes_flow().await;
    let after = incarnation(&cluster.stage.status().await.unwrap());
    // Killing the guard also ends its agent.
    let _ = namesake.kill();
    let _ = namesake.wait();
    assert!(refused, "the second agent was not refused");
    assert_eq!(before.unwrap().standing, after.unwrap().standing);
}

/// Starts a second host with the name of `node`, but with its own ports and an empty directory.
fn namesake(cluster: &TestCluster, node: &PlannedNode) -> (Child, PathBuf) {
    let (real, dir) = (cluster.stage.plan.node_dir(node), cluster.stage.plan.dir.join("namesake"));
    std::fs::create_dir(&dir).unwrap();
    for file in ["ca.crt", "node.crt", "node.key", "token"] {
        std::fs::copy(real.join(file), dir.join(file)).unwrap();
    }
    let copied = Command::new("cp").arg("-a").arg(real.join("secrets")).arg(&dir).status().unwrap();
    assert!(copied.success());
    let config = std::fs::read_to_string(real.join("tanist.toml")).unwrap();
    let config = config.replace(&real.display().to_string(), &dir.display().to_string());
    let config =
        config.replace(&format!(":{}\"", node.api), ":0\"").replace(&format!(":{}\"", node.peers), ":0\"");
    std::fs::write(dir.join("tanist.toml"), config).unwrap();
    let log = std::fs::File::create(dir.join("tanist.log")).unwrap();
    let mut run = Command::new(&cluster.stage.plan.binary);
    run.arg("run").arg("--config").arg(dir.join("tanist.toml")).stderr(log).current_dir("/");
    (run.spawn().unwrap(), dir)
}

async fn wait_until_logged(dir: &Path, word: &str) -> bool {
    let began = Instant::now();
    while began.elapsed() < WAIT_TIMEOUT {
        if std::fs::read_to_string(dir.join("tanist.log")).unwrap_or_default().contains(word) {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    false
}
