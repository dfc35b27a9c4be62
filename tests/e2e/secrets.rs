//! Rotation of Tanist's passwords and API token under load.

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use api::Client;
use api::requests::CommandOutcome;
use checker::CommitOutcome;
use drill::verdict::examine;
use fault_matrix::fault;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::durable;
use playground::layout::{ClusterOptions, PlannedNode};
use postgres::{NodeDir, RunAs, Secrets};
use serde_json::{Value, json};
use tokio_postgres::NoTls;

use crate::harness::{
    TestCluster, WAIT_TIMEOUT, local_sql, run_test, tanist, try_local_sql, try_tanist, wait_until_async,
};

const ROTATE: [&str; 3] = ["certs", "rotate", "--secrets"];

fn secrets_of(cluster: &TestCluster, node: &PlannedNode) -> Secrets {
    let dir = NodeDir::new(cluster.stage.plan.node_dir(node)).unwrap();
    Secrets::load(&dir.secrets()).unwrap().unwrap()
}

/// Logs in as each of Tanist's roles, and returns the errors.
async fn refusals(node: &PlannedNode, secrets: &Secrets) -> Vec<String> {
    let all = [
        ("tanist_replication", &secrets.replication),
        ("tanist_rewind", &secrets.rewind),
        ("tanist_monitor", &secrets.monitor),
        ("postgres", &secrets.superuser),
    ];
    let mut refused = Vec::new();
    for (role, password) in all {
        let mut config = tokio_postgres::Config::new();
        config.host(&node.address).port(node.postgres).user(role).dbname("postgres");
        if let Err(why) = config.password(password.reveal()).connect(NoTls).await {
            refused.push(why.as_db_error().unwrap().message().to_string());
        }
    }
    refused
}

/// Starts a cluster whose load uses an application role instead of the superuser.
async fn begin(name: &str, ask: impl FnOnce(&mut ClusterOptions)) -> TestCluster {
    let mut cluster = TestCluster::begin_behind_proxy_with(name, ask).await;
    let leader = cluster.leader().await;
    for sql in ["CREATE ROLE shop LOGIN PASSWORD 'of-the-shop'", "GRANT ALL ON ledger TO shop"] {
        local_sql(&cluster, &leader, sql);
    }
    let refused = try_tanist(&cluster, &ROTATE).unwrap_err();
    assert!(refused.contains("TAN0668"), "the superuser's clients would be shut out: {refused}");
    cluster.redirect_load(&url(&cluster), 200).await;
    end_superusers(&cluster).await;
    cluster
}

fn url(cluster: &TestCluster) -> String {
    let port = cluster.stage.plan.proxy.unwrap().write;
    format!("postgresql://shop:of-the-shop@127.0.0.1:{port}/postgres")
}

/// Terminates the superuser connections that the proxy still pools for the earlier load.
async fn end_superusers(cluster: &TestCluster) {
    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'postgres' AND client_addr IS NOT NULL";
    let nodes: Vec<PlannedNode> = cluster.stage.plan.data_nodes().cloned().collect();
    let gone =
        async || nodes.iter().all(|node| try_local_sql(cluster, node, end).is_ok_and(|ended| ended == "0"));
    wait_until_async(gone, "the superuser's clients to be gone").await;
}

/// A member's passwords and token, in the format of `secrets.between`.
fn set(cluster: &TestCluster, node: &PlannedNode) -> Value {
    let token = std::fs::read_to_string(cluster.stage.plan.token_file_of(node)).unwrap();
    json!({ "passwords": secrets_of(cluster, node).reveal(), "token": token.trim() })
}

/// The `secrets.between` files, which exist only during a rotation.
fn between(cluster: &TestCluster) -> Vec<PathBuf> {
    let file = |node| cluster.stage.plan.node_dir(node).join("secrets.between");
    cluster.stage.plan.nodes.iter().map(file).filter(|f| f.exists()).collect()
}

