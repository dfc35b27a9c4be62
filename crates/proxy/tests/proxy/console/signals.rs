//! Signals and shutdown modes.

use nix::sys::signal::Signal::{SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use tokio_postgres::{Client, NoTls};

use super::process::{ProxyProcess, value};
use crate::harness::{
    Postgres, code_and_message, refused, run_proxy, run_test, wait_until, wait_until_closed, wait_until_some,
};

async fn ini(postgres: &Postgres) -> ProxyProcess {
    let server = format!("host=127.0.0.1 port={} dbname=postgres", postgres.port);
    let lines = format!("[databases]\nshop = {server}\nsessions = {server} pool_mode=session");
    ProxyProcess::ini(postgres.dir.path(), &lines).await
}

async fn toml(postgres: &Postgres) -> ProxyProcess {
    let lines = format!(
        "server = [{{ address = \"{}\" }}]\ndatabase = [{{ name = \"shop\", dbname = \"postgres\" }}]",
        postgres.address()
    );
    ProxyProcess::toml(postgres.dir.path(), &lines).await
}

async fn in_transaction(proxy: &ProxyProcess) -> Client {
    let client = proxy.client("shop").await;
    client.batch_execute("begin; insert into t values (1)").await.unwrap();
    client
}

/// Runs a test with a server that has the table `t`, and checks how many rows were committed.
fn check(committed: &str, test: impl AsyncFnOnce(&Postgres)) {
    run_test(async {
        let postgres = Postgres::start();
        let direct = postgres.wait_until_client().await;
        direct.batch_execute("create table t (x int)").await.unwrap();
        test(&postgres).await;
        assert_eq!(value(&direct, "select count(*) from t").await, committed);
    });
}

#[test]
fn shutdown_in_wait_for_servers_mode_lets_transactions_and_sessions_finish() {
    check("4", async |postgres| {
        for (proxy, by_signal) in
            [(ini(postgres).await, true), (toml(postgres).await, true), (ini(postgres).await, false)]
        {
            let (busy, idle) = (in_transaction(&proxy).await, proxy.client("shop").await);
            if by_signal {
                proxy.signal(SIGINT);
            } else {
                proxy.console().await.batch_execute("shutdown wait_for_servers").await.unwrap();
            }
            proxy.wait_until_not_listening().await;
            wait_until_closed(&idle).await;
            busy.batch_execute("commit").await.unwrap();
            proxy.wait_until_exited().await;
        }
        // In session mode, a client releases its server only when it disconnects.
        let proxy = ini(postgres).await;
        let (session, idle) = (proxy.client("sessions").await, proxy.client("shop").await);
        session.batch_execute("select 1").await.unwrap();
        proxy.signal(SIGINT);
        wait_until_closed(&idle).await;
        session.batch_execute("insert into t values (1)").await.unwrap();
        drop(session);
        proxy.wait_until_exited().await;
    });
}

#[test]
fn during_a_shutdown_queued_clients_are_disconnected_and_the_local_console_answers() {
    check("1", async |postgres| {
        let dir = postgres.dir.path();
        let server = format!("host=127.0.0.1 port={} dbname=postgres pool_size=1", postgres.port);
        let proxy =
            ProxyProcess::ini(dir, &format!("unix_socket_dir = DIR\n[databases]\nshop = {server}")).await;
        let open = async |host: &str, user: &str, database: &str| {
            let how = format!("host={host} port={} user={user} dbname={database}", proxy.port);
            let (client, connection) =
                tokio_postgres::connect(&how, NoTls).await.map_err(|e| code_and_message(&e).0)?;
            tokio::spawn(connection);
            Ok::<Client, String>(client)
        };
        let local = dir.to_str().unwrap();
        assert_eq!(open("127.0.0.1", "pgbouncer", "pgbouncer").await.err().unwrap(), "28000");
        let (queued, busy) = (proxy.client("shop").await, in_transaction(&proxy).await);
        let console = proxy.console().await;
        let ((code, _), ()) = tokio::join!(refused(&queued, "insert into t values (2)"), async {
            wait_until(&console, "show pools", |t| t.number("database", "shop", "cl_waiting") == 1).await;
            proxy.signal(SIGINT);
        });
        assert_eq!(code, "57P01");
        assert_eq!(open(local, "postgres", "shop").await.err().unwrap(), "57P03");
        open(local, "pgbouncer", "pgbouncer").await.unwrap().batch_execute("show pools").await.unwrap();
        // A successor can have the same port meanwhile, with another socket directory.
        let other = test_support::temp_dir();
        let other_dir = other.path().to_str().unwrap();
        run_proxy(&format!(
            "listen = ['127.0.0.1:{}']\nunix_socket.dir = '{other_dir}'\nauth.kind = 'trust'\nserver = [{{ address = '{}' }}]",
            proxy.port,
            postgres.address()
        ));
        for host in ["127.0.0.1", other_dir] {
            wait_until_some("no successor", async || open(host, "postgres", "postgres").await.ok()).await;
        }
        busy.batch_execute("commit").await.unwrap();
        proxy.wait_until_exited().await;
        assert!(!dir.join(format!(".s.PGSQL.{}", proxy.port)).exists());
    });
}

#[test]
fn sigterm_waits_for_idle_clients_with_an_ini_config_but_disconnects_them_with_toml() {
    check("3", async |postgres| {
        let proxy = ini(postgres).await;
        let (busy, idle) = (in_transaction(&proxy).await, proxy.client("shop").await);
        proxy.signal(SIGTERM);
        proxy.wait_until_not_listening().await;
        // The sleep spans several ticks, each of which could have disconnected the idle client.
        busy.batch_execute("select pg_sleep(0.3); commit").await.unwrap();
        idle.batch_execute("insert into t values (1)").await.unwrap();
        drop((busy, idle));
        proxy.wait_until_exited().await;

        let proxy = toml(postgres).await;
        let (busy, idle) = (in_transaction(&proxy).await, proxy.client("shop").await);
        proxy.signal(SIGTERM);
        wait_until_closed(&idle).await;
        proxy.signal(SIGTERM);
        busy.batch_execute("select pg_sleep(0.1); commit").await.unwrap();
        proxy.wait_until_exited().await;
    });
}

#[test]
fn sigquit_or_a_second_signal_shuts_down_immediately() {
    check("0", async |postgres| {
        for (is_ini, signals) in [
            (true, [SIGQUIT].as_slice()),
            (true, &[SIGINT, SIGINT]),
            (true, &[SIGTERM, SIGTERM]),
            (true, &[SIGTERM, SIGINT]),
            (false, &[SIGINT, SIGTERM]),
            (false, &[SIGTERM, SIGINT]),
            (false, &[SIGTERM, SIGQUIT]),
        ] {
            let proxy = if is_ini { ini(postgres).await } else { toml(postgres).await };
            let busy = in_transaction(&proxy).await;
            let begun = std::time::Instant::now();
            for signal in signals {
                proxy.signal(*signal);
                proxy.wait_until_not_listening().await;
            }
            proxy.wait_until_exited().await;
            assert!(begun.elapsed() < proxy::DRAIN_LIMIT, "{signals:?}");
            assert!(busy.batch_execute("commit").await.is_err(), "{signals:?}");
        }
    });
}

#[test]
fn sigusr1_pauses_and_sigusr2_resumes() {
    check("1", async |postgres| {
        let proxy = ini(postgres).await;
        let (console, client) = (proxy.console().await, proxy.client("shop").await);
        for signal in [SIGUSR2, SIGINT] {
            proxy.signal(SIGUSR1);
            wait_until(&console, "show pools", |t| t.number("database", "shop", "paused") == 1).await;
            wait_until(&console, "show servers", |t| t.rows.is_empty()).await;
            let (inserted, ()) = tokio::join!(client.batch_execute("insert into t values (1)"), async {
                wait_until(&console, "show pools", |t| t.number("database", "shop", "cl_waiting") == 1).await;
                proxy.signal(signal);
            });
            assert_eq!(inserted.is_ok(), signal == SIGUSR2);
        }
        proxy.wait_until_exited().await;
    });
}
