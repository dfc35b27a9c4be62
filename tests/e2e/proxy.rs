//! What the proxy's clients see during switchovers, failovers and a proxy shutdown.

use fault_matrix::fault;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls};

use crate::harness::{TestCluster, WAIT_TIMEOUT, end_without_client_errors, run_test, tanist, wait_until};

/// A client that never reconnects, so any disconnection fails the test.
pub async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

pub async fn rows(client: &Client) -> i64 {
    client.query_one("SELECT count(*) FROM kept", &[]).await.unwrap().get(0)
}

#[test]
fn switchover_behind_the_proxy_causes_no_client_error() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-switchover").await;
        cluster.full_load().await;
        let idle = client(&cluster.stage.document().write_url).await;
        idle.batch_execute("CREATE TABLE kept (n int)").await.unwrap();
        let prepared = idle.prepare("INSERT INTO kept VALUES ($1)").await.unwrap();
        idle.execute("SELECT set_config('app.name', 'kept', false)", &[]).await.unwrap();
        idle.batch_execute("LISTEN jobs").await.unwrap();
        for command in [&["status"][..], &["switchover", "--dry-run"]] {
            wait_until(
                || tanist(&cluster, command).contains("listens for notifications"),
                "the pin is listed",
            )
            .await;
        }
        idle.batch_execute("UNLISTEN jobs").await.unwrap();
        for n in 0..2 {
            cluster.hand_over().await;
            idle.execute(&prepared, &[&n]).await.unwrap();
            cluster.writes_flow().await;
            cluster.whole().await;
        }
        assert_eq!(rows(&idle).await, 2);
        let name: String = idle.query_one("SELECT current_setting('app.name')", &[]).await.unwrap().get(0);
        assert_eq!(name, "kept", "a setting follows its client");
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn failover_behind_the_proxy_aborts_only_open_transactions() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-lost").await;
        cluster.full_load().await;
        let url = cluster.stage.document().write_url;
        let (idle, open) = (client(&url).await, client(&url).await);
        idle.batch_execute("CREATE TABLE kept (n int)").await.unwrap();

        open.batch_execute("BEGIN; INSERT INTO kept VALUES (1)").await.unwrap();
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        assert!(fault::kill_postmaster(&cluster.stage, &leader));
        cluster.next_term(term).await;
        assert_eq!(rows(&idle).await, 0, "what was not committed is gone");
        let refused = open.batch_execute("INSERT INTO kept VALUES (2)").await.unwrap_err();
        assert_eq!(refused.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{refused}");
        let refused = open.batch_execute("INSERT INTO kept VALUES (3)").await.unwrap_err();
        assert_eq!(refused.code(), Some(&SqlState::IN_FAILED_SQL_TRANSACTION), "{refused}");
        open.batch_execute("COMMIT").await.unwrap();
        assert_eq!(rows(&idle).await, 0, "a COMMIT of what is gone commits nothing");
        open.batch_execute("BEGIN; INSERT INTO kept VALUES (4); COMMIT").await.unwrap();
        assert_eq!(rows(&idle).await, 1, "on the same connection");

        cluster.whole().await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        fault::kill_node(&cluster.stage, &leader);
        cluster.next_term(term).await;
        assert_eq!(rows(&idle).await, 1);
        cluster.stage.start(&leader).unwrap();
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn a_statement_that_crashes_its_server_is_run_on_two_servers_at_most() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-crashes").await;
        let asker = client(&cluster.stage.document().write_url).await;
        // Each execution appends a line to the file, then kills its backend as the OOM killer would.
        let runs = cluster.stage.plan.dir.join("runs");
        std::fs::write(&runs, "").unwrap();
        std::fs::set_permissions(&runs, std::os::unix::fs::PermissionsExt::from_mode(0o666)).unwrap();
        let program = format!("echo >>{}; kill -KILL %s", runs.display());
        let crash = format!(
            "CREATE FUNCTION crash() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
                 EXECUTE format('COPY (SELECT) TO PROGRAM ''{program}''', pg_backend_pid()); END $$;
             CREATE VIEW deadly AS SELECT crash()::text"
        );
        asker.batch_execute(&crash).await.unwrap();
        let answer = tokio::time::timeout(WAIT_TIMEOUT, asker.simple_query("SELECT * FROM deadly")).await;
        let error = answer.expect("it is run again and again").unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE), "{error:?}");
        asker.simple_query("SELECT 1").await.unwrap();
        assert_eq!(std::fs::read_to_string(&runs).unwrap().lines().count(), 2);
        cluster.writes_flow().await;
        cluster.end().await;
    });
}

pub async fn readers_go_to_standbys_and_wrong_passwords_are_rejected(cluster: &TestCluster) {
    let document = cluster.stage.document();
    let reader = client(&document.read_url).await;
    for _ in 0..20 {
        let row = reader.query_one("SELECT pg_is_in_recovery()", &[]).await.unwrap();
        assert!(row.get::<_, bool>(0), "a reader was sent to the leader while replicas were there");
    }
    let wrong = document.write_url.replace("postgres:", "postgres:x");
    for url in [wrong.clone(), wrong.replace("//postgres:", "//nobody:")] {
        let refused = tokio_postgres::connect(&url, NoTls).await.err().expect("a wrong password");
        assert_eq!(refused.code(), Some(&SqlState::INVALID_PASSWORD), "{refused}");
    }
}

#[test]
fn proxy_drains_open_transactions_on_sigterm() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("proxy-end").await;
        let url = cluster.stage.document().write_url;
        let (idle, open) = (client(&url).await, client(&url).await);
        open.batch_execute("CREATE TABLE kept (n int); BEGIN; INSERT INTO kept VALUES (1)").await.unwrap();
        let proxy = cluster.stage.proxy_pid().unwrap();
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(proxy), nix::sys::signal::Signal::SIGTERM).unwrap();
        wait_until(|| idle.is_closed(), "the end of an idle connection").await;
        open.batch_execute("INSERT INTO kept VALUES (2)").await.unwrap();
        open.batch_execute("COMMIT").await.unwrap();
        wait_until(|| open.is_closed(), "the end of the connection").await;
        wait_until(|| cluster.stage.proxy_pid().is_none(), "the end of the proxy").await;
        cluster.stage.start_proxy().unwrap();
        assert_eq!(rows(&client(&url).await).await, 2);
        cluster.writes_flow().await;
        cluster.end().await;
    });
}
