//! Tests API authentication, TLS and secret redaction, and certificates that the operator supplies.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use api::requests::CommandOutcome;
use api::{Client, ClientError, Status, TlsTrust};
use fault_matrix::fault;
use peers::certs::CertificateAuthority;
use playground::layout::PlannedNode;

use crate::harness::{
    TestCluster, WAIT_TIMEOUT, local_sql, require_root, run_test, tanist, try_tanist, wait_until,
};

/// The files that declare the routes outside `/v1`.
const ROUTERS: [&str; 2] = [
    include_str!("../../crates/api-server/src/lib.rs"),
    include_str!("../../crates/api-server/src/patroni.rs"),
];
const READ_TOKEN: &str = "only-for-reading-0123456789";
const SECRET: &str = "hunter2-5d1c";

/// Every declared path, with its parameter filled in.
pub fn paths() -> Vec<String> {
    let others = ROUTERS.iter().flat_map(|source| source.split(".route(\"").skip(1));
    let others = others.map(|rest| rest.split('"').next().unwrap());
    let declared: BTreeSet<_> =
        api::endpoints::ALL.iter().map(|endpoint| endpoint.path).chain(others).collect();
    let paths = declared.into_iter().map(|path| {
        ["{node}", "{name}", "{id}"]
            .iter()
            .fold(path.replace("{file}", "app.js"), |path, name| path.replace(name, "9"))
    });
    paths.collect()
}

/// Sends one plain HTTP request. Returns the status code (0 without a response) and the response text.
pub fn plain(node: &PlannedNode, request: &str, headers: &str, body: &[u8]) -> (u16, String) {
    let Ok(mut socket) = TcpStream::connect((node.address.as_str(), node.api)) else {
        return (0, String::new());
    };
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let head = format!(
        "{request} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    // The agent may refuse, and close, before it has read the body.
    let _ = socket.write_all(&[head.as_bytes(), body].concat());
    let (mut answer, mut part) = (String::new(), vec![0; 1 << 16]);
    while let Ok(n @ 1..) = socket.read(&mut part) {
        answer.push_str(&String::from_utf8_lossy(&part[..n]));
        // The stream of events has no end.
        if answer.contains("event: vitals") {
            break;
        }
    }
    (answer.get(9..12).map_or(0, |status| status.parse().unwrap()), answer)
}

pub fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

fn every_route_checks_token_and_size(node: &PlannedNode, token: &str) {
    let mut closed = 0;
    for path in paths() {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let request = format!("{method} {path}");
            let (status, answer) = plain(node, &request, &bearer(token), &[b' '; 65 * 1024]);
            if status == 405 {
                continue;
            }
            assert!(status == 413 && answer.contains("TAN0678"), "{request}: {answer}");
            if method == "GET" && path != "/v1/drill/faults" || path == "/v1/session" {
                continue;
            }
            for (headers, cause) in
                [(String::new(), "requires the cluster's token"), (bearer(SECRET), "not valid")]
            {
                let (status, answer) = plain(node, &request, &headers, b"{}");
                assert!(
                    status == 401 && answer.contains("TAN0615") && answer.contains(cause),
                    "{request}: {answer}"
                );
            }
            closed += 1;
        }
    }
    assert!(closed >= 35, "only {closed} routes were found");
}

async fn secrets_are_not_shown(cluster: &TestCluster, node: &PlannedNode) {
    let said = tanist(cluster, &["settings", "set", &format!("vault.key={SECRET}")]);
    assert!(said.contains("vault.key") && !said.contains(SECRET), "{said}");
    let invalid = format!("host all all all trust ldapbindpasswd={SECRET}");
    let refused = try_tanist(cluster, &["settings", "hba", "add", &invalid]).unwrap_err();
    assert!(refused.contains("ldap") && !refused.contains(SECRET), "{refused}");
    wait_until(
        || plain(node, "GET /v1/history", "", b"").1.contains("vault.key"),
        "the change in the history",
    )
    .await;
    for path in paths() {
        let (status, answer) = plain(node, &format!("GET {path}"), "", b"");
        assert!(status != 0 && !answer.contains(SECRET), "{path}: {answer}");
    }
    assert_private(&cluster.stage.plan.node_dir(node));
}

async fn check_openapi_document(node: &PlannedNode) {
    let anybody = Client::of(format!("http://{}:{}", node.address, node.api));
    let document: serde_json::Value = anybody.get("/v1/openapi.json").await.unwrap();
    assert_eq!(document["openapi"], "3.1.0");
    assert_eq!(document, api::endpoints::openapi::document());
}

