//! `tanist databases apply`: declared roles and databases.

use std::fs;

use serde_json::{Value, json};
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;

use crate::harness::{TestCluster, local_sql, tanist, try_tanist, wait_until_async};

const DECLARATION: &str = r#"
[roles]
readers = {}
shop = { password_file = "shop.password", member_of = ["readers", "pg_monitor"] }
guest = { password = "hush-guest" }
ODD = { password = "hush '; \\ \u00ad\u2168 $$", member_of = ["readers"] }

[databases]
shop = { owner = "shop", extensions = ["earthdistance"], connect = ["readers", "shop"] }
ODD = { owner = ODD, extensions = ["citext"] }
"#;
/// A name that needs quoting, and its role's password, which SASLprep changes.
const ODD: (&str, &str) = ("O\"dd'; \\ --é", "hush '; \\ \u{ad}\u{2168} $$");
/// Changes whenever a role, a membership or a database is written.
const CATALOG: &str = "SELECT ARRAY(SELECT (xmin, a)::text FROM pg_authid a ORDER BY 1), \
    ARRAY(SELECT (xmin, m)::text FROM pg_auth_members m ORDER BY 1), \
    ARRAY(SELECT (datname, datdba, datacl)::text FROM pg_database ORDER BY 1)";

pub async fn declared_roles_and_databases_are_applied_once_and_never_dropped(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    let catalog = || local_sql(cluster, &primary, CATALOG);
    let declaration = DECLARATION.replace("ODD", &json!(ODD.0).to_string());
    let password_file = cluster.stage.plan.dir.join("shop.password");
    fs::write(&password_file, "hush-first\n").unwrap();

    let before = catalog();
    let preview = apply(cluster, &declaration, &["--dry-run"]).unwrap();
    assert_eq!((&preview["changed"], catalog()), (&json!(false), before));
    let applied = apply(cluster, &declaration, &[]).unwrap();
    assert_eq!((&applied["changed"], &applied["changes"]), (&json!(true), &preview["changes"]));
    let after = catalog();
    let repeated = apply(cluster, &declaration, &[]).unwrap();
    assert_eq!((&repeated["changed"], &repeated["changes"]), (&json!(false), &json!([])));
    assert_eq!(catalog(), after);

    let facts = "SELECT pg_has_role('pg_monitor', 'member') AND to_regtype('public.earth') IS NOT NULL \
        AND (SELECT datdba = 'shop'::regrole FROM pg_database WHERE datname = 'shop')";
    assert_eq!(ask(cluster, ("shop", "hush-first"), "shop", facts).await, Ok(true));
    assert_eq!(ask(cluster, ODD, "shop", "SELECT true").await, Ok(true));
    assert_eq!(ask(cluster, ODD, ODD.0, "SELECT 'A'::citext = 'a'").await, Ok(true));
    let outsider = ask(cluster, ("guest", "hush-guest"), "shop", "SELECT true").await;
    assert_eq!(outsider, Err(Some(SqlState::INSUFFICIENT_PRIVILEGE)));

    fs::write(&password_file, "hush-second").unwrap();
    let rotated = apply(cluster, &declaration, &[]).unwrap();
    assert_eq!(rotated["changes"].as_array().unwrap().len(), 1, "{rotated}");
    assert_eq!(ask(cluster, ("shop", "hush-second"), "shop", "SELECT true").await, Ok(true));
    let outdated = ask(cluster, ("shop", "hush-first"), "shop", "SELECT true").await;
    assert_eq!(outdated, Err(Some(SqlState::INVALID_PASSWORD)));

    local_sql(cluster, &primary, "CREATE ROLE dba SUPERUSER; CREATE ROLE deputies IN ROLE dba");
    let after = catalog();
    let reduced = apply(cluster, "roles.shop.member_of = []\ndatabases.shop.connect = []", &[]).unwrap();
    assert_eq!((&reduced["changed"], reduced["warnings"].as_array().unwrap().len()), (&json!(false), 3));
    invalid_declarations_are_refused(cluster);
    only_an_administrator_may_apply(cluster).await;
    assert_eq!(catalog(), after);

    // The privileges of the former owner pass to the new one, so it needs a grant of its own.
    apply(cluster, "databases.shop = { owner = 'guest', connect = ['shop', 'readers'] }", &[]).unwrap();
    let granted = "SELECT datdba::regrole, datacl::text ~ 'shop=c/' FROM pg_database WHERE datname = 'shop'";
    assert_eq!(local_sql(cluster, &primary, granted), "guest|t");
    let moved = apply(cluster, "databases.shop = { owner = 'shop', connect = ['readers'] }", &[]).unwrap();
    assert!(moved["warnings"][0].as_str().unwrap().contains("\"guest\" loses CONNECT"), "{moved}");
    local_sql(cluster, &primary, "DROP ROLE dba, deputies");
    assert_no_secret_is_recorded(cluster);
}

