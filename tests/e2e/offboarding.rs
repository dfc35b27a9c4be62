//! What removes a person from PostgreSQL also removes their idle clients from a trusted proxy.

use tokio_postgres::Client;

use crate::harness::{TestCluster, end_without_client_errors, local_sql, run_test, tanist, wait_until};
use crate::sessions::log_in;
use crate::shutdown::add_local_proxy;

const BACKENDS: &str = "FROM pg_stat_activity WHERE usename = 'Café app'";

/// Terminates a user's backends on the primary, of which there must be one, and waits until they have exited.
pub async fn terminate_backends(cluster: &TestCluster, user: &str) {
    let (primary, own) = (cluster.leader().await, format!("FROM pg_stat_activity WHERE usename = '{user}'"));
    let pids = local_sql(
        cluster,
        &primary,
        &format!("SELECT array_agg(pid) FILTER (WHERE pg_terminate_backend(pid)) {own}"),
    );
    let remaining = format!("SELECT count(*) {own} AND pid = ANY ('{pids}')");
    wait_until(|| local_sql(cluster, &primary, &remaining) == "0", "the backends to exit").await;
}

async fn refusal(client: &Client) -> String {
    format!("{:?}", client.batch_execute("CREATE TEMP TABLE t ()").await.unwrap_err())
}

#[test]
fn termination_disconnects_exactly_the_clients_that_could_not_log_in_again() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("offboarding").await;
        let (primary, standby) = (cluster.leader().await, cluster.standby().await);
        tanist(
            &cluster,
            &["settings", "set", "proxy.application_name_add_host=true", "proxy.pool.idle_timeout_s=1"],
        );
        let (_, url) = add_local_proxy(&cluster, &standby).await;
        let admin = |sql: &str| local_sql(&cluster, &primary, sql);
        let terminate = async || terminate_backends(&cluster, "Café app").await;

        admin("CREATE USER \"Café app\" PASSWORD 'leaked'");
        let thief = log_in(&url, "leaked").await.unwrap();
        admin("ALTER USER \"Café app\" PASSWORD 'new'");
        let owner = log_in(&url, "new").await.unwrap();
        let name: String = thief.query_one("SHOW application_name", &[]).await.unwrap().get(0);
        let address = name.strip_prefix("app - ").unwrap();
        let has_outlasted_timeout =
            format!("SELECT bool_or(state_change < now() - interval '3 s') {BACKENDS}");
        wait_until(|| admin(&has_outlasted_timeout) == "t", "a backend for the idle clients").await;
        terminate().await;
        assert!(refusal(&thief).await.contains("TAN0858"));
        owner.batch_execute("SELECT 1").await.unwrap();
        let log = || cluster.agent_log(&standby);
        for words in [["connection authorized", "scram-sha-256"], ["disconnection", "Café app"]] {
            let is_entry =
                |line: &str| line.contains(address) && words.iter().all(|word| line.contains(word));
            wait_until(|| log().lines().any(is_entry), words[0]).await;
        }

        admin("ALTER USER \"Café app\" PASSWORD NULL");
        terminate().await;
        assert!(refusal(&owner).await.contains("TAN0858"));

        admin("ALTER USER \"Café app\" PASSWORD 'third'");
        let idle = log_in(&url, "third").await.unwrap();
        idle.batch_execute("SELECT 1").await.unwrap();
        let is_warm = || local_sql(&cluster, &standby, &format!("SELECT count(*) {BACKENDS}")) != "0";
        wait_until(is_warm, "a warm connection").await;
        admin("ALTER USER \"Café app\" NOLOGIN");
        terminate().await;
        wait_until(|| !is_warm(), "the warm connections to close").await;
        cluster.hand_over().await;
        assert!(refusal(&idle).await.contains("not permitted to log in"));
        end_without_client_errors(cluster).await;
    });
}
