//! What the operator is told: notifications, the log, and the support bundle.

use std::fs;
use std::process::Command;
use std::time::Instant;

use fault_matrix::fault;
use os::RunAs;
use serde_json::{Value, json};

use crate::backups::commands::{assert_fails, stdout};
use crate::backups::repository::Repository;
use crate::backups::source::{self, MANUAL};
use crate::harness::{TestCluster, local_sql, run_test, tanist, try_tanist, wait_until};
use crate::receiver::{Receiver, restart_agent, set_host_keys};

/// Every planted secret contains this.
const SECRET: &str = "hush";

/// Gives each member the receiver, and a hook that prints secrets.
async fn configure(cluster: &TestCluster, receiver: &Receiver) {
    for node in &cluster.stage.plan.nodes {
        let dir = cluster.stage.plan.node_dir(node);
        let [webhook, ping, variables] = ["webhook", "ping", "variables"].map(|name| dir.join(name));
        fs::write(&webhook, format!("\u{feff}{}/hush-webhook?a=b\r\n", receiver.url)).unwrap();
        fs::write(&ping, format!("{}/hush-ping", receiver.url)).unwrap();
        fs::write(&variables, "KEY = 'hush-variable'\n").unwrap();
        let token = cluster.stage.plan.token_file();
        let hook = json!(["/bin/grep", "-hsv", "hush-argument", webhook, ping, variables, token]);
        let keys = [
            ("notifications", "webhook_url_file", json!(webhook)),
            ("notifications", "ping_url_file", json!(ping)),
            ("notifications", "ping_interval_s", json!(5)),
            ("postgres", "environment_file", json!(variables)),
            ("hooks", "on_role_change", hook),
        ];
        set_host_keys(&dir, &keys);
        restart_agent(cluster, node).await;
    }
    wait_until(|| try_tanist(cluster, &["notify"]).is_ok(), "a test message from every member").await;
    receiver.entries.lock().unwrap().clear();
}

#[test]
fn killed_primary_and_lost_majority_are_reported_although_the_sender_dies() {
    run_test(async {
        let cluster = TestCluster::begin("notified", 3).await;
        let receiver = Receiver::start();
        configure(&cluster, &receiver).await;
        wait_until(|| receiver.find("ping", "").len() > 3, "a regular ping").await;
        let [first, second, third] = &cluster.stage.plan.nodes[..] else { unreachable!() };
        tanist(&cluster, &["switchover", "--to", "n1"]);
        cluster.whole().await;

        let began = Instant::now();
        fault::kill_node(&cluster.stage, first);
        receiver.wait_until("event", "failover from n1", began).await;
        assert_eq!(receiver.wait_until("problem", "n1 is unreachable", began).await, "n2");
        let log = cluster.agent_log(third);
        assert!(log.contains("failover from n1 to n") && !log.contains("Recruit {"), "{log}");

        let began = Instant::now();
        fault::kill_node(&cluster.stage, second);
        assert_eq!(receiver.wait_until("problem", "TAN0649", began).await, "n3");

        let began = Instant::now();
        for node in [first, second] {
            cluster.stage.start(node).unwrap();
        }
        cluster.whole().await;
        receiver.wait_until("resolved", "TAN0649", began).await;
        receiver.wait_until("resolved", "n1", began).await;
        unusable_environment_is_reported_and_stops_nothing(&cluster).await;
        cluster.end().await;
    });
}

async fn unusable_environment_is_reported_and_stops_nothing(cluster: &TestCluster) {
    let standby = cluster.standby().await;
    let started = || local_sql(cluster, &standby, "SELECT pg_postmaster_start_time()");
    let before = started();
    let file = cluster.stage.plan.node_dir(&standby).join("variables");
    fs::write(&file, "export KEY=hush\n").unwrap();
    fault::kill_agent(&cluster.stage, &standby);
    cluster.wait_until("the problem", |status| status.problems.iter().any(|one| one.code == "TAN0679")).await;
    fs::write(&file, "").unwrap();
    cluster.wait_until("its end", |status| status.problems.is_empty()).await;
    assert_eq!(started(), before);
}

