//! Generated roles, databases, rules, passwords and certificates get the same answer from a server and its proxies.
//!
//! The roles keep their names from round to round, so the pools have connections from before each change.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use api::endpoints;
use api::settings::SettingsBody;

use super::company::{Company, WHO};
use super::issuer::{self, KINDS, Kind, USUAL};
use crate::harness::{TestCluster, local_sql, pg_bin, run_test, wait_until};
use crate::operations::release;
use crate::random::Random;

const ROLES: [&str; 5] = ["ada", "ben", "Cy", "zoë", "shop"];
const DATABASES: [&str; 2] = ["shop", "staff"];
const PASSWORDS: [&str; 3] = ["plain", "with space", "pässwörd\u{a0}ﬁ"];
const LOGINS_PER_ROUND: usize = 50;
/// How long a proxy caches memberships and privileges, according to the manual.
const CACHE_TIME: Duration = Duration::from_secs(2);
/// The refusals with which a proxy may differ from the server.
const NAMED_CAUSES: [&str; 4] =
    ["TAN0821", "TAN0853", "does not waive the password", "to clients without TLS too"];
const MAPS: [&str; 6] = [
    r"mail /^(.*)@example\.com$ \1",
    r"mail /^(..)$ \1",
    "teams Users +staff",
    "teams ada all",
    "teams ben /^[a-c]",
    "teams shop ada",
];

/// The statements for one round.
fn attributes(random: &mut Random, password: &str) -> String {
    let mut sql = String::new();
    for role in ROLES {
        let encryption = random.choose(&["md5", "scram-sha-256", "scram-sha-256"]);
        sql += &format!(
            "SET password_encryption = '{encryption}'; \
             ALTER ROLE \"{role}\" LOGIN NOSUPERUSER CONNECTION LIMIT -1 PASSWORD '{password}' VALID UNTIL 'infinity';"
        );
        if random.below(3) == 0 {
            let change = random.choose(&[
                "NOLOGIN",
                "PASSWORD NULL",
                "VALID UNTIL '2020-01-01'",
                "VALID UNTIL '2200-01-01'",
                "CONNECTION LIMIT 0",
                "CONNECTION LIMIT 50",
                "SUPERUSER CONNECTION LIMIT 0",
            ]);
            sql += &format!("ALTER ROLE \"{role}\" {change};");
        }
        sql += &format!("{} \"{role}\";", random.choose(&["GRANT team TO", "REVOKE team FROM"]));
    }
    for name in DATABASES {
        sql += &format!(
            "ALTER DATABASE {name} ALLOW_CONNECTIONS true CONNECTION LIMIT -1; GRANT CONNECT ON DATABASE {name} TO PUBLIC, staff;"
        );
        sql += &match random.below(12) {
            0 => format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false;"),
            1 => format!("ALTER DATABASE {name} CONNECTION LIMIT 0;"),
            2 => format!("REVOKE CONNECT ON DATABASE {name} FROM PUBLIC;"),
            _ => String::new(),
        };
    }
    sql
}

fn rule(random: &mut Random) -> String {
    let method = random.choose(&[
        "scram-sha-256",
        "md5",
        "md5",
        "md5",
        "password",
        "reject",
        "trust",
        "cert",
        "cert map=mail",
        "cert map=teams",
        "cert clientname=DN",
        "md5 clientcert=verify-ca",
        "scram-sha-256 clientcert=verify-full",
    ]);
    let kind = if method.contains("cert") {
        "hostssl"
    } else {
        random.choose(&["host", "host", "hostssl", "hostnossl"])
    };
    let database =
        random.choose(&["all", "all", "all", "shop", "staff,other", "sameuser", "samerole", "/^s"]);
    let users = if method == "trust" {
        "ada,Cy"
    } else {
        random.choose(&["all", "all", "+staff", "ada,zoë", "\"Cy\",ben", "/^[a-s]"])
    };
    let address = random.choose(&[
        "all",
        "127.0.0.1/32",
        "127.0.0.0 255.0.0.0",
        "samehost",
        "samenet",
        "localhost",
        "192.0.2.0/24",
    ]);
    format!("{kind} {database} {users} {address} {method}")
}

async fn apply(company: &Company, round: usize, sql: &str, rules: &[String]) {
    let client = company.cluster.stage.client();
    let mut settings = client.call(endpoints::show_settings()).await.unwrap().settings;
    // The first rule shows when all have taken effect.
    let markers = [
        format!("host all round{round} all reject"),
        format!("host all postgres,round{} all md5", round + 1),
    ];
    settings.hba = [&markers, rules].concat();
    settings.ident = MAPS.map(String::from).into();
    let body =
        SettingsBody { settings: Some(settings), failure_detection_ms: None, from: None, dry_run: false };
    local_sql(&company.cluster, &company.cluster.leader().await, sql);
    let caches_expire = Instant::now() + CACHE_TIME;
    client.call(endpoints::set_settings(&body)).await.unwrap();
    company.wait_until_answer(&format!("round{round}"), "none", "rejects connection").await;
    wait_until(|| Instant::now() > caches_expire, "the cached answers to expire").await;
}

