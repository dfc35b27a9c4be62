//! Tests that session state created inside a SQL function stays with the client that called it.

use crate::cluster::TestCluster;
use crate::harness::{Harness, run_test, table, wait_until, wait_until_some};
use crate::semantics::{ONE_SERVER, run, two_clients, value};

const SCHEMA: &str = "
    CREATE FUNCTION take() RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_lock(1)';
    CREATE FUNCTION give() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_unlock_all()';
    CREATE FUNCTION \"Nested\"() RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN take(); END';
    CREATE FUNCTION standard() RETURNS bool RETURN pg_try_advisory_lock(1);
    CREATE PROCEDURE dynamic() LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SELECT take()'; END$$;
    CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END';
    CREATE VIEW direct AS SELECT pg_try_advisory_lock(1);
    CREATE VIEW inner_view AS SELECT take();
    CREATE VIEW outer_view AS TABLE inner_view;
    CREATE TABLE with_default (taken bool DEFAULT take());
    CREATE TABLE parent (id int PRIMARY KEY);
    CREATE TABLE child (id int REFERENCES parent ON DELETE CASCADE);
    INSERT INTO parent VALUES (1);
    INSERT INTO child VALUES (1);
    CREATE FUNCTION on_delete() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM take(); RETURN NULL; END';
    CREATE TRIGGER t AFTER DELETE ON child FOR EACH ROW EXECUTE FUNCTION on_delete();";

#[test]
fn advisory_lock_taken_indirectly_excludes_other_clients() {
    test_support::require_postgres!(14);
    run_test(async {
        let harness = Harness::open(ONE_SERVER, |_| {}).await;
        run(&harness.postgres.wait_until_client().await, &[SCHEMA]).await;
        let ((holder, other), console) = (two_clients(&harness).await, harness.console("boss").await);
        for text in [
            "SELECT * FROM outer_view",
            "SELECT * FROM direct",
            "SELECT public.take()",
            "SELECT \"Nested\"()",
            "SELECT standard()",
            "CALL dynamic()",
            "INSERT INTO with_default DEFAULT VALUES",
            "DELETE FROM parent",
            "BEGIN; SELECT take(); ROLLBACK",
            "SELECT run('SELECT pg_advisory' || '_lock(1)')",
            "CREATE FUNCTION new(n int) RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_lock(n)'; SELECT new(1)",
            "CREATE OPERATOR ### (FUNCTION = new, RIGHTARG = int); SELECT ### 1",
            "SELECT ### 1",
        ] {
            run(&holder, &[text]).await;
            assert_eq!(value(&other, "SELECT take()").await, "f", "{text}");
            run(&holder, &["SELECT give()"]).await;
            wait_until(&console, "SHOW PINS", |pins| pins.rows.is_empty()).await;
        }
    });
}

#[test]
fn a_lock_that_the_proxy_cannot_see_is_not_passed_to_the_next_client() {
    run_test(async {
        let harness = Harness::open(ONE_SERVER, |_| {}).await;
        let (first, next) = two_clients(&harness).await;
        run(&first, &["SELECT query_to_xml('SELECT pg_try_advisory' || '_lock(1)', true, true, '')"]).await;
        assert_eq!(value(&next, "SELECT pg_advisory_unlock(1)").await, "f");
    });
}

#[test]
fn settings_changed_by_functions_and_triggers_stay_with_their_client() {
    test_support::require_postgres!(14);
    run_test(async {
        let cluster =
            TestCluster::open("threads = 1\npool.size = 1\npool.resolve_autocommit = true", |_| {}).await;
        let (client, other) = (cluster.client(cluster.write).await, cluster.client(cluster.write).await);
        let (admin, console) = (cluster.servers[0].wait_until_client().await, cluster.console().await);
        let tenant = "SELECT current_setting('app.tenant', true)";
        run(&client, &["CREATE TABLE visits (who text)", "INSERT INTO visits VALUES ('')"]).await;
        // Create the function directly on the server, so that it is missing from the catalog that the proxy
        // has just cached.
        run(
            &admin,
            &["CREATE FUNCTION enter(t text) RETURNS text RETURN set_config('app.tenant', t, false)"],
        )
        .await;
        let trigger = "CREATE FUNCTION visit() RETURNS trigger LANGUAGE plpgsql \
            AS 'BEGIN PERFORM enter(NEW.who); RETURN NEW; END'; \
            CREATE TRIGGER t BEFORE INSERT ON visits FOR EACH ROW EXECUTE FUNCTION visit()";
        for (texts, expected) in [
            (&["SELECT enter('a')"][..], "a"),
            (&["BEGIN", "SELECT enter('b')", "COMMIT"], "b"),
            (&["BEGIN", "SELECT enter('c')", "ROLLBACK"], "b"),
            (&["UPDATE visits SET who = set_config('app.tenant', 'd', false)"], "d"),
            (&[trigger, "INSERT INTO visits VALUES ('e')"], "e"),
        ] {
            run(&client, texts).await;
            assert_eq!(value(&other, tenant).await, "", "{texts:?}");
            assert_eq!(value(&client, tenant).await, expected);
            assert!(table(&console, "SHOW PINS").await.rows.is_empty());
        }
    });
}