/// Asserts that no file below `path` that other users can read contains the secret.
fn assert_private(path: &Path) {
    let Ok(metadata) = fs::metadata(path) else { return };
    if metadata.is_dir() && metadata.permissions().mode() & 0o011 != 0 {
        fs::read_dir(path).unwrap().flatten().for_each(|entry| assert_private(&entry.path()));
    } else if metadata.is_file() && metadata.permissions().mode() & 0o044 != 0 {
        let text = fs::read(path).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&text).contains(SECRET), "{}", path.display());
    }
}

/// Exceeds the API's connection limit with idle connections. The oldest must be closed before its timeout,
/// and health checks must still be answered.
fn check_idle_connections_are_evicted(node: &PlannedNode) {
    let connect = |_| TcpStream::connect((node.address.as_str(), node.api)).unwrap();
    let mut idle: Vec<_> = (0..400).map(connect).collect();
    assert_eq!(plain(node, "GET /health", "", b"").0, 200);
    idle[0].set_nonblocking(true).unwrap();
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0);
}

pub async fn api_requires_a_token_for_changes_and_hides_secrets(cluster: &TestCluster) {
    let (leader, term) = (cluster.leader().await, cluster.term().await);
    every_route_checks_token_and_size(&leader, &cluster.stage.client().token.unwrap());
    secrets_are_not_shown(cluster, &leader).await;
    check_openapi_document(&leader).await;
    check_idle_connections_are_evicted(&leader);
    assert_eq!(cluster.term().await, term);
}

/// Writes a member's `ca.crt`, `node.crt` and `node.key` from the operator's CA, and returns their directory.
fn issue(authority: &CertificateAuthority, cluster: &TestCluster, node: &PlannedNode) -> PathBuf {
    let own = cluster.stage.plan.node_dir(node).join("own");
    fs::create_dir_all(&own).unwrap();
    authority.save(&own).unwrap();
    authority.issue(&node.name, std::slice::from_ref(&node.address)).unwrap().save(&own).unwrap();
    own
}

fn append(file: &Path, text: &str) {
    fs::write(file, fs::read_to_string(file).unwrap() + text).unwrap();
}

async fn older_agents_are_used_unless_tls_is_required(node: &PlannedNode, ca: &Path) {
    // Listen on this host's address in the node's network, which is not a loopback address.
    let ours = TcpStream::connect((node.address.as_str(), node.api)).unwrap().local_addr().unwrap().ip();
    let listener = TcpListener::bind((ours, 0)).unwrap();
    let older = Client::of(format!("http://{}", listener.local_addr().unwrap()));
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten().take(3) {
            let mut request = [0; 8192];
            let is_http = socket.read(&mut request).is_ok() && request.starts_with(b"GET");
            let status = if is_http { "200 OK" } else { "400 Bad Request" };
            let _ = socket.write_all(format!("HTTP/1.1 {status}\r\nContent-Length: 1\r\n\r\n7").as_bytes());
        }
    });
    assert_eq!(Client { trust: TlsTrust::Verify(ca.into()), ..older.clone() }.get::<u8>("/").await, Ok(7));
    assert_eq!(code(Client { trust: TlsTrust::Require(ca.into()), ..older }.get::<u8>("/").await), "TAN0013");
}

fn code<T>(answer: Result<T, ClientError>) -> String {
    answer.err().map_or(String::new(), |error| error.to_string()[..7].to_string())
}