/// The connection parameters without the host and the port, and the kind of certificate.
fn login(random: &mut Random, company: &Company, password: &str) -> (String, Option<Kind>) {
    let user = if random.below(25) == 0 { "nobody" } else { random.choose(&ROLES) };
    let database = if random.below(25) == 0 { "missing" } else { random.choose(&DATABASES) };
    let password = if random.below(8) == 0 { "wrong" } else { password };
    let words = format!("user={user} dbname={database} password='{password}' connect_timeout=30");
    let kind = match random.below(6) {
        0 => return (words + " sslmode=disable", None),
        1 => return (words + " sslmode=require", None),
        2 | 3 => USUAL,
        _ => random.choose(&KINDS),
    };
    let holder = if random.below(8) == 0 { random.choose(&ROLES) } else { user };
    let files = company.ca.join(issuer::certificate(&company.ca, kind, holder));
    (format!("{words} sslmode=require sslcert={0}.crt sslkey={0}.key", files.display()), Some(kind))
}

fn answer(port: u16, words: &str) -> String {
    let mut psql = std::process::Command::new(pg_bin().join("psql"));
    let output = psql.args(["-XwAtc", WHO, &format!("host=127.0.0.1 port={port} {words}")]).output().unwrap();
    let text = String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr });
    let line = text.lines().next().unwrap_or_default();
    match line.split_once(" failed: ") {
        // The alert of a refused certificate can be lost when the connection is reset.
        Some((_, why)) if !why.starts_with("FATAL") && (why.contains("SSL") || why.contains("closed")) => {
            "TLS refusal".into()
        }
        Some((_, why)) => why.into(),
        None => line.into(),
    }
}

/// The cause that a proxy has given for refusing a client in another way than the server.
async fn named_cause(company: &Company, proxied: &str, kind: Option<Kind>) -> Option<&'static str> {
    if proxied != "TLS refusal" {
        return NAMED_CAUSES.into_iter().find(|cause| proxied.contains(cause));
    }
    // A TLS alert has no text.
    let cause = kind?.unsupported?;
    let member_log = company.cluster.stage.plan.node_dir(&company.cluster.leader().await).join("tanist.log");
    wait_until(|| (company.proxy_log() + &fs::read_to_string(&member_log).unwrap()).contains(cause), cause)
        .await;
    Some(cause)
}

async fn prepare(bin: PathBuf, logins: usize) -> Company {
    let name = format!("logins-{}-{logins}", test_support::pg_major(&bin));
    let cluster = TestCluster::begin_with(&name, |options| {
        options.nodes = Some(1);
        options.pg_bin = Some(bin);
    });
    let company = Company::on(cluster.await).await;
    let node = company.cluster.leader().await;
    let admin = |sql: &str| local_sql(&company.cluster, &node, sql);
    admin("CREATE ROLE staff; CREATE ROLE team IN ROLE staff");
    for database in DATABASES {
        admin(&format!("CREATE DATABASE {database}"));
    }
    issuer::add_retired_root(&company.ca);
    let revoked = KINDS.into_iter().find(|kind| kind.name == "revoked").unwrap();
    for role in ROLES {
        admin(&format!("CREATE ROLE \"{role}\""));
        company.run(&["revoke", &issuer::certificate(&company.ca, revoked, role)]);
    }
    company.run(&["revoke", "alice"]);
    company.wait_until_answer("alice", "alice", "certificate revoked").await;
    company
}

async fn compare(bin: PathBuf, logins: usize) {
    let company = prepare(bin, logins).await;
    let mut random = Random::new(1);
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut differences = Vec::new();
    for round in 0..logins / LOGINS_PER_ROUND {
        let password = random.choose(&PASSWORDS);
        let sql = attributes(&mut random, password);
        let mut rules: Vec<String> = (0..4).map(|_| rule(&mut random)).collect();
        if round % 4 != 3 {
            rules.push("host all all all md5".into());
        }
        println!("round {round}: {rules:?}\n{sql}");
        apply(&company, round, &sql, &rules).await;
        for _ in 0..LOGINS_PER_ROUND {
            let (words, kind) = login(&mut random, &company, password);
            let direct = answer(company.ports[0], &words);
            let proxied = answer(random.choose(&company.ports[1..]), &words);
            if direct == proxied {
                *counts
                    .entry(if direct.starts_with("I am") { "admitted" } else { "refused" })
                    .or_default() += 1;
            } else if direct.replace("password auth", "certificate auth") == proxied {
                // Under `clientcert=verify-full`, the server reports another's certificate as a wrong password.
                *counts.entry("refused for the certificate").or_default() += 1;
            } else if let Some(cause) = named_cause(&company, &proxied, kind).await {
                *counts.entry(cause).or_default() += 1;
            } else {
                differences.push(format!("round {round}: {words}\n  server: {direct}\n  proxy:  {proxied}"));
            }
        }
    }
    println!("seed {}: {counts:?}", random.seed);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(counts["admitted"] > logins / 10 && counts["refused"] > logins / 10);
}

#[test]
fn proxies_answer_logins_as_the_server_does() {
    run_test(compare(pg_bin(), 200));
}

#[test]
fn soak_2000_logins() {
    run_test(compare(pg_bin(), 2000));
}

#[test]
fn soak_2000_logins_on_postgresql_18() {
    run_test(compare(release("18"), 2000));
}