#[test]
fn failing_backup_is_reported_past_a_slow_receiver_and_no_secret_leaves() {
    run_test(async {
        let cluster = TestCluster::begin("notified-backup", 3).await;
        let receiver = Receiver::start();
        let plan = &cluster.stage.plan;
        let repository = Repository::directory(plan, "repository").encrypted();
        source::enable(&cluster, &repository, &MANUAL).await;
        configure(&cluster, &receiver).await;
        plant_settings(&cluster);
        tanist(&cluster, &["restart"]);
        cluster.whole().await;
        source::backup(&cluster, &["now"]).await;
        assert_eq!(receiver.find("problem", ""), [] as [Value; 0]);

        fs::write(plan.node_dir(&plan.nodes[0]).join("webhook"), format!("{}/slow", receiver.url)).unwrap();
        let began = Instant::now();
        let mount = repository.unmount();
        assert_fails(source::command(&cluster, &["backup", "now"]), "TAN");
        assert_eq!(receiver.wait_until("problem", "TAN1071", began).await, "n2");
        mount();
        let webhook = plan.node_dir(&plan.nodes[1]).join("webhook");
        fs::copy(webhook, plan.node_dir(&plan.nodes[0]).join("webhook")).unwrap();
        source::backup(&cluster, &["now"]).await;
        receiver.wait_until("resolved", "TAN1071", Instant::now()).await;
        assert!(!json!(*receiver.entries.lock().unwrap()).to_string().contains(SECRET));
        check_bundle(&cluster).await;
        cluster.end().await;
    });
}

fn plant_settings(cluster: &TestCluster) {
    let options = cluster.stage.plan.dir.join("options");
    os::durable::replace(&options, b"# hush-option\n", RunAs::current()).unwrap();
    let options = format!("backup.options_file={}", options.display());
    tanist(cluster, &["settings", "set", "app.key=hush-former", &options]);
    tanist(
        cluster,
        &["settings", "set", "app.key=hush-setting", "archive_cleanup_command=true hush-command"],
    );
    let rule =
        "host all staff all ldap ldapserver=127.0.0.1 ldapbasedn=o ldapbinddn=o ldapbindpasswd=hush-rule";
    tanist(cluster, &["settings", "hba", "add", rule]);
}

async fn check_bundle(cluster: &TestCluster) {
    let plan = &cluster.stage.plan;
    let primary = cluster.leader().await;
    let passwords =
        fs::read_dir(plan.node_dir(&primary).join("secrets")).unwrap().map(|entry| entry.unwrap().path());
    let files = passwords.chain([plan.token_file(), plan.dir.join("passphrase")]);
    let mut secrets: Vec<String> =
        files.filter_map(|file| Some(fs::read_to_string(file).ok()?.lines().next()?.into())).collect();
    secrets.retain(|secret| secret.len() > 16);
    assert!(secrets.len() > 4);
    let leak = format!("a row of data, hush-rule hush-webhook {}", secrets.join(" "));
    local_sql(cluster, &primary, &format!("DO $$ BEGIN RAISE LOG '%', $x${leak}$x$; END $$"));
    secrets.push(SECRET.into());
    let absent = cluster.standby().await;
    cluster.stage.stop(&absent);
    for (name, flags) in [("plain.tgz", &[][..]), ("full.tgz", &["--server-logs"])] {
        let file = plan.dir.join(name);
        let command = [&["doctor", "--bundle", file.to_str().unwrap()], flags].concat();
        assert!(tanist(cluster, &command).contains(&format!("Not included: {}", absent.name)));
        assert!(try_tanist(cluster, &command).unwrap_err().contains("TAN0794"));
        let text = stdout(Command::new("tar").arg("-xzOf").arg(file));
        for secret in &secrets {
            assert_eq!(text.lines().find(|line| line.contains(secret)), None);
        }
        assert!(
            text.contains("agent::history")
                && text.contains("compatibility_level")
                && text.contains("[hidden]")
        );
        assert_eq!(text.contains("a row of data"), !flags.is_empty());
    }
    cluster.stage.start(&absent).unwrap();
    cluster.whole().await;
}