#[test]
fn the_api_can_demand_tls_and_a_token_for_reads() {
    if !require_root("an API on another host") {
        return;
    }
    run_test(async {
        let cluster =
            TestCluster::begin_with("tls", |options| (options.isolate, options.nodes) = (true, Some(1)))
                .await;
        let (node, admin) = (cluster.leader().await, cluster.stage.client());
        let (dir, token) = (cluster.stage.plan.node_dir(&node), admin.token.clone().unwrap());
        assert_eq!(plain(&node, "POST /v1/reload", &bearer(&token), b"").0, 200, "as older clients send it");
        assert!(admin.get::<api::Diagnostics>("/v1/checkup").await.unwrap().plain_tokens);

        let own = issue(&CertificateAuthority::create("operator").unwrap(), &cluster, &node);
        fs::write(own.join("token"), READ_TOKEN).unwrap();
        let table = format!(
            "[api]\nrequire_tls = true\nread_token_file = '{0}/token'\ncert = '{0}/node.crt'\nkey = '{0}/node.key'\n",
            own.display()
        );
        append(&dir.join("tanist.toml"), &table);
        // Older versions leave the store world-readable.
        let store = dir.join("store/raft.redb");
        fs::set_permissions(&store, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(fault::kill_agent(&cluster.stage, &node));
        wait_until(|| plain(&node, "GET /v1/status", "", b"").0 == 401, "the new configuration").await;
        wait_until(|| plain(&node, "GET /primary", "", b"").0 == 200, "an open health check").await;
        assert_eq!(fs::metadata(store).unwrap().permissions().mode() & 0o777, 0o600);
        for path in paths().iter().filter(|path| !["/", "/v1/session", "/ui/app.js"].contains(&path.as_str()))
        {
            assert!(matches!(plain(&node, &format!("GET {path}"), "", b"").0, 401 | 405), "{path}");
        }
        older_agents_are_used_unless_tls_is_required(&node, &dir.join("ca.crt")).await;
        assert!(plain(&node, "GET /", "Accept: text/html\r\n", b"").1.contains("www-authenticate: Basic"));
        for (request, headers) in [("POST /v1/reload", bearer(&token)), ("POST /v1/session", String::new())] {
            assert!(plain(&node, request, &headers, b"").1.contains("TAN0677"), "{request}");
        }

        let https = admin.only(admin.urls[0].replace("http:", "https:"));
        let trusting = |ca: &Path| Client { trust: TlsTrust::Require(ca.join("ca.crt")), ..https.clone() };
        for client in [admin.clone(), trusting(&dir), trusting(&own)] {
            client.send::<CommandOutcome>("POST", "/v1/reload", &()).await.unwrap();
            // The body is read in full, although it exceeds the size limit of a TLS handshake.
            let refused = client.send::<CommandOutcome>("POST", "/v1/reload", &" ".repeat(50_000)).await;
            assert_eq!(code(refused), "TAN0616");
        }
        assert_eq!(code(https.get::<Status>("/v1/status").await), "TAN0013");
        let reader = Client { token: Some(READ_TOKEN.into()), ..admin };
        reader.get_public(api::endpoints::status()).await.unwrap();
        assert_eq!(code(reader.send::<CommandOutcome>("POST", "/v1/pause", &()).await), "TAN0615");
    });
}

/// Whether libpq accepts the server's certificate when it trusts only `ca`.
fn verifies(node: &PlannedNode, ca: &Path) -> bool {
    let target = format!(
        "host={} port={} user=nobody sslmode=verify-ca sslrootcert={}",
        node.address,
        node.postgres,
        ca.display()
    );
    let said = Command::new("psql").args(["--no-password", &target]).output().unwrap().stderr;
    String::from_utf8_lossy(&said).contains("no password supplied")
}

#[test]
fn postgres_can_use_an_operator_supplied_certificate() {
    if !require_root("servers with the operator's certificate") {
        return;
    }
    run_test(async {
        let mut cluster =
            TestCluster::begin_with("own-ca", |options| (options.isolate, options.nodes) = (true, Some(3)))
                .await;
        cluster.load.take().unwrap().finish().await;
        let (authority, nodes) =
            (CertificateAuthority::create("operator").unwrap(), cluster.stage.plan.nodes.clone());
        let dir = |node| cluster.stage.plan.node_dir(node);
        cluster.stage.stop_all();
        for node in &nodes {
            let own = issue(&authority, &cluster, node).display().to_string();
            let table = format!(
                "[postgres_tls]\nca = '{own}/ca.crt'\ncert = '{own}/node.crt'\nkey = '{own}/node.key'\n"
            );
            append(&dir(node).join("tanist.toml"), &table);
            cluster.stage.start(node).unwrap();
        }
        cluster.whole().await;
        assert!(nodes.iter().all(|node| verifies(node, &dir(node).join("own/ca.crt"))));
        let checkup = cluster.stage.client().get::<api::Diagnostics>("/v1/checkup").await.unwrap();
        assert!(!checkup.logins.is_empty() && checkup.logins.iter().all(|login| login.refused.is_none()));

        // If other members would reject the operator's certificate, the cluster-issued one is used.
        let (node, stranger) = (&nodes[0], CertificateAuthority::create("stranger").unwrap());
        stranger.issue(&node.name, &[]).unwrap().save(&dir(node).join("own")).unwrap();
        wait_until(|| verifies(node, &dir(node).join("ca.crt")), "the member's own certificate").await;
        // Without its CA file, a member still reaches the others.
        fs::remove_file(dir(&nodes[1]).join("own/ca.crt")).unwrap();
        wait_until(|| verifies(&nodes[1], &dir(&nodes[1]).join("ca.crt")), "the fallback").await;
        let trusted = fs::read_to_string(dir(&nodes[1]).join("secrets/server-ca.crt")).unwrap();
        assert!(trusted.contains(authority.certificate()));
        let for_clients =
            local_sql(&cluster, &nodes[1], "SELECT pg_read_file(current_setting('ssl_ca_file'))");
        assert_eq!(for_clients.matches("BEGIN CERTIFICATE").count(), 1, "{for_clients}");
    });
}
