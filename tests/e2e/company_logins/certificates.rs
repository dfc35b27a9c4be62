//! Client certificates from the operator's CA, on the ports of a server, its own proxy and a standalone proxy.

use std::fs;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::company::Company;
use crate::harness::{local_sql, run_test, wait_until};
use crate::offboarding::terminate_backends;

/// Forwards a port to `server`, from the address of the agent's relayed connections.
async fn forward_as_relay(server: u16) -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind((postgres::config::hba::RELAY_ADDRESS, 0).into()).unwrap();
        let mut server = socket.connect(([127, 0, 0, 1], server).into()).await.unwrap();
        let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
    });
    port
}

#[test]
fn certificate_admits_only_its_own_user_until_it_is_revoked() {
    run_test(async {
        let company = Company::begin("company-ca").await;
        // These two logins time out while the rest of the test runs.
        let connect = async || TcpStream::connect(("127.0.0.1", company.ports[2])).await.unwrap();
        let (_silent, mut slow) = (connect().await, connect().await);
        slow.write_all(b"\0\0\0\x1d\0\x03\0\0user\0tanist_monitor\0\0").await.unwrap();
        for (user, certificate, expected) in [
            ("alice", "bob", "certificate authentication failed"),
            ("alice", "none", "requires a valid client certificate"),
            ("carol", "carol", "no password supplied"),
            ("carol password=c", "carol", "I am carol"),
            ("tanist_monitor", "tanist_monitor", "no password supplied"),
        ] {
            company.wait_until_answer(user, certificate, expected).await;
        }
        // libpq reads a colon in the name of a key as an OpenSSL engine.
        for end in ["crt", "key"] {
            let file = |name| company.ca.join(format!("{name}.{end}"));
            fs::rename(file("relay:alice"), file("relay")).unwrap();
        }
        let answer = company.answer(forward_as_relay(company.ports[0]).await, "alice", "relay");
        assert!(answer.contains("certificate authentication failed"), "{answer}");
        let sessions =
            ["alice", "bob"].map(|user| (user, company.idle_session(company.ports[1], user, user)));
        company.run(&["revoke", "alice"]);
        company.run(&["renew"]);
        company.run(&["issue", "carol"]);
        company.wait_until_answer("carol password=c", "carol", "I am carol").await;
        company.wait_until_answer("alice", "alice", "certificate revoked").await;
        company.wait_until_answer("bob", "bob", "I am bob").await;
        for ((user, psql), expected) in sessions.into_iter().zip(["TAN0858", "I am bob"]) {
            terminate_backends(&company.cluster, user).await;
            let answer = format!("{:?}", psql.wait_with_output().unwrap());
            assert!(answer.contains(expected), "{answer}");
        }
        fs::write(company.ca.join("ca.crl"), "").unwrap();
        company
            .cluster
            .wait_until("the unusable list", |s| {
                ["TAN0679", "TAN0861"].iter().all(|code| s.problems.iter().any(|p| p.code == *code))
            })
            .await;
        for logged in ["Revoked", "no startup message", "authentication timed out"] {
            wait_until(|| company.proxy_log().contains(logged), logged).await;
        }
    });
}

#[test]
fn soak_damaged_or_expired_lists_and_a_revoked_intermediate_ca_admit_nobody_new() {
    run_test(async {
        let company = Company::begin("company-crl").await;
        let (cluster, term) = (&company.cluster, company.cluster.term().await);
        company.run(&["revoke", "alice"]);
        company.wait_until_answer("alice", "alice", "certificate revoked").await;
        fs::write(company.ca.join("ca.crl"), "-----BEGIN X509 CRL-----\n").unwrap();
        let log = cluster.stage.plan.node_dir(&cluster.leader().await).join("tanist.log");
        let count = || (fs::read_to_string(&log).unwrap() + &company.proxy_log()).matches("TAN0684").count();
        wait_until(|| count() >= 3, "the agent and both proxies to read the damaged list").await;
        company.wait_until_answer("alice", "alice", "certificate revoked").await;
        company.wait_until_answer("bob", "bob", "I am bob").await;
        company.run(&["expire"]);
        company.wait_until_answer("bob", "bob", "alert").await;
        let checkup = cluster.stage.client().get::<api::Diagnostics>("/v1/checkup").await.unwrap();
        assert!(checkup.file_problem.unwrap().contains("expired"));
        company.run(&["issue"]);
        company.wait_until_answer("bob", "bob", "I am bob").await;
        company.run(&["revoke", "intermediate"]);
        company.wait_until_answer("bob", "bob", "certificate revoked").await;
        assert_eq!(cluster.term().await, term);
    });
}

#[test]
fn relayed_logins_do_not_reach_a_role_that_has_taken_the_name() {
    run_test(async {
        let company = Company::begin("company-role").await;
        let (cluster, node) = (&company.cluster, company.cluster.leader().await);
        let (admin, port) = (|sql: &str| local_sql(cluster, &node, sql), company.ports[2]);
        admin("ALTER USER carol REPLICATION");
        for user in ["carol password=c replication=database", "carol password=c"] {
            company.wait_until_answer(user, "carol", "I am carol").await;
        }

        // The pool has a connection, so no server login follows the client's login with a new password.
        admin("ALTER USER carol PASSWORD 'd'");
        let psql = company.idle_session(port, "carol password=d", "carol");
        admin("ALTER USER carol RENAME TO former; CREATE USER carol PASSWORD 'e'");
        let terminate =
            "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'former'";
        wait_until(|| admin(terminate) == "0", "an empty pool").await;
        let answer = format!("{:?}", psql.wait_with_output().unwrap());
        assert!(answer.contains("TAN0850"), "{answer}");
        company.wait_until_answer("carol password=e", "carol", "I am carol").await;
    });
}
