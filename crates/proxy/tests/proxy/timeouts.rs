//! Query, transaction and idle timeouts.

use std::time::Instant;

use crate::harness::{Harness, WAIT_TIMEOUT, refused, run_test, table, wait_until_closed};

const LINES: &str = r#"
admin.users = ["boss"]
[timeouts]
client_idle_s = 0
[[database]]
name = "queries"
dbname = "postgres"
timeouts = { query_s = 1.5 }
[[database]]
name = "waits"
dbname = "postgres"
pool_size = 1
timeouts = { query_s = 0.3 }
[[database]]
name = "idle"
dbname = "postgres"
pool_size = 1
timeouts = { client_idle_s = 0.3 }
[[database]]
name = "open"
dbname = "postgres"
timeouts = { idle_transaction_s = 1.5 }
[[database]]
name = "long"
dbname = "postgres"
timeouts = { transaction_s = 1.5 }
[[database]]
name = "*"
[[user]]
name = "patient"
timeouts = { query_s = 0, transaction_s = 0, idle_transaction_s = 0, client_idle_s = 0 }
"#;

async fn start_harness() -> Harness {
    let harness = Harness::open(LINES, |_| {}).await;
    let anybody = harness.client("postgres", "postgres").await;
    anybody.batch_execute("create role patient login superuser").await.unwrap();
    harness
}

/// The number of backends whose current statement contains `words`.
async fn running(harness: &Harness, words: &str) -> usize {
    let look = harness.client("postgres", "postgres").await;
    let text = format!(
        "select pid from pg_stat_activity where state = 'active' and query like '%{words}%' \
         and pid <> pg_backend_pid()"
    );
    table(&look, &text).await.rows.len()
}

#[test]
fn query_timeout_disconnects_the_client_and_cancels_the_query() {
    run_test(async {
        let harness = start_harness().await;
        let client = harness.client("postgres", "queries").await;
        // The timeout applies to each query, not to their sum.
        for _ in 0..40 {
            client.simple_query("select pg_sleep(0.05)").await.unwrap();
        }
        let (code, words) = refused(&client, "select pg_sleep(600)").await;
        assert_eq!(code, "57014", "{words}");
        assert!(words.contains("query timeout"), "{words}");
        wait_until_closed(&client).await;
        let begun = Instant::now();
        while running(&harness, "pg_sleep(600)").await > 0 {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "the query was not canceled");
        }
        let patient = harness.client("patient", "queries").await;
        patient.simple_query("select pg_sleep(2)").await.unwrap();
    });
}

#[test]
fn each_request_of_a_transaction_block_has_its_own_time_limit() {
    run_test(async {
        let harness = start_harness().await;
        let client = std::sync::Arc::new(harness.client("postgres", "queries").await);
        client.batch_execute("begin").await.unwrap();
        let mut pipeline = tokio::task::JoinSet::new();
        for client in std::iter::repeat_n(client.clone(), 40) {
            pipeline.spawn(async move { client.batch_execute("select pg_sleep(0.05)").await.unwrap() });
        }
        pipeline.join_all().await;
        assert_eq!(refused(&client, "select pg_sleep(600)").await.0, "57014");
    });
}

#[test]
fn query_timeout_includes_the_wait_for_a_server() {
    run_test(async {
        let harness = start_harness().await;
        let patient = harness.client("patient", "waits").await;
        patient.simple_query("select 1").await.unwrap();
        let holder = harness.client("postgres", "waits").await;
        let waiting = harness.client("postgres", "waits").await;
        holder.batch_execute("begin").await.unwrap();
        let (code, words) = refused(&waiting, "select 1").await;
        assert_eq!((code.as_str(), words.contains("query_timeout")), ("57014", true), "{words}");
        wait_until_closed(&waiting).await;
        // The query timeout does not apply to an idle transaction.
        holder.batch_execute("commit").await.unwrap();
    });
}

#[test]
fn long_and_idle_transactions_time_out() {
    run_test(async {
        let harness = start_harness().await;
        for (database, code, words) in [
            ("open", "25P03", "terminating connection due to idle-in-transaction timeout"),
            ("long", "25P04", "terminating connection due to transaction timeout"),
        ] {
            let patient = harness.client("patient", database).await;
            patient.batch_execute("begin").await.unwrap();
            let direct = harness.postgres.wait_until_client().await;
            direct.batch_execute(&format!("create table {database}(n int)")).await.unwrap();
            let client = harness.client("postgres", database).await;
            client.batch_execute(&format!("begin; insert into {database} values (1)")).await.unwrap();
            wait_until_closed(&client).await;
            // The transaction was rolled back, and the user without a timeout is still connected.
            patient.batch_execute("commit").await.unwrap();
            assert!(table(&patient, &format!("select * from {database}")).await.rows.is_empty());
            let output = harness.read_until_closed("postgres", database, "begin").await;
            assert!(output.contains(code) && output.contains(words), "{output}");
        }
        // A transaction that does something is not idle.
        let client = harness.client("postgres", "open").await;
        client.batch_execute("begin").await.unwrap();
        for _ in 0..20 {
            client.simple_query("select pg_sleep(0.1)").await.unwrap();
        }
        client.batch_execute("commit").await.unwrap();
        // The transaction timeout also applies to a single autocommit statement.
        let client = harness.client("postgres", "long").await;
        assert_eq!(refused(&client, "select pg_sleep(600)").await.0, "25P04");
    });
}

#[test]
fn idle_timeout_disconnects_the_client_but_keeps_the_server_connection() {
    run_test(async {
        let harness = start_harness().await;
        let patient = harness.client("patient", "idle").await;
        let output = harness.read_until_closed("postgres", "idle", "select 1").await;
        assert!(output.contains("57P05") && output.contains("idle-session timeout"), "{output}");
        patient.simple_query("select 1").await.unwrap();
        let boss = harness.console("boss").await;
        assert_eq!(table(&boss, "show pools").await.number("user", "postgres", "sv_idle"), 1);
    });
}
