//! Applications keep writing when a host loses power, including the host of their proxy.

use std::process::{Child, Command, Stdio};

use fault_matrix::fault::{self, link};
use playground::layout::PlannedNode;
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

use crate::harness::{
    TestCluster, require_root, run_test, tanist, try_local_sql, wait_until, wait_until_async,
};
use crate::proxy::client;

/// A child process that is killed when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An isolated cluster with a copy of the playground's proxy on each member's host.
async fn with_proxies(name: &str) -> (TestCluster, Vec<Process>) {
    let cluster = TestCluster::begin_with(name, |options| options.isolate = true).await;
    let plan = &cluster.stage.plan;
    let text = std::fs::read_to_string(plan.dir.join("proxy.toml")).unwrap();
    let start = |node: &PlannedNode| {
        let config = plan.dir.join(format!("proxy-{}.toml", node.name));
        std::fs::write(&config, text.replace("127.0.0.1", &node.address)).unwrap();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &plan.isolated_network().unwrap().netns(&node.name)]);
        command.arg(&plan.binary).args(["proxy", "--config"]).arg(&config);
        command.stderr(std::fs::File::create(config.with_extension("log")).unwrap());
        Process(command.spawn().unwrap())
    };
    let proxies = plan.nodes.iter().map(start).collect();
    let are_listed = || {
        let url = export(&cluster, &["--proxy"]);
        plan.nodes.iter().all(|node| url.contains(&node.address))
    };
    wait_until(are_listed, "all proxies in the exported string").await;
    (cluster, proxies)
}

fn export(cluster: &TestCluster, more: &[&str]) -> String {
    let args = [&["export", "libpq", "--user", "postgres", "--driver", "libpq"], more].concat();
    tanist(cluster, &args).trim().to_string()
}

fn proxy_url(cluster: &TestCluster, node: &PlannedNode) -> String {
    cluster.stage.document().write_url.replace("127.0.0.1", &node.address)
}

fn psql(cluster: &TestCluster, url: &str, sql: &str) -> Process {
    let password = std::fs::read_to_string(cluster.stage.plan.dir.join("superuser.pass")).unwrap();
    let mut command = Command::new("psql");
    command.args(["-Xc", sql, url]).env("PGPASSWORD", password.trim());
    Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

async fn wait_until_writable(cluster: &TestCluster, url: &str) {
    wait_until(|| psql(cluster, url, "SELECT txid_current()").0.wait().unwrap().success(), url).await;
}

#[test]
fn exported_connection_strings_fail_over_from_a_silent_host() {
    if !require_root("exported strings and a silent host") {
        return;
    }
    run_test(async {
        let (cluster, _proxies) = with_proxies("silent-host").await;
        let (primary, term) = (cluster.leader().await, cluster.term().await);
        let survivor = client(&proxy_url(&cluster, &cluster.standby().await)).await;
        let urls = [export(&cluster, &["--proxy"]), export(&cluster, &["--short-timeouts"])];
        assert!(urls[0].contains(&format!("@{}:", primary.address)), "{urls:?}");
        let patient = |url| format!("{url}&connect_timeout=60");
        let running = urls.each_ref().map(|url| psql(&cluster, &patient(url), "SELECT pg_sleep(3600)"));
        let sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        wait_until(|| try_local_sql(&cluster, &primary, sleepers).as_deref() == Ok("2"), "both statements")
            .await;

        fault::cut(&cluster.stage, &primary).unwrap();
        fault::kill_node(&cluster.stage, &primary);
        survivor.batch_execute("SELECT 1").await.unwrap();
        cluster.next_term(term).await;
        for (mut statement, url) in running.into_iter().zip(&urls) {
            wait_until(|| statement.0.try_wait().unwrap().is_some(), "psql to notice the loss").await;
            wait_until_writable(&cluster, url).await;
        }
    });
}

#[test]
fn partitioned_proxy_rejects_clients_so_they_connect_to_another_proxy() {
    if !require_root("a proxy that is cut off") {
        return;
    }
    run_test(async {
        let (cluster, _proxies) = with_proxies("cut-off-proxy").await;
        let (primary, standby) = (cluster.leader().await, cluster.standby().await);
        let others: Vec<_> =
            cluster.stage.plan.data_nodes().filter(|n| n.name != primary.name).cloned().collect();
        let exported = export(&cluster, &["--proxy"]);
        for node in [&standby, &primary] {
            let url = proxy_url(&cluster, node);
            let connected = client(&url).await;
            let fault = if node.name == primary.name {
                link::cut(&cluster.stage, &primary, &others, link::Direction::Both).unwrap()
            } else {
                link::close_port(&cluster.stage, &primary, std::slice::from_ref(node)).unwrap()
            };
            let is_closed =
                async || connected.batch_execute("SELECT 1").await.is_err() && connected.is_closed();
            wait_until_async(is_closed, "the proxy to disconnect its client").await;
            let refusal = tokio_postgres::connect(&url, NoTls).await.err().unwrap();
            assert_eq!(refusal.code(), Some(&SqlState::CANNOT_CONNECT_NOW), "{refusal:?}");
            wait_until_writable(&cluster, &exported).await;
            drop(fault);
            wait_until_writable(&cluster, &url).await;
            cluster.whole().await;
        }
    });
}
