//! Settings made by a database's `connect_query`.

use tokio_postgres::Client;

use crate::harness::{Harness, code_and_message, connect, run_test, table, wait_until};

const LINES: &str = r#"
admin.users = ["boss"]
[[database]]
name = "shop"
dbname = "postgres"
pool_size = 1
connect_query = "SET work_mem = '7MB'; SET app.kind = 'shop'"
[[database]]
name = "kept"
dbname = "postgres"
mode = "session"
pool_size = 1
connect_query = "SET work_mem = '7MB'; SET app.kind = 'shop'"
[[database]]
name = "wrong"
dbname = "postgres"
connect_query = "SELECT nonsense"
[[database]]
name = "open"
dbname = "postgres"
connect_query = "BEGIN"
"#;

async fn assert_settings(client: &Client, work_mem: &str, kind: &str) {
    let text = "SELECT current_setting('work_mem'), current_setting('app.kind')";
    let found = table(client, text).await.rows;
    assert_eq!(found, [[Some(work_mem.to_string()), Some(kind.to_string())]]);
}

#[test]
fn connect_query_settings_survive_changes_by_other_clients() {
    run_test(async {
        let harness = Harness::open(LINES, |_| {}).await;
        let (one, two) = (harness.client("postgres", "shop").await, harness.client("postgres", "shop").await);
        assert_settings(&one, "7MB", "shop").await;
        one.batch_execute("SET work_mem = '9MB'").await.unwrap();
        assert_settings(&two, "7MB", "shop").await;
        assert_settings(&one, "9MB", "shop").await;
        one.batch_execute("RESET work_mem").await.unwrap();
        assert_settings(&one, "7MB", "shop").await;
        one.batch_execute("SET app.kind = 'own'; SET jit = off").await.unwrap();
        assert_settings(&two, "7MB", "shop").await;
        assert_settings(&one, "7MB", "own").await;
        // `DISCARD ALL` leaves a custom setting empty, as on a direct connection.
        one.batch_execute("DISCARD ALL").await.unwrap();
        assert_settings(&one, "7MB", "").await;
        assert_settings(&two, "7MB", "shop").await;
        let runs = || harness.postgres.log().matches("SET app.kind = 'shop'").count();
        assert_eq!(runs(), 1, "once on each connection");
        let boss = harness.console("boss").await;
        boss.batch_execute("RECONNECT shop").await.unwrap();
        assert_settings(&two, "7MB", "shop").await;
        assert_eq!(runs(), 2);
    });
}

#[test]
fn connect_query_settings_are_restored_after_a_session_reset() {
    run_test(async {
        let harness = Harness::open(LINES, |_| {}).await;
        let boss = harness.console("boss").await;
        let first = harness.client("postgres", "kept").await;
        let pid = table(&first, "SELECT pg_backend_pid()").await.rows;
        first.batch_execute("SET work_mem = '9MB'; RESET app.kind").await.unwrap();
        assert_settings(&first, "9MB", "").await;
        drop(first);
        wait_until(&boss, "show pools", |t| t.number("database", "kept", "sv_idle") == 1).await;
        let second = harness.client("postgres", "kept").await;
        assert_eq!(table(&second, "SELECT pg_backend_pid()").await.rows, pid);
        assert_settings(&second, "7MB", "shop").await;
    });
}

#[test]
fn failing_connect_query_rejects_the_login() {
    run_test(async {
        let harness = Harness::open(&format!("hold.timeout_s = 1\n{LINES}"), |_| {}).await;
        let (code, words) =
            code_and_message(&connect(harness.port, "postgres", "wrong").await.err().unwrap());
        assert!(code != "00000" && words.contains("connect_query: column \"nonsense\""), "{code} {words}");
        assert!(
            connect(harness.port, "postgres", "open").await.is_err(),
            "its clients would be in a transaction"
        );
        harness.client("postgres", "shop").await.batch_execute("SELECT 1").await.unwrap();
    });
}