#[test]
fn stateful_builtin_and_extension_functions_pin_the_client() {
    run_test(async {
        let harness = Harness::open(ONE_SERVER, |_| {}).await;
        run(&harness.postgres.wait_until_client().await, &["CREATE EXTENSION dblink"]).await;
        let link =
            format!("SELECT dblink_connect('host=127.0.0.1 port={} user=postgres')", harness.postgres.port);
        for text in
            [&link, "SELECT setseed(0.5)", "SELECT pg_create_physical_replication_slot('s', false, true)"]
        {
            let (client, other) = two_clients(&harness).await;
            let own = value(&client, &format!("SELECT pg_backend_pid() FROM ({text}) AS called")).await;
            assert_ne!(value(&other, "SELECT pg_backend_pid()").await, own, "{text}");
            assert_eq!(value(&client, "SELECT pg_backend_pid()").await, own, "{text}");
        }
    });
}

#[test]
fn stateless_functions_and_local_settings_cause_no_session_state_query() {
    test_support::require_postgres!(14);
    run_test(async {
        let harness = Harness::open(ONE_SERVER, |_| {}).await;
        let twice = "CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql AS 'SELECT 2 * n'";
        run(&harness.postgres.wait_until_client().await, &[SCHEMA, twice]).await;
        let client = harness.client("postgres", "postgres").await;
        run(&client, &["SELECT * FROM child", "SELECT twice(1)"]).await;
        run(&client, &["BEGIN", "SELECT set_config('app.tenant', '1', true)", "COMMIT", "SELECT 1"]).await;
        let log = harness.postgres.log();
        assert!(
            !["pg_my_temp_schema", "pg_settings", "'advisory'", "ERROR"]
                .iter()
                .any(|word| log.contains(word)),
            "{log}"
        );
    });
}

#[test]
fn changed_definitions_are_read_once_for_all_roles_and_threads() {
    run_test(async {
        let harness = Harness::open("pool.size = 2", |_| {}).await;
        let admin = harness.postgres.wait_until_client().await;
        let large = "DO $$BEGIN FOR n IN 1..2000 LOOP \
            EXECUTE format('CREATE FUNCTION f%s() RETURNS int LANGUAGE sql AS %L', n, 'SELECT 1'); END LOOP; END$$";
        run(&admin, &[large, "CREATE USER other"]).await;
        let readings = || harness.postgres.log().matches("WITH routine AS").count();
        let mut calls = tokio::task::JoinSet::new();
        for user in ["postgres", "other"].repeat(4) {
            let client = harness.client(user, "postgres").await;
            calls.spawn(async move {
                run(&client, &["SELECT f1()", "SELECT 1"]).await;
                client
            });
        }
        let clients = calls.join_all().await;
        assert_eq!(readings(), 1);
        run(
            &admin,
            &["CREATE OR REPLACE FUNCTION f1() RETURNS int LANGUAGE sql AS 'SET app.seen = yes; SELECT 1'"],
        )
        .await;
        let is_tracked = async || {
            for client in &clients {
                run(client, &["SELECT f1()"]).await;
            }
            for client in &clients {
                if value(client, "SELECT current_setting('app.seen', true)").await != "yes" {
                    return None;
                }
            }
            Some(())
        };
        wait_until_some("the new definition is not used", is_tracked).await;
        assert_eq!(readings(), 2);
    });
}

#[test]
fn without_tracking_no_definition_is_read_and_session_mode_keeps_the_state() {
    run_test(async {
        let harness = Harness::open("pool.track_functions = false\npool.mode = 'session'", |_| {}).await;
        let (client, other) = two_clients(&harness).await;
        run(
            &client,
            &["CREATE FUNCTION enter() RETURNS void LANGUAGE sql AS 'SET app.seen = yes'", "SELECT enter()"],
        )
        .await;
        for (client, expected) in [(&other, ""), (&client, "yes")] {
            assert_eq!(value(client, "SELECT current_setting('app.seen', true)").await, expected);
        }
        assert!(!harness.postgres.log().contains("pg_rewrite"));
    });
}