fn apply(cluster: &TestCluster, declaration: &str, flags: &[&str]) -> Result<Value, String> {
    let file = cluster.stage.plan.dir.join("databases.toml");
    fs::write(&file, declaration).unwrap();
    let run =
        || try_tanist(cluster, &[&["databases", "apply", file.to_str().unwrap(), "--json"], flags].concat());
    // As the error says, the command is repeated if a busy server was too slow.
    let output = run().or_else(|why| if why.contains("TAN0472") { run() } else { Err(why) })?;
    assert!(!output.contains("hush"), "{output}");
    Ok(serde_json::from_str(&output).unwrap())
}

/// Runs a query through the proxy.
async fn ask(
    cluster: &TestCluster,
    (role, password): (&str, &str),
    database: &str,
    query: &str,
) -> Result<bool, Option<SqlState>> {
    let mut config: tokio_postgres::Config = cluster.stage.document().write_url.parse().unwrap();
    config.user(role).password(password).dbname(database);
    let code = |why: tokio_postgres::Error| why.code().cloned();
    let (client, connection) = config.connect(NoTls).await.map_err(code)?;
    tokio::spawn(connection);
    Ok(client.query_one(query, &[]).await.map_err(code)?.get(0))
}

fn invalid_declarations_are_refused(cluster: &TestCluster) {
    let long_name = format!("roles.{} = {{}}", "a".repeat(64));
    for (line, code, named) in [
        ("roles.postgres.password = 'hush'", "TAN0470", "postgres"),
        ("roles.tanist_agent = {}", "TAN0470", "tanist_agent"),
        ("roles.pg_monitor.login = true", "TAN0470", "pg_monitor"),
        ("roles.a.member_of = ['postgres']", "TAN0470", "postgres"),
        ("roles.a.member_of = ['pg_write_server_files']", "TAN0470", "pg_write_server_files"),
        ("roles.a.member_of = ['deputies']", "TAN0470", "become a superuser"),
        ("roles.a.member_of = ['missing']", "TAN0470", "missing"),
        ("roles.a.superuser = true", "TAN0470", "superuser"),
        ("roles.a = 'hush'", "TAN0470", "a table"),
        ("roles.a.password = \"hush\\nhush\"", "TAN0470", "password"),
        ("roles.a.password = hush", "TAN0470", "line 2"),
        ("roles.a.password_file = 'hush'", "TAN0470", "password file"),
        (&long_name, "TAN0470", "63"),
        ("databases.template1 = {}", "TAN0470", "template1"),
        ("databases.a = 'shop'", "TAN0470", "a table"),
        ("databases.a.owner = 'tanist_monitor'", "TAN0470", "tanist_monitor"),
        ("databases.a.connect = ['missing']", "TAN0470", "missing"),
        ("databases.a.extensions = ['missing']", "TAN0470", "missing"),
        ("roles.readers = { password = 'hush', member_of = ['shop'] }", "TAN0471", "readers"),
    ] {
        for flags in [&["--dry-run"][..], &[]] {
            let refusal = apply(cluster, &format!("roles.valid = {{}}\n{line}"), flags).unwrap_err();
            assert!(refusal.contains(code) && refusal.contains(named), "{line}: {refusal}");
            assert!(!refusal.contains("hush"), "{refusal}");
        }
    }
}

/// Every member passes the request to the primary.
async fn only_an_administrator_may_apply(cluster: &TestCluster) {
    let admin = cluster.stage.client();
    let token = tanist(cluster, &["token", "create", "declarer", "--role", "operate"]).trim().to_string();
    let body = serde_json::from_value(json!({ "roles": { "shop": { "password": "hush-second" } } })).unwrap();
    for url in &admin.urls {
        let call = api::endpoints::apply_databases(&body);
        assert!(!admin.only(url.clone()).call(call.clone()).await.unwrap().changed);
        let operator = api::Client { token: Some(token.clone()), ..admin.only(url.clone()) };
        let is_known = async || operator.call(api::endpoints::cancel_restart().idempotent()).await.is_ok();
        wait_until_async(is_known, "the token").await;
        let refusal = operator.call(call).await.unwrap_err().to_string();
        assert!(refusal.starts_with("TAN0615"), "{refusal}");
    }
}

fn assert_no_secret_is_recorded(cluster: &TestCluster) {
    let mut records = tanist(cluster, &["history", "--verbose"]);
    for node in &cluster.stage.plan.nodes {
        for log in ["tanist.log", "log/postgres.log"] {
            records += &fs::read_to_string(cluster.stage.plan.node_dir(node).join(log)).unwrap();
        }
    }
    assert!(records.contains("applied a declared change"));
    assert!(!records.contains("hush") && !records.contains("SCRAM-SHA-256$"));
}
