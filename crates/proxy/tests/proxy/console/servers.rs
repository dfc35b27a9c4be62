//! Databases on several servers.

use super::process::{ProxyProcess, value};
use crate::harness::{Postgres, code_and_message, connect, run_test, table, wait_until_closed};

const PORT: &str = "show port";

async fn two_servers() -> [Postgres; 2] {
    let servers = [Postgres::start(), Postgres::start()];
    for server in &servers {
        server.wait_until_client().await;
    }
    servers
}

#[test]
fn each_database_stays_on_its_server_across_reloads() {
    run_test(async {
        let servers = two_servers().await;
        let [one, two] = [0, 1].map(|i| servers[i].port.to_string());
        let lines = |entries: &[(&str, &str)]| {
            let line = |(name, port): &(&str, &str)| {
                format!("{name} = host=127.0.0.1 port={port} dbname=postgres pool_size=1\n")
            };
            format!("[databases]\n{}", entries.iter().map(line).collect::<String>())
        };
        let proxy =
            ProxyProcess::ini(servers[0].dir.path(), &lines(&[("a", &one), ("postgres", &two)])).await;
        let (a, b, console) =
            (proxy.client("a").await, proxy.client("postgres").await, proxy.console().await);
        assert_eq!((value(&a, PORT).await, value(&b, PORT).await), (one.clone(), two.clone()));
        assert_eq!(
            table(&console, "show databases").await.find("name", "postgres", "port"),
            Some(two.clone())
        );

        // Reordering the databases and adding one does not affect existing connections.
        let pid = value(&b, "select pg_backend_pid()").await;
        proxy.reload(&lines(&[("postgres", &two), ("c", &two), ("a", &one)])).await.unwrap();
        assert_eq!((value(&a, PORT).await, value(&b, "select pg_backend_pid()").await), (one.clone(), pid));
        assert_eq!(value(&proxy.client("c").await, PORT).await, two);

        // An open transaction finishes on the previous server, also when only one server remains.
        b.batch_execute("begin").await.unwrap();
        proxy.reload(&lines(&[("a", &one), ("postgres", &one)])).await.unwrap();
        assert_eq!(value(&b, PORT).await, two);
        assert_eq!(table(&console, "show servers").await.find("port", &two, "close_needed").unwrap(), "1");
        b.batch_execute("commit").await.unwrap();
        console.batch_execute("wait_close").await.unwrap();
        assert_eq!(value(&b, PORT).await, one);

        // Clients of a removed database must not reach the database of the same name on the remaining server.
        proxy.reload(&lines(&[("a", &two)])).await.unwrap();
        wait_until_closed(&b).await;
        assert_eq!(
            code_and_message(&connect(proxy.port, "postgres", "postgres").await.unwrap_err()).0,
            "3D000"
        );
        assert_eq!(value(&a, PORT).await, two);
    });
}

#[test]
fn per_database_server_overrides_the_server_list() {
    run_test(async {
        let [common, own] = two_servers().await;
        let lines = format!(
            "server = [{{ address = \"{0}\" }}, {{ address = \"{0}\", replica = true }}]\n\
             database = [{{ name = \"*\" }}, {{ name = \"own\", dbname = \"postgres\", server = \"{1}\" }}]",
            common.address(),
            own.address()
        );
        let proxy = ProxyProcess::toml(own.dir.path(), &lines).await;
        for (database, server) in [("own", &own), ("own@ro", &own), ("postgres", &common)] {
            assert_eq!(value(&proxy.client(database).await, PORT).await, server.port.to_string());
        }
        drop(common);
        assert_eq!(value(&proxy.client("own").await, PORT).await, own.port.to_string());
    });
}

#[test]
fn each_database_entry_has_its_own_time_zone_date_style_and_encoding() {
    run_test(async {
        let postgres = Postgres::start();
        postgres.wait_until_client().await;
        let server = format!("host=127.0.0.1 port={} dbname=postgres", postgres.port);
        let lines = format!(
            "[databases]\ntokyo = {server} timezone=Asia/Tokyo datestyle='ISO, DMY' client_encoding=UNICODE \
             connect_query='SET work_mem = 77'\nlima = {server} timezone=America/Lima datestyle=German"
        );
        let proxy = ProxyProcess::ini(postgres.dir.path(), &lines).await;
        let state = "select current_setting('TimeZone') || ' ' || current_setting('DateStyle')";
        let (tokyo, lima) = (proxy.client("tokyo").await, proxy.client("lima").await);
        assert_eq!(value(&lima, state).await, "America/Lima German, DMY");
        tokyo.batch_execute("set TimeZone = UTC").await.unwrap();
        assert_eq!(value(&tokyo, state).await, "UTC ISO, DMY");
        tokyo.batch_execute("reset all").await.unwrap();
        assert_eq!(value(&tokyo, state).await, "Asia/Tokyo ISO, DMY");
        assert_eq!(value(&tokyo, "show work_mem").await, "77kB");
    });
}
