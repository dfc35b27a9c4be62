//! `tanist clients` finds and disconnects sessions on every proxy and server.

use api::proxies::clients::ClientList;
use nix::sys::signal::Signal;
use tokio_postgres::{Client, Config, NoTls};

use crate::harness::{TestCluster, local_sql, run_test, tanist, try_tanist, wait_until, wait_until_async};
use crate::shutdown::add_local_proxy;

const ROLE: &str = "o'Neil \u{1b}[2J";

async fn log_in(port: u16, user: &str, source: &str) -> Result<Client, tokio_postgres::Error> {
    log_in_with(port, user, "pw", source).await
}

async fn log_in_with(
    port: u16,
    user: &str,
    password: &str,
    source: &str,
) -> Result<Client, tokio_postgres::Error> {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(format!("{source}:0").parse().unwrap()).unwrap();
    let stream = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
    let (client, connection) =
        Config::new().user(user).password(password).dbname("postgres").connect_raw(stream, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

fn clients(cluster: &TestCluster, words: &[&str]) -> ClientList {
    serde_json::from_str(&tanist(cluster, &[&["clients", "--json", "--yes"], words].concat())).unwrap()
}

/// A frozen proxy is named, and refuses the client when it runs again.
async fn remove_behind_frozen_proxy(cluster: &TestCluster, port: u16) {
    tanist(cluster, &["settings", "set", "failure_detection_ms=10000", "trusted_proxies=proxy-1"]);
    let client = log_in(port, ROLE, "127.0.0.1").await.unwrap();
    client.batch_execute("SELECT 1").await.unwrap();
    let pid = cluster.stage.proxy_pid().unwrap();
    playground::processes::send(pid, Signal::SIGSTOP);
    local_sql(cluster, &cluster.leader().await, &format!("ALTER ROLE \"{ROLE}\" PASSWORD NULL"));
    // This selects no client, because the proxy may still receive the request later.
    let outcome = try_tanist(cluster, &["clients", "disconnect", "--yes", "--role", "nobody"]);
    crate::offboarding::terminate_backends(cluster, &ROLE.replace('\'', "''")).await;
    // The proxy wakes up without an agent, and only its connections can tell it what has happened.
    let status = cluster.stage.document();
    let signal_agents = |signal| {
        for node in &status.nodes {
            playground::processes::send(node.agent_pid.unwrap(), signal);
        }
    };
    let losses = || {
        std::fs::read_to_string(cluster.stage.plan.dir.join("proxy.log"))
            .unwrap()
            .matches("primary=None")
            .count()
    };
    let before = losses();
    signal_agents(Signal::SIGSTOP);
    playground::processes::send(pid, Signal::SIGCONT);
    wait_until(|| losses() > before, "the proxy to miss the agents").await;
    signal_agents(Signal::SIGCONT);
    assert!(outcome.unwrap_err().contains("TAN0860: clients may remain on proxy proxy-1."));
    let answer = format!("{:?}", client.batch_execute("SELECT 1").await);
    assert!(answer.contains("TAN0858"), "{answer}");
    wait_until(|| clients(cluster, &[]).unreachable.is_empty(), "the proxy to answer").await;
}

#[test]
fn exactly_the_selected_clients_are_listed_and_disconnected() {
    run_test(async {
        let mut cluster = TestCluster::begin("clients", 3).await;
        cluster.load.take().unwrap().finish().await;
        let primary = cluster.leader().await;
        let standby = cluster.standby().await;
        let admin = |sql: &str| local_sql(&cluster, &primary, sql);
        admin(&format!("CREATE USER \"{ROLE}\" PASSWORD 'pw'; CREATE USER other PASSWORD 'pw'"));
        let (member_port, _) = add_local_proxy(&cluster, &standby).await;
        let port = cluster.stage.plan.proxy.unwrap().write;
        let mut sessions = Vec::new();
        for port in [port, member_port, primary.postgres, standby.postgres] {
            for (user, source) in [(ROLE, "127.0.0.1"), (ROLE, "127.0.1.2"), ("other", "127.0.1.2")] {
                sessions.push(log_in(port, user, source).await.unwrap());
            }
        }
        sessions[1].batch_execute("LISTEN news").await.unwrap();
        let pid: i32 = sessions[1].query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
        wait_until(|| clients(&cluster, &["--role", ROLE]).clients.len() == 8, "the pools to have logged in")
            .await;
        let table = tanist(&cluster, &["clients"]);
        let pinned =
            table.lines().find(|line| line.ends_with(&format!("{pid} on {}", primary.name))).expect(&table);
        assert!(
            ["127.0.1.2:", "proxy-1", "listen"].iter().all(|word| pinned.to_lowercase().contains(word)),
            "{table}"
        );
        assert!(!table.contains('\u{1b}') && !table.contains("tanist"), "{table}");
        for words in [&[][..], &["--role", ""], &["--address", "app1"]] {
            let refusal = try_tanist(&cluster, &[&["clients", "disconnect", "--yes"], words].concat());
            assert!(refusal.unwrap_err().contains("TAN0616"));
        }

        let running = log_in(port, ROLE, "127.0.1.3").await.unwrap();
        let running =
            tokio::spawn(async move { running.batch_execute("DO 'BEGIN PERFORM pg_sleep(600); END'").await });
        let sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        wait_until(|| admin(sleepers) == "1", "the statement").await;
        assert!(clients(&cluster, &["disconnect", "--database", "template1"]).clients.is_empty());
        assert_eq!(
            clients(&cluster, &["disconnect", "--role", ROLE, "--address", "127.0.1.0/24"]).clients.len(),
            5
        );
        assert_eq!(admin(sleepers), "0");
        running.await.unwrap().unwrap_err();
        for (index, session) in sessions.iter().enumerate() {
            assert_eq!(session.batch_execute("SELECT 1").await.is_err(), index % 3 == 1, "session {index}");
        }
        clients(&cluster, &["disconnect", "--role", ROLE]);
        for (index, session) in sessions.iter().enumerate() {
            assert_eq!(session.batch_execute("SELECT 1").await.is_ok(), index % 3 == 2, "session {index}");
        }
        let history = tanist(&cluster, &["history", "--verbose"]);
        assert!(
            history.contains("\"127.0.1.0/24\": 5 disconnected") && !history.contains('\u{1b}'),
            "{history}"
        );

        admin("ALTER ROLE other RENAME TO tanist_user");
        clients(&cluster, &["disconnect", "--role", "tanist_user"]);
        sessions[2].batch_execute("SELECT 1").await.unwrap_err();
        let _connected = log_in(port, "tanist_user", "127.0.0.1").await.unwrap();
        remove_behind_frozen_proxy(&cluster, port).await;
        playground::processes::send(cluster.stage.proxy_pid().unwrap(), Signal::SIGKILL);
        let is_named = || tanist(&cluster, &["clients"]).contains("proxy proxy-1: it is stopped or cut off");
        wait_until(is_named, "the lost proxy").await;
        cluster.stage.start_proxy().unwrap();
        wait_until(|| !is_named(), "its successor").await;
    });
}

#[test]
fn an_md5_password_needs_a_trusted_proxy_and_can_be_replaced_without_a_disconnection() {
    run_test(async {
        let cluster = TestCluster::begin("md5", 1).await;
        let node = cluster.leader().await;
        let admin = |sql: &str| local_sql(&cluster, &node, sql);
        let connect = async || log_in(cluster.stage.plan.proxy.unwrap().write, "legacy", "127.0.1.2").await;
        admin("SET password_encryption = md5; CREATE USER legacy PASSWORD 'pw'");
        assert!(format!("{:?}", connect().await).contains("password authentication failed"));
        // The proxy's own address keeps the rule for SCRAM.
        tanist(&cluster, &["settings", "hba", "add", "host all all 127.0.1.0/24 md5"]);
        tanist(&cluster, &["settings", "set", "trusted_proxies=another"]);
        wait_until_async(async || format!("{:?}", connect().await).contains("TAN0859"), "the cause").await;
        tanist(&cluster, &["settings", "set", "trusted_proxies=proxy-1"]);
        wait_until_async(async || connect().await.is_ok(), "a login").await;
        let clients = [connect().await.unwrap(), connect().await.unwrap(), connect().await.unwrap()];
        crate::offboarding::terminate_backends(&cluster, "legacy").await;
        for client in &clients {
            client.batch_execute("SELECT 1").await.unwrap();
        }
        admin("ALTER USER legacy PASSWORD 'pw'");
        for statement in ["BEGIN; SELECT 1", "COMMIT"] {
            for client in &clients {
                client.batch_execute(statement).await.unwrap();
            }
        }
        let current = connect().await.unwrap();
        current.batch_execute("SELECT 1").await.unwrap();
        crate::offboarding::terminate_backends(&cluster, "legacy").await;
        assert!(format!("{:?}", clients[0].batch_execute("SELECT 1").await).contains("TAN0858"));
        current.batch_execute("SELECT 1").await.unwrap();
        for password in ["pw", "next", "pw"] {
            admin(&format!("SET password_encryption = md5; ALTER USER legacy PASSWORD '{password}'"));
            let port = cluster.stage.plan.proxy.unwrap().write;
            let client = log_in_with(port, "legacy", password, "127.0.1.2").await.unwrap();
            crate::offboarding::terminate_backends(&cluster, "legacy").await;
            client.batch_execute("SELECT 1").await.unwrap();
        }
    });
}
