//! The cluster-wide settings of the members' own proxies.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

use crate::harness::{
    TestCluster, end_without_client_errors, run_test, tanist, try_tanist, wait_until, wait_until_async,
};
use crate::proxy::client;
use crate::shutdown::add_local_proxy;

#[test]
fn a_members_proxy_follows_the_settings_of_the_cluster() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-settings").await;
        cluster.full_load().await;
        let node = cluster.standby().await;
        let (_, url) = add_local_proxy(&cluster, &node).await;
        let set = |pairs: &[&str]| try_tanist(&cluster, &[&["settings", "set"], pairs].concat());
        let show = || tanist(&cluster, &["settings", "show"]);
        assert!(
            show().ends_with("[proxy]\nlog_connections = true\npool.resolve_autocommit = true\n"),
            "{}",
            show()
        );
        refusals_change_nothing(&cluster);
        check_direct_api_requests(&cluster).await;

        // A transaction that is open during the changes survives them.
        let open = client(&url).await;
        open.batch_execute("BEGIN; SELECT 1").await.unwrap();
        let connect_query = "proxy.database.postgres.connect_query=SET app.key = 'hush'";
        set(&[connect_query, "proxy.pool.resolve_autocommit="]).unwrap();
        let key = async || client(&url).await.query_one("SELECT current_setting('app.key')", &[]).await;
        wait_until_async(async || key().await.is_ok(), "the connect query").await;
        assert_secret_is_not_exposed(&cluster, "hush").await;

        set(&["proxy.hba=[{ type = 'host', address = 'all', method = 'reject' }]"]).unwrap();
        let is_rejected = async || {
            let why = tokio_postgres::connect(&url, NoTls).await.err();
            why.is_some_and(|why| why.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION))
        };
        wait_until_async(is_rejected, "the rule").await;
        open.batch_execute("COMMIT").await.unwrap();

        let said = set(&["proxy.threads=2"]).unwrap();
        assert!(said.contains("when a proxy is restarted: proxy.threads"), "{said}");
        wait_until(|| show().contains("restart required for threads"), "the pending restart").await;
        let config = cluster.stage.plan.node_dir(&node).join("tanist.toml");
        let pid = || playground::processes::running("proxy", &config.display().to_string());
        let old = pid().unwrap();
        kill(Pid::from_raw(old), Signal::SIGKILL).unwrap();
        wait_until(|| pid().is_some_and(|new| new != old), "the next proxy").await;
        wait_until_async(is_rejected, "the rule after a restart").await;
        wait_until(|| !show().contains("restart required"), "no pending restart").await;

        set(&["proxy=recommended"]).unwrap();
        wait_until_async(async || tokio_postgres::connect(&url, NoTls).await.is_ok(), "the reset").await;
        assert!(key().await.is_err());
        end_without_client_errors(cluster).await;
    });
}

fn refusals_change_nothing(cluster: &TestCluster) {
    let revision = || tanist(cluster, &["settings", "show"]);
    let before = revision();
    let missing = format!("proxy.auth.hba_file={}", cluster.stage.plan.dir.join("missing").display());
    for (pair, code, why) in [
        ("proxy.pool.sise=5", "TAN0630", "unknown field `sise`"),
        ("proxy.listen=['127.0.0.1:1']", "TAN0630", "is not a cluster-wide proxy setting"),
        (&missing, "TAN0630", "does not exist"),
        ("proxy.database.shop.password=hush", "TAN0031", "auth.file"),
    ] {
        let said = try_tanist(cluster, &["settings", "set", pair]).unwrap_err();
        assert!(said.contains(code) && said.contains(why) && !said.contains("hush"), "{said}");
    }
    assert_eq!(revision(), before);
}

/// Checks direct API calls: the agent itself rejects a password, and a request that omits the proxy settings,
/// like that of an older client, does not clear them.
async fn check_direct_api_requests(cluster: &TestCluster) {
    let api = cluster.stage.client();
    let put =
        async |settings| api.send::<Value>("PUT", "/v1/settings", &json!({ "settings": settings })).await;
    let entry = json!({ "proxy": { "database": "[{ name = 'a', user = 'b', password = 'hush' }]" } });
    let said = put(entry).await.unwrap_err().to_string();
    assert!(said.contains("TAN0630") && !said.contains("hush"), "{said}");
    let taken =
        put(json!({ "clone_rate_mb": 99, "parameters": { "hot_standby_feedback": "on" } })).await.unwrap();
    assert_eq!(taken["changes"], json!(["clone_rate_mb: 100 to 99"]));
}

/// Asserts that `secret` appears neither in unauthenticated API responses nor in the logs.
async fn assert_secret_is_not_exposed(cluster: &TestCluster, secret: &str) {
    for node in cluster.stage.document().nodes {
        let api = api::Client::of(node.api);
        for path in ["/v1/settings", "/v1/history", "/v1/status"] {
            let said: Value = api.get(path).await.unwrap();
            assert!(!said.to_string().contains(secret), "{path}: {said}");
        }
    }
    for node in &cluster.stage.plan.nodes {
        let log = cluster.agent_log(node);
        assert!(!log.contains(secret), "{log}");
    }
}
