//! DNS records that follow the primary, queried with `dig`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use playground::layout::PlannedNode;
use test_support::free_port;

use crate::harness::{TestCluster, run_test, wait_until};
use crate::integrations::{SidecarProcess, integration_dir, logs, steer, write};

fn dig(port: u16, asked: &[&str]) -> String {
    let port = port.to_string();
    let mut command = Command::new("dig");
    command.args(["@127.0.0.1", "-p", &port, "+tries=1", "+time=2"]).args(asked);
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

/// Like `dig`, for a query that is not repeated, and so must outlast a delay of the server.
fn dig_patiently(port: u16, asked: &[&str]) -> String {
    dig(port, &[&["+time=30"], asked].concat())
}

const KEY: &str =
    "key \"tanist\" { algorithm hmac-sha256; secret \"dGhlIGtleSBvZiBhIHRlc3QgYW5kIG5vIG90aGVy\"; };\n";

/// Starts BIND with a zone that also has unrelated records. Tanist's key may update only its own subdomain.
fn bind(dir: &Path, port: u16) -> SidecarProcess {
    let zone = dir.join("shop.test");
    write(&zone, "$TTL 60\n@ SOA ns hostmaster 1 60 60 60 1\n@ NS ns\nns A 127.0.0.1\nwww A 10.0.0.9\n");
    let config = dir.join("named.conf");
    let at = dir.display();
    write(
        &config,
        &format!(
            "{KEY}options {{ directory \"{at}\"; pid-file none; session-keyfile none; listen-on port {port} {{ 127.0.0.1; }};\n\
             listen-on-v6 {{ none; }}; recursion no; dnssec-validation no; }};\ncontrols {{ }};\n\
             zone \"shop.test\" {{ type primary; file \"{}\"; update-policy {{ grant tanist subdomain db.shop.test; }}; }};\n",
            zone.display()
        ),
    );
    // Run a copy, because Debian's AppArmor profile for `/usr/sbin/named` denies access to this directory.
    let program = dir.join("named");
    // Use `cp`, because a process forked by another test could inherit our open write handle.
    assert!(
        std::process::Command::new("cp").arg("/usr/sbin/named").arg(&program).status().unwrap().success()
    );
    SidecarProcess::start(
        &program.display().to_string(),
        &["-g", "-c", &config.display().to_string()],
        &dir.join("named.log"),
    )
}

/// Whether the primary's SRV record in `zone` points to `node`.
fn leads_to(port: u16, zone: &str, node: &PlannedNode) -> bool {
    let said = dig(port, &["+short", "SRV", &format!("_postgresql._tcp.primary.{zone}")]);
    said.trim() == format!("0 0 {} {}.{zone}.", node.postgres, node.name)
}

#[test]
fn built_in_and_external_dns_follow_the_primary() {
    run_test(async {
        let cluster = TestCluster::begin("dns", 3).await;
        let dir = integration_dir(&cluster);
        let (port, other, key) = (free_port(), free_port(), dir.join("tanist.key"));
        write(&key, KEY);
        fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();
        let section = format!(
            "\n[dns]\nzone = \"db.test\"\nlisten = [\"127.0.0.1:{port}\"]\n\
             [dns_update]\nserver = \"127.0.0.1:{other}\"\nzone = \"shop.test\"\nbelow = \"db.shop.test\"\nkey_file = {key:?}\n"
        );
        let _steerer = steer(&cluster, &dir, &section);
        // The name server is not running yet, so the update fails, is logged and is retried.
        wait_until(|| logs(&dir).contains("TAN0831"), "the failed DNS update").await;
        let _bind = bind(&dir, other);
        let both = async |node: PlannedNode| {
            wait_until(|| leads_to(port, "db.test", &node), "the leader in our zone").await;
            wait_until(|| leads_to(other, "db.shop.test", &node), "the leader at the name server").await;
        };
        both(cluster.leader().await).await;
        assert_eq!(dig_patiently(port, &["+short", "primary.db.test"]), "127.0.0.1\n");
        let denied = dig_patiently(port, &["+tcp", "nobody.db.test"]);
        assert!(denied.contains("status: NXDOMAIN") && denied.contains(" aa "), "{denied}");
        assert!(dig_patiently(port, &["+noedns", "elsewhere.test"]).contains("status: REFUSED"));
        assert!(dig_patiently(port, &["+edns=1", "+noednsneg", "db.test"]).contains("status: BADVERS"));
        assert!(dig_patiently(port, &["axfr", "db.test"]).contains("Transfer failed"));

        cluster.hand_over().await;
        let next = cluster.leader().await;
        both(next.clone()).await;
        let readable = || dig(port, &["+short", "SRV", "_postgresql._tcp.replica.db.test"]);
        let standbys =
            || readable().lines().count() == 2 && !readable().contains(&format!(" {}.db", next.name));
        wait_until(standbys, "both standbys in the DNS").await;
        cluster.lose_leader().await;
        both(cluster.leader().await).await;
        assert_eq!(dig_patiently(other, &["+short", "www.shop.test"]), "10.0.0.9\n", "an unrelated record");
        cluster.end().await;
    });
}
