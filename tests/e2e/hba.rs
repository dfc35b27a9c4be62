//! The cluster's `pg_hba.conf` rules on the ports of a standalone proxy and of a member's proxy.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;
use tokio_postgres::{Config, NoTls};

use crate::harness::{
    TestCluster, end_without_client_errors, local_sql, run_test, tanist, wait_until, wait_until_async,
};
use crate::shutdown::add_local_proxy;

/// Logs in as `clerk` from 127.0.0.`host`. Returns "admitted" or the error.
async fn log_in(port: u16, host: u8, database: &str) -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 0, host), 0).into()).unwrap();
    let stream = socket.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await.unwrap();
    let mut config = Config::new();
    let connected = config.user("clerk").password("clerk").dbname(database).connect_raw(stream, NoTls).await;
    connected.err().map_or("admitted".to_string(), |error| format!("{error:?}"))
}

#[test]
fn proxies_apply_hba_rules_to_the_client_address() {
    run_test(async {
        let cluster = TestCluster::begin_behind_proxy("hba").await;
        let member = cluster.standby().await;
        let (local, _) = add_local_proxy(&cluster, &member).await;
        let ports = [cluster.stage.plan.proxy.unwrap().write, local];
        let expect = async |host, database, outcome: &str| {
            for port in ports {
                let is_so = async || log_in(port, host, database).await.contains(outcome);
                wait_until_async(is_so, &format!("'{outcome}' for 127.0.0.{host}, {database}")).await;
            }
        };
        let hba = |words: &[&str]| tanist(&cluster, &[&["settings", "hba"], words].concat());
        let roles = "CREATE ROLE staff; CREATE ROLE tills IN ROLE staff; \
                     CREATE ROLE clerk LOGIN PASSWORD 'clerk' IN ROLE tills";
        local_sql(&cluster, &cluster.leader().await, roles);
        expect(2, "postgres", "admitted").await;
        tanist(&cluster, &["settings", "set", "proxy.database.alias.dbname=postgres"]);

        hba(&["add", "host postgres +staff 127.0.0.2/32 reject"]);
        hba(&["add", "host all +pg_monitor,/^nobody 127.0.0.3/32 reject"]);
        hba(&["add", "host all clerk 127.0.0.4/32 ident"]);
        expect(4, "postgres", "TAN0821").await;
        expect(2, "postgres", "rejects connection").await;
        expect(2, "postgres@ro", "rejects connection").await;
        expect(2, "template1", "admitted").await;
        expect(3, "postgres", "admitted").await;
        wait_until_async(async || log_in(local, 2, "alias").await.contains("rejects"), "the alias").await;
        assert!(hba(&[]).ends_with("host  all          all  all  scram-sha-256\n"), "{}", hba(&[]));

        hba(&["add", "host all all 127.0.0.1/32 scram-sha-256"]);
        hba(&["catch-all", "off"]);
        expect(5, "postgres", "rejects connection").await;
        hba(&["add", "host all clerk 127.0.0.5/32 scram-sha-256"]);
        expect(5, "postgres", "admitted").await;
        expect(3, "postgres", "rejects connection").await;
        let listed = hba(&[]);
        assert!(listed.contains("tanist_replication") && listed.ends_with("# catch-all off\n"), "{listed}");
        expect(3, "x\nforged\u{1b}", "rejects connection").await;
        let file = cluster.stage.plan.node_dir(&member).join("tanist.log");
        let log = || std::fs::read_to_string(&file).unwrap();
        wait_until(|| log().contains("forged"), "the refusal in the log").await;
        assert!(!log().contains("\nforged") && !log().contains('\u{1b}'), "{}", log());
        tanist(&cluster, &["settings", "set", "proxy.auth.ignore_cluster_hba=true"]);
        wait_until_async(
            async || log_in(local, 3, "postgres").await == "admitted",
            "a proxy without the rules",
        )
        .await;
        tanist(&cluster, &["settings", "set", "proxy.auth.ignore_cluster_hba=false"]);
        expect(3, "postgres", "rejects connection").await;
        hba(&["catch-all", "on"]);
        expect(3, "postgres", "admitted").await;
        end_without_client_errors(cluster).await;
    });
}
