//! The metrics of a real cluster, across a switchover and while a server hangs.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use api::NodeStats;
use fault_matrix::fault::process::freeze;
use guard::tree;
use playground::layout::PlannedNode;
use serde_json::Value;

use crate::harness::{TestCluster, binary, local_sql, run_test, try_local_sql, wait_until, wait_until_async};

/// Allows for scraping a hung server on a very slow machine.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
/// A healthy server may miss this many scrapes in a row, for example just after a restart.
const INCOMPLETE_SCRAPES_MAX: usize = 2;

pub fn scrape(node: &PlannedNode, accept: &str) -> String {
    let mut socket = TcpStream::connect((node.address.as_str(), node.api)).unwrap();
    socket.set_read_timeout(Some(ANSWER_LIMIT)).unwrap();
    let ask = format!("GET /metrics HTTP/1.1\r\nHost: n\r\nAccept: {accept}\r\nConnection: close\r\n\r\n");
    socket.write_all(ask.as_bytes()).unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    body.to_string()
}

fn has(page: &str, series: &str) -> bool {
    page.lines().any(|l| l.starts_with("tanist_") && l.contains(series))
}

/// Runs `promtool` with `input` on stdin and asserts success. Reports a skip if it is not installed.
pub fn promtool(args: &[&str], input: &str) {
    let began = Command::new("promtool").args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let Ok(mut tool) = began else {
        test_support::skip(&format!("promtool {args:?}"), "it is not installed");
        return;
    };
    tool.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let out = tool.wait_with_output().unwrap();
    assert!(out.status.success(), "promtool {args:?}: {}\n{input}", String::from_utf8_lossy(&out.stdout));
}

fn packaged(file: &str) -> String {
    let path: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../packaging/prometheus").join(file);
    path.display().to_string()
}

#[test]
fn alert_rules_pass_their_promtool_tests() {
    promtool(&["check", "rules", &packaged("alerts.yml")], "");
    promtool(&["test", "rules", &packaged("alerts.test.yml")], "");
}