#[test]
fn rotation_revokes_old_passwords_without_disturbing_clients() {
    run_test(async {
        let mut cluster = begin("secrets", |o| o.nodes = Some(3)).await;
        cluster.full_load().await;
        let (leader, standby, term) = (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let (old, token) = (
            secrets_of(&cluster, &leader),
            std::fs::read_to_string(cluster.stage.plan.token_file()).unwrap(),
        );
        assert_eq!(refusals(&leader, &old).await, Vec::<String>::new());
        let streams = "SELECT string_agg(pid::text, ',' ORDER BY pid) FROM pg_stat_replication";
        let before = local_sql(&cluster, &leader, streams);

        fault::kill_node(&cluster.stage, &standby);
        let refused = try_tanist(&cluster, &ROTATE).unwrap_err();
        assert!(refused.contains("TAN0665") && refused.contains(standby.name.as_str()), "{refused}");
        assert_eq!((secrets_of(&cluster, &leader), between(&cluster)), (old.clone(), Vec::new()));
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;

        // The status may still describe the killed server, so check the walsenders directly.
        let has_reconnected = async || {
            let now = local_sql(&cluster, &leader, streams);
            now != before && now.contains(',')
        };
        wait_until_async(has_reconnected, "the standby to reconnect").await;
        let streamed = local_sql(&cluster, &leader, streams);
        let said = tanist(&cluster, &ROTATE);
        assert!(said.contains("and the superuser have new passwords"), "{said}");
        assert_eq!(local_sql(&cluster, &leader, streams), streamed, "a stream was cut");
        assert_eq!((cluster.term().await, between(&cluster)), (term, Vec::new()));
        let new = secrets_of(&cluster, &leader);
        for node in cluster.stage.plan.data_nodes() {
            assert_eq!(secrets_of(&cluster, node), new);
            let good = async || refusals(node, &new).await.is_empty();
            wait_until_async(good, "a standby to have replayed the new passwords").await;
            let refused = refusals(node, &old).await;
            assert!(refused.len() == 4 && refused.iter().all(|r| r.contains("password")), "{refused:?}");
        }
        let stale = Client { token: Some(token.trim().to_string()), ..cluster.stage.client() };
        for url in &stale.urls {
            let one = Client { urls: vec![url.clone()], ..stale.clone() };
            let refused = one.send::<CommandOutcome>("POST", "/v1/pause", &()).await.unwrap_err().to_string();
            assert!(refused.contains("TAN0615"), "{refused}");
        }

        let people = cluster.stage.document().write_url;
        let come_in = async || tokio_postgres::connect(&people, NoTls).await.is_ok();
        wait_until_async(come_in, "the superuser to come in by its new password").await;
        cluster.hand_over().await;
        cluster.writes_flow().await;
        cluster.whole().await;
        let history = cluster.load.take().unwrap().finish().await;
        let bad: Vec<_> =
            history.operations.iter().filter(|o| o.fate != CommitOutcome::Acknowledged).collect();
        assert!(bad.is_empty(), "not acknowledged through the proxy: {bad:?}");
        let findings = examine(&cluster.stage, &history).await.unwrap();
        assert!(findings.acknowledged > 0 && findings.is_clean(), "{findings:?}");

        cluster.load = Some(TestCluster::load(&url(&cluster), 300));
        cluster.writes_flow().await;
        cluster.lose_leader().await;
        cluster.end().await;
    });
}

/// Retries the rotation, which fails while there is no primary or an agent is restarting.
async fn rotate(cluster: &TestCluster) {
    let mut said = String::new();
    let done = async || {
        said = try_tanist(cluster, &ROTATE).unwrap_or_else(|why| why);
        said.contains("the old ones are no longer accepted")
    };
    wait_until_async(done, "new passwords").await;
}

/// Asserts that all members have the same single set of passwords, and that the primary accepts it.
async fn settled(cluster: &TestCluster) {
    assert_eq!(between(cluster), Vec::<PathBuf>::new());
    let leader = cluster.leader().await;
    let secrets = secrets_of(cluster, &leader);
    assert!(cluster.stage.plan.nodes.iter().all(|node| secrets_of(cluster, node) == secrets));
    assert_eq!(refusals(&leader, &secrets).await, Vec::<String>::new());
}

/// Starts a rotation on the first member, and kills its agent when `is_now` holds. Repeats this if the rotation
/// ends before the kill.
async fn kill_in_the_middle(cluster: &TestCluster, is_now: impl Fn(&Secrets) -> bool + Sync) {
    let first = &cluster.stage.plan.nodes[0];
    let is_interrupted = async || {
        cluster.whole().await;
        let old = secrets_of(cluster, first);
        let Some(agent) = cluster.stage.pids(first).agent else { return false };
        std::thread::scope(|both| {
            let asked = both.spawn(|| try_tanist(cluster, &ROTATE));
            let began = Instant::now();
            while !is_now(&old) && !asked.is_finished() && began.elapsed() < WAIT_TIMEOUT {}
            if between(cluster).is_empty() {
                return false;
            }
            kill(Pid::from_raw(agent), Signal::SIGKILL).unwrap();
            !between(cluster).is_empty()
        })
    };
    wait_until_async(is_interrupted, "a kill while a rotation is in progress").await;
}

#[test]
fn interrupted_rotation_locks_no_member_out() {
    run_test(async {
        let cluster = begin("secrets-worst", |o| (o.nodes, o.wal_witness) = (Some(2), true)).await;
        // Two rotations run concurrently with a switchover.
        std::thread::scope(|both| {
            for node in &cluster.stage.plan.nodes[..2] {
                let api = format!("http://{}:{}", node.address, node.api);
                let mut one = Command::new(&cluster.stage.plan.binary);
                one.args(["--api", &api, "--token-file"]).arg(cluster.stage.plan.token_file()).args(ROTATE);
                both.spawn(move || one.output().unwrap());
            }
            let _ = try_tanist(&cluster, &["switchover"]);
        });
        cluster.writes_flow().await;
        rotate(&cluster).await;
        settled(&cluster).await;

        // Kill the coordinator when one member has the new secrets, when all do, and when the primary uses
        // them.
        let leader = cluster.leader().await;
        let moments: [&(dyn Fn(&Secrets) -> bool + Sync); 3] = [
            &|_| !between(&cluster).is_empty(),
            &|_| between(&cluster).len() == cluster.stage.plan.nodes.len(),
            &|old| secrets_of(&cluster, &leader) != *old,
        ];
        for moment in moments {
            kill_in_the_middle(&cluster, moment).await;
            cluster.writes_flow().await;
            rotate(&cluster).await;
            settled(&cluster).await;
        }
        // Lose the primary as well as the coordinator.
        kill_in_the_middle(&cluster, moments[2]).await;
        cluster.lose_leader().await;
        cluster.whole().await;
        rotate(&cluster).await;
        settled(&cluster).await;

        // A member that was removed during a rotation adopts the new secrets when it is added again. It must
        // not be the first member, whose token the commands use.
        if cluster.leader().await.name != cluster.stage.plan.nodes[0].name {
            cluster.hand_over().await;
            cluster.whole().await;
        }
        let (leader, standby) = (cluster.leader().await, cluster.standby().await);
        let address = format!("{}:{}", standby.address, standby.peers);
        fault::kill_node(&cluster.stage, &standby);
        cluster.wait_until("the witness alone", |s| s.sync.names == ["w1"]).await;
        tanist(&cluster, &["member", "remove", standby.name.as_str()]);
        cluster
            .wait_until("the removal", |s| s.members.iter().all(|m| m.name != standby.name.as_str()))
            .await;
        let old = set(&cluster, &leader);
        rotate(&cluster).await;
        let next = json!({ "set": set(&cluster, &leader), "newer": true });
        let offered = json!({ "used": old, "other": next }).to_string();
        let file = cluster.stage.plan.node_dir(&standby).join("secrets.between");
        durable::replace(&file, offered.as_bytes(), RunAs::current()).unwrap();
        tanist(&cluster, &["member", "add", standby.name.as_str(), &address]);
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        settled(&cluster).await;
        cluster.end().await;
    });
}
