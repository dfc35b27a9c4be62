//! Named API tokens: their roles, their revocation, and the record of their requests.

use api::endpoints::{AccessRole, Endpoint};
use playground::layout::PlannedNode;

use crate::access::{bearer, paths, plain};
use crate::harness::{TestCluster, run_test, tanist, try_tanist, wait_until};

/// The role that a route requires. An unlisted one outside `/v1` is for administrators.
fn required_role(method: &str, path: &str) -> AccessRole {
    match Endpoint::find(method, path) {
        Some(endpoint) => endpoint.access,
        None if ["/switchover", "/restart", "/reload"].contains(&path) => AccessRole::Operator,
        None if method == "GET" && !path.starts_with("/v1") => AccessRole::Reader,
        None => AccessRole::Admin,
    }
}

/// An oversized body is refused after the authorization and before the handler.
fn try_every_route(node: &PlannedNode, admin: &str, others: &[(AccessRole, String)]) {
    let mut routes = 0;
    for path in paths() {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let request = format!("{method} {path}");
            let status = plain(node, &request, admin, &[b' '; 65 * 1024]).0;
            if status == 405 {
                continue;
            }
            assert_eq!(status, 413, "{request}");
            for (role, headers) in others {
                // This host has no `read_token_file`.
                let is_allowed = required_role(method, &path) <= AccessRole::Reader.max(*role);
                let (bytes, expected) = if is_allowed { (65 * 1024, 413) } else { (0, 401) };
                assert_eq!(
                    plain(node, &request, headers, &vec![b' '; bytes]).0,
                    expected,
                    "{role:?}: {request}"
                );
            }
            routes += 1;
        }
    }
    assert!(routes > api::endpoints::ALL.len());
}

/// The headers of a dashboard that has logged in with `token`.
fn dashboard(node: &PlannedNode, token: &str) -> String {
    let (_, answer) =
        plain(node, "POST /v1/session", "X-Tanist: 1\r\n", format!(r#"{{"token":"{token}"}}"#).as_bytes());
    let cookie = answer.split_once("set-cookie: ").expect(&answer).1.split_once(';').unwrap().0;
    format!("X-Tanist: 1\r\nCookie: {cookie}\r\n")
}

#[test]
fn a_token_permits_its_role_until_it_is_revoked_and_is_named_in_the_records() {
    run_test(async {
        let mut cluster = TestCluster::begin("tokens", 3).await;
        cluster.load.take().unwrap().finish().await;
        let node = cluster.leader().await;
        let status = |request: &str, headers: &str| plain(&node, request, headers, b"").0;
        let create = |name, role| try_tanist(&cluster, &["token", "create", name, "--role", role]);
        let [read, operate, admin] = [("graphs", "read"), ("cron", "operate"), ("dba", "admin")]
            .map(|(name, role)| create(name, role).unwrap().trim().to_string());
        for name in ["dba", "a/b", &admin] {
            let refusal = create(name, "read").unwrap_err();
            assert!(refusal.contains("TAN0141") && !refusal.contains(&admin), "{refusal}");
        }
        wait_until(|| status("GET /v1/tokens", &bearer(&admin)) == 200, "the tokens").await;
        let sessions = [&operate, &admin].map(|token| dashboard(&node, token));
        let others = [
            (AccessRole::Anonymous, String::new()),
            (AccessRole::Reader, bearer(&read)),
            (AccessRole::Operator, bearer(&operate)),
            (AccessRole::Operator, sessions[0].clone()),
        ];
        try_every_route(&node, &bearer(&admin), &others);
        assert_eq!(status("POST /v1/reload", &sessions[0].replace("X-Tanist", "Other")), 403);
        assert_eq!(status("POST /v1/reload", &sessions[0]), 200);
        let cancel = |kind: &str| status(&format!("DELETE /v1/operations/{kind}"), &bearer(&operate));
        assert_eq!(["switchover", "restart", "ca-rotation"].map(cancel), [200, 200, 401]);
        assert_ne!(cancel("verification"), 401);

        tanist(&cluster, &["token", "revoke", "cron"]);
        create("cron", "operate").unwrap();
        let reloads =
            [&bearer(&operate), &sessions[0], &sessions[1]].map(|headers| status("POST /v1/reload", headers));
        assert_eq!(reloads, [401, 401, 200]);

        let expires_ms = crate::backups::source::unix_time().as_millis() + 5000;
        let body = format!(r#"{{"role":"admin","expires_ms":{expires_ms}}}"#);
        let answer = plain(&node, "POST /v1/tokens/brief", &bearer(&admin), body.as_bytes()).1;
        let brief = bearer(answer.rsplit('"').nth(1).unwrap());
        assert_eq!(status("GET /v1/tokens", &brief), 200);
        wait_until(|| status("GET /v1/tokens", &brief) == 401, "the expiry").await;

        let log = cluster.agent_log(&node);
        let records =
            log + &tanist(&cluster, &["history", "--verbose"]) + &tanist(&cluster, &["token", "list"]);
        for expected in
            ["with token cron from 127.0.0.1", "with=\"token cron\"", "refused an API request from=127.0.0.1"]
        {
            assert!(records.contains(expected), "{expected}: {records}");
        }
        assert!([&read, &operate, &admin].iter().all(|token| !records.contains(*token)));

        for other in cluster.stage.plan.nodes.iter().filter(|other| **other != node) {
            cluster.stage.stop(other);
        }
        assert!(plain(&node, "GET /v1/tokens", &bearer(&admin), b"").1.contains("TAN0142"));
        assert_eq!(status("GET /v1/status", &bearer(&admin)), 200);
        assert_eq!(status("GET /v1/tokens", &bearer(&cluster.stage.client().token.unwrap())), 200);
    });
}
