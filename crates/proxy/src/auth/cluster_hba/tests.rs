//! Tests whether the cluster's `pg_hba.conf` admits a client, with fixed results for role and host name
//! lookups.

use std::net::SocketAddr;

use api::hba::HbaCondition;

use super::*;

fn from(address: &str) -> Origin {
    Origin { addresses: (Some(SocketAddr::new(address.parse().unwrap(), 1)), None), ..Origin::default() }
}

/// The outcome for user `bob` in database `shop`, at a proxy on 10.0.0.1 that uses TLS to the servers.
fn outcome(lines: &str, origin: &Origin, lookups: &ClientLookups) -> String {
    let lines: Vec<String> = lines.split(';').map(String::from).collect();
    let rules = HbaRules::new(1, &lines, &["tills till-1 bob".to_string(), "tills /.* bob".to_string()]);
    let endpoints = endpoints(origin, ClientEndpoint { address: "10.0.0.1".parse().unwrap(), is_tls: true });
    let client =
        HbaClient { endpoints, database: "shop", user: "bob", is_physical: origin.is_physical, origin: None };
    match first_match(&rules.hba, &client, lookups) {
        Ok(rule) => verdict(rule, ident::names_user(rule, &rules, origin, "bob").unwrap(), origin, &client)
            .map_or_else(|(_, why)| why, |left| format!("admitted: {left:?}")),
        Err(undecided) => format!("{undecided:?}"),
    }
}

#[test]
fn the_first_matching_rule_decides() {
    let plain = from("::ffff:10.0.0.4");
    let tls = Origin { is_tls: true, ..plain.clone() };
    let till = Origin { certificate: Some("till-1".into()), ..tls.clone() };
    let physical = Origin { is_physical: true, ..plain.clone() };
    let (loopback, unix) = (from("127.0.0.1"), Origin { is_unix: true, ..Origin::default() });
    let told = Origin { is_from_balancer: true, ..loopback.clone() };
    let only_tls = "hostssl all all 10.0.0.0/24 md5;host all all all reject";
    for (lines, origin, expected) in [
        ("", &plain, "admitted"),
        ("", &Origin::default(), "no pg_hba.conf entry"),
        ("host all all 10.0.0.4/32 reject", &plain, "rejects connection for host \"10.0.0.4\""),
        ("host all all 10.0.0.0 255.255.255.252 reject", &plain, "admitted"),
        ("host shop bob all trust;host all all all reject", &plain, "admitted"),
        ("host \"all\",sameuser all all reject;local all all reject", &plain, "admitted"),
        ("hostgssenc all all all trust;hostnogssenc all all all reject", &plain, "rejects"),
        (only_tls, &plain, "rejects"),
        (only_tls, &tls, "admitted"),
        (only_tls, &loopback, "admitted"),
        (only_tls, &unix, "admitted"),
        (only_tls, &told, "rejects"),
        ("host all all 127.0.0.1/32 reject", &loopback, "rejects"),
        ("host all all samehost reject", &loopback, "rejects"),
        ("host all all samenet reject", &from("127.0.0.9"), "rejects"),
        ("host all all all md5", &physical, "no pg_hba.conf entry"),
        ("host replication bob all md5", &physical, "admitted"),
        ("host all all all ldap ldapserver=x", &plain, "Delegate"),
        ("host all all all gss", &plain, "TAN0821"),
        ("hostssl all all all pam clientcert=verify-ca", &tls, "requires a valid client certificate"),
        ("host all all all peer", &plain, "TAN0821"),
        ("host,local all all all trust", &unix, "Unsupported(1)"),
        ("host all alice all ldap ldapserver=x", &plain, "Authenticate"),
        ("host all all 10.0.0.0 255.0.255.0 md5", &plain, "Unsupported(1)"),
        ("#;host \"all", &plain, "Unsupported(2)"),
        ("hostssl all all all md5 clientcert=verify-ca", &tls, "requires a valid client certificate"),
        ("hostssl all all all md5 clientcert=verify-ca", &till, "admitted"),
        ("hostssl all all all md5 clientcert=verify-full", &till, "certificate authentication failed"),
        ("hostssl all all all cert map=tills", &till, "admitted"),
        ("hostssl all all all cert map=other", &till, "certificate authentication failed"),
        ("hostssl all all all cert map=tills clientname=DN", &till, "TAN0821"),
        ("host all +staff all reject", &plain, "Conditions"),
        ("host all +staff 10.9.0.0/16 reject;host other all .example.com reject", &plain, "admitted"),
        ("host all all .example.com reject", &plain, "HostNames"),
    ] {
        let found = outcome(lines, origin, &ClientLookups::default());
        assert!(found.contains(expected), "{lines}: {found}");
    }
}

#[test]
fn roles_patterns_and_host_names_match_once_they_are_looked_up() {
    let member = |role: &str| HbaCondition::Member { user: "bob".into(), role: role.into() };
    let pattern = HbaCondition::Pattern { name: "shop".into(), pattern: "^sh".into() };
    let conditions = Some([member("staff"), member("shop"), pattern].into());
    let lookups = ClientLookups { conditions, host_names: Some(vec![Some("App.Example.com".into())]) };
    for (fields, matches) in [
        ("all +staff all", true),
        ("all \"+staff\",+other all", false),
        ("samerole all all", true),
        ("\"/^sh\" all all", true),
        ("all /^sh all", false),
        ("all all .example.COM", true),
        ("all all app.example.com", true),
        ("all all example.com", false),
    ] {
        let found = outcome(&format!("host {fields} reject"), &from("10.0.0.4"), &lookups);
        assert_eq!(found.contains("rejects"), matches, "{fields}: {found}");
    }
}

#[test]
fn long_names_are_truncated_as_by_the_server() {
    assert_eq!(truncated(&"a".repeat(70)), "a".repeat(63));
    assert_eq!(truncated("shop"), "shop");
}

#[tokio::test]
async fn a_client_cannot_skip_a_hostssl_rule_by_connecting_without_tls() {
    let dir = tempfile::tempdir().unwrap();
    let authority = peers::certs::CertificateAuthority::create("test").unwrap();
    authority.save(dir.path()).unwrap();
    authority.issue_to_proxy(&"p1".parse().unwrap()).unwrap().save(dir.path()).unwrap();
    let [ca, certificate, key] = ["ca.crt", "node.crt", "node.key"].map(|name| dir.path().join(name));
    let source = HbaSource::new(peers::Identity::load(&ca, &certificate, &key).unwrap());
    for (line, is_admitted) in [
        ("hostssl all bob all reject", false),
        ("hostssl all bob all cert", false),
        ("hostssl all bob all scram-sha-256", true),
        ("hostssl all alice all reject", true),
    ] {
        let rules = HbaRules::new(1, &[line.to_string()], &[]);
        let own = ClientEndpoint { address: "10.0.0.1".parse().unwrap(), is_tls: true };
        let outcome = apply(&source, Instant::now(), &rules, own, &from("10.0.0.4"), ("shop", "bob")).await;
        assert_eq!(outcome.is_ok(), is_admitted, "{line}: {outcome:?}");
    }
}