/// Wraps the Grafana queries in recording rules, so that `promtool` can parse them.
#[test]
fn grafana_dashboard_queries_are_valid_promql() {
    let text = std::fs::read_to_string(packaged("../grafana/tanist.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|p| p["targets"].as_array().into_iter().flatten());
    let annotations = dashboard["annotations"]["list"].as_array().unwrap().iter();
    let questions = targets.chain(annotations).filter_map(|t| t["expr"].as_str());
    let plain = |q: &str| q.replace("$cluster", "shop").replace("$__rate_interval", "1m");
    let rule = |(i, q): (usize, &str)| format!("{{ record: \"q{i}\", expr: {:?} }}", plain(q));
    let rules: Vec<String> = questions.enumerate().map(rule).collect();
    assert!(rules.len() > 20, "{rules:?}");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("groups: [{{ name: q, rules: [{}] }}]\n", rules.join(", "))).unwrap();
    promtool(&["check", "rules", &file.path().display().to_string()], "");
}

/// Checks that each member's metrics match its role.
async fn check_pages(cluster: &TestCluster, leader: &PlannedNode) {
    for node in &cluster.stage.plan.nodes {
        let mut pages = (0..=INCOMPLETE_SCRAPES_MAX).map(|_| scrape(node, "text/plain"));
        let page = pages.find(|page| has_server_metrics(page));
        let page = page.unwrap_or_else(|| panic!("{} keeps leaving its server out of a scrape", node.name));
        let leads = node.name == leader.name;
        for (series, there) in [
            ("role=\"leader\"} 1", leads),
            ("role=\"standby\"} 1", !leads),
            ("tanist_postgres_in_recovery", true),
            ("tanist_stream_lag_bytes", leads),
            ("tanist_writable", true),
        ] {
            assert_eq!(
                has(&page, series),
                there,
                "{series} of {} where {} leads:\n{page}",
                node.name,
                leader.name
            );
        }
        promtool(&["check", "metrics"], &page);
        assert!(scrape(node, "application/openmetrics-text").ends_with("# EOF\n"));
    }
}

/// Waits until the primary's metrics show every standby as streaming.
async fn wait_until_all_stream(cluster: &TestCluster, leader: &PlannedNode) {
    let others = cluster.stage.plan.data_nodes().filter(|n| n.name != leader.name);
    let others: Vec<String> = others.map(|n| format!("standby=\"{}\",state=\"streaming\"", n.name)).collect();
    let all = || {
        let page = scrape(leader, "*/*");
        others.iter().all(|one| has(&page, one))
    };
    wait_until(all, "standbys that stream").await;
}

#[test]
fn metrics_follow_a_switchover_and_survive_a_hung_server() {
    run_test(async {
        let mut cluster = TestCluster::begin("metrics", 3).await;
        cluster.whole().await;
        let first = cluster.leader().await;
        wait_until(|| has_connections(&cluster, &first, 1), "a login before the first scrape").await;
        wait_until_all_stream(&cluster, &first).await;
        check_pages(&cluster, &first).await;
        cluster.hand_over().await;
        cluster.whole().await;
        let second = cluster.leader().await;
        wait_until_all_stream(&cluster, &second).await;
        check_pages(&cluster, &second).await;
        let page = scrape(&first, "*/*");
        let change = format!("reason=\"planned\",from=\"{}\",to=\"{}\"", first.name, second.name);
        assert!(has(&page, &change), "{change} is not in {page}");
        check_hung_server(&cluster, &first).await;
        cluster.load.take().unwrap().finish().await;
        check_full_server(&cluster, &second).await;
        exported(&cluster);
    });
}

/// The metrics of a hung server are omitted, and those of its agent remain.
async fn check_hung_server(cluster: &TestCluster, node: &PlannedNode) {
    let pgdata = cluster.stage.plan.node_dir(node).join("pgdata");
    let client = api::Client::of(format!("http://{}:{}", node.address, node.api));
    let server = async || client.get::<NodeStats>("/v1/vitals").await.unwrap().server;
    let answers = async || server().await.is_some_and(|s| s.in_recovery && s.commits > 0);
    wait_until_async(answers, "a standby that answers").await;
    let frozen = freeze(&tree::pids(&pgdata));
    wait_until(|| !up(node), "the server to be reported down").await;
    let page = scrape(node, "*/*");
    assert!(!has(&page, "tanist_sessions{") && has(&page, "tanist_agent_resident_bytes{"), "{page}");
    drop(frozen);
    wait_until(|| up(node), "the server").await;
}

/// Whether the agent holds exactly this many statistics connections to the server.
fn has_connections(cluster: &TestCluster, node: &PlannedNode, connections: u32) -> bool {
    let count = "SELECT count(*) FROM pg_stat_activity WHERE query = 'EXECUTE tanist_vitals'";
    try_local_sql(cluster, node, count) == Ok(connections.to_string())
}

/// Checks that the agent closes its statistics connection when `max_connections` is reached, to free the slot
/// for failover actions and operators.
async fn check_full_server(cluster: &TestCluster, node: &PlannedNode) {
    wait_until(|| up(node), "the server").await;
    let mut login = tokio_postgres::Config::new();
    login.host_path(cluster.stage.plan.node_dir(node).join("run")).port(node.postgres).user("postgres");
    let mut clients = Vec::new();
    let most = local_sql(cluster, node, "SHOW max_connections").parse().unwrap();
    for _ in 0_u32..most {
        clients.extend(login.connect(tokio_postgres::NoTls).await);
    }
    // The test's own query cannot connect until the agent frees a slot.
    wait_until(|| up(node) && has_connections(cluster, node, 0), "a connection that is given back").await;
}

fn up(node: &PlannedNode) -> bool {
    has_server_metrics(&scrape(node, "*/*"))
}

fn has_server_metrics(page: &str) -> bool {
    page.lines().any(|l| l.starts_with("tanist_postgres_up{") && l.ends_with(" 1"))
}

/// The exported scrape configuration is valid and lists every agent.
fn exported(cluster: &TestCluster) {
    let urls = cluster.stage.client().urls.join(",");
    let out =
        Command::new(binary()).args(["export", "prometheus", "--proxy", "a:1", "--api", &urls]).output();
    let out = out.unwrap();
    let text = String::from_utf8(out.stdout).unwrap();
    for node in &cluster.stage.plan.nodes {
        assert!(text.contains(&format!("\"{}:{}\"", node.address, node.api)), "{text}");
    }
    let file = cluster.stage.plan.dir.join("prometheus.yml");
    std::fs::write(&file, text).unwrap();
    promtool(&["check", "config", &file.display().to_string()], "");
}
