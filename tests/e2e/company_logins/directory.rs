//! LDAP logins through a member's proxy, which is trusted, and through a standalone proxy, which is not.

use std::fs;
use std::net::Ipv4Addr;
use std::process::{Child, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tokio_postgres::{Client, Config, NoTls};

use crate::harness::{
    TestCluster, end_without_client_errors, local_sql, run_test, tanist, try_tanist, wait_until,
    wait_until_async,
};
use crate::offboarding::terminate_backends;
use crate::shutdown::add_local_proxy;

const BASE: &str = "dc=example,dc=com";
/// The last byte of the clients' address under each rule. The proxies themselves match neither.
const PEOPLE: u8 = 2;
const GUESTS: u8 = 3;
const PASSWORD: &str = "hush-people-alice";

struct Directory {
    process: Child,
    port: u16,
    dir: tempfile::TempDir,
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Directory {
    fn start() -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), test_support::free_port());
        let mut command = Command::new("../handbook/directory");
        Self {
            process: command.arg(dir.path()).arg(format!("ldap://127.0.0.1:{port}")).spawn().unwrap(),
            port,
            dir,
        }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().cast_signed()), signal).unwrap();
    }

    fn failed_binds(&self) -> usize {
        fs::read_to_string(self.dir.path().join("log")).unwrap().matches("err=49").count()
    }

    fn change_password(&self, new: &str) {
        let port = self.port;
        let words = format!(
            "-x -H ldap://127.0.0.1:{port} -D cn=admin,{BASE} -w hush-admin -s {new} uid=alice,ou=people,{BASE}"
        );
        assert!(Command::new("ldappasswd").args(words.split(' ')).status().unwrap().success());
    }
}

async fn log_in(port: u16, host: u8, user: &str, password: &str) -> Result<Client, String> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 0, host), 0).into()).unwrap();
    let stream = socket.connect((Ipv4Addr::LOCALHOST, port).into()).await.unwrap();
    let connected =
        Config::new().user(user).password(password).dbname("postgres").connect_raw(stream, NoTls).await;
    let (client, connection) = connected.map_err(|error| format!("{error:?}"))?;
    tokio::spawn(connection);
    Ok(client)
}

/// Returns the member with the proxy, and the ports of that proxy and of the standalone one.
async fn prepare(cluster: &TestCluster, directory: &Directory) -> (PlannedNode, [u16; 2]) {
    let member = cluster.standby().await;
    let ports = [add_local_proxy(cluster, &member).await.0, cluster.stage.plan.proxy.unwrap().write];
    let roles = "CREATE ROLE staff; CREATE USER alice PASSWORD 'stored' IN ROLE staff; CREATE USER bob IN ROLE staff; \
                 CREATE TABLE visits (who name DEFAULT session_user); GRANT ALL ON visits TO staff";
    local_sql(cluster, &cluster.leader().await, roles);
    let search =
        format!("ldapbasedn=\"ou=people,{BASE}\" ldapbinddn=\"cn=admin,{BASE}\" ldapbindpasswd=hush-admin");
    for (host, options) in
        [(PEOPLE, search), (GUESTS, format!("ldapprefix=uid= ldapsuffix=\",ou=guests,{BASE}\""))]
    {
        let server = format!("ldapserver=127.0.0.1 ldapport={}", directory.port);
        let rule = format!("host all +staff 127.0.0.{host}/32 ldap {server} {options}");
        let refused = try_tanist(cluster, &["settings", "hba", "add", &format!("{rule} typo")]).unwrap_err();
        assert!(
            refused.contains("name=value") && !refused.contains("hush") && !refused.contains("127.85"),
            "{refused}"
        );
        tanist(cluster, &["settings", "hba", "add", &rule]);
    }
    for port in ports {
        wait_until_async(async || log_in(port, GUESTS, "bob", "hush-guests-bob").await.is_ok(), "the rules")
            .await;
    }
    (member, ports)
}

async fn write(clients: &[Client]) {
    for client in clients {
        client.batch_execute("INSERT INTO visits DEFAULT VALUES").await.unwrap();
    }
}

fn assert_no_password_is_shown(cluster: &TestCluster) {
    let mut grep = Command::new("grep");
    let found =
        grep.args(["-rE", "hush|LDAP authentication", "--include=*.log"]).arg(&cluster.stage.plan.dir);
    let mut shown = String::from_utf8_lossy(&found.output().unwrap().stdout).into_owned();
    shown += &(tanist(cluster, &["history", "--verbose"]) + &tanist(cluster, &["status", "--json"]));
    assert!(shown.contains("FATAL:  LDAP") && !shown.contains("hush"), "{shown}");
}

#[test]
fn every_client_is_checked_under_the_rule_for_its_own_address() {
    run_test(async {
        let (cluster, directory) = (TestCluster::begin_behind_proxy("ldap").await, Directory::start());
        let (_, ports) = prepare(&cluster, &directory).await;
        let (mut clients, before) = (Vec::new(), directory.failed_binds());
        for port in ports {
            clients.push(log_in(port, PEOPLE, "alice", PASSWORD).await.unwrap());
            for (host, password, expected) in [
                (PEOPLE, "hush-guests-alice", "LDAP authentication failed"),
                (PEOPLE, "stored", "LDAP authentication failed"),
                (GUESTS, PASSWORD, "LDAP authentication failed"),
                (GUESTS, "", "empty password"),
                (1, PASSWORD, "password authentication failed"),
            ] {
                let refusal = log_in(port, host, "alice", password).await.unwrap_err();
                assert!(refusal.contains(expected), "{host}, {password}: {refusal}");
            }
        }
        cluster.hand_over().await;
        write(&clients).await;
        cluster.whole().await;

        terminate_backends(&cluster, "alice").await;
        write(&clients).await;
        clients.push(log_in(ports[0], PEOPLE, "alice", PASSWORD).await.unwrap());
        directory.change_password("hush-new");
        write(&clients).await;
        terminate_backends(&cluster, "alice").await;
        for (client, code) in clients.iter().zip(["TAN0858", "TAN0853", "TAN0858"]) {
            let error = client.batch_execute("SELECT 1").await.unwrap_err();
            assert!(format!("{error:?}").contains(code), "{error:?}");
        }
        for port in ports {
            assert!(log_in(port, PEOPLE, "alice", PASSWORD).await.is_err());
            write(&[log_in(port, PEOPLE, "alice", "hush-new").await.unwrap()]).await;
        }
        // Eight wrong passwords, and one attempt by each proxy.
        assert_eq!(directory.failed_binds() - before, 10);
        assert_no_password_is_shown(&cluster);
        end_without_client_errors(cluster).await;
    });
}

#[test]
fn soak_connected_clients_outlast_a_hanging_directory_and_a_failover() {
    run_test(async {
        let (cluster, directory) = (TestCluster::begin_behind_proxy("ldap-hangs").await, Directory::start());
        tanist(&cluster, &["settings", "set", "proxy.hold.timeout_s=8", "authentication_timeout=600"]);
        let (member, ports) = prepare(&cluster, &directory).await;
        let mut clients = Vec::new();
        for port in ports {
            clients.push(log_in(port, PEOPLE, "alice", PASSWORD).await.unwrap());
        }
        let (term, primary) = (cluster.term().await, cluster.leader().await);
        directory.signal(Signal::SIGSTOP);
        let postmaster = cluster.stage.pids(&primary).postmaster.unwrap().to_string();
        let waiting = || {
            let found =
                Command::new("pgrep").args(["-P", &postmaster, "-f", "127.85.*authentication"]).output();
            String::from_utf8_lossy(&found.unwrap().stdout).lines().count()
        };
        let flood = |port| -> JoinSet<_> {
            (0..150).map(|n| log_in(port, PEOPLE, ["alice", "bob"][n % 2], "hush-wrong")).collect()
        };
        // The backends of clients that give up still count against the limit.
        let impatient = flood(ports[1]);
        wait_until(|| waiting() == 8, "backends that wait for the directory").await;
        drop(impatient);
        for login in flood(ports[0]).join_all().await {
            assert!(login.unwrap_err().contains("TAN0852"));
        }
        assert_eq!(waiting(), 8);
        tanist(&cluster, &["settings", "set", "proxy.hold.timeout_s=60"]);
        write(&clients).await;
        cluster.writes_flow().await;
        assert_eq!(cluster.term().await, term);

        // The trusted proxy needs no directory server to follow a change of primary.
        let other =
            cluster.stage.plan.nodes.iter().find(|node| ![&member.name, &primary.name].contains(&&node.name));
        tanist(&cluster, &["switchover", "--to", other.unwrap().name.as_str(), "--yes"]);
        write(&clients[..1]).await;
        directory.signal(Signal::SIGCONT);
        cluster.whole().await;
        cluster.lose_leader().await;
        write(&clients).await;

        drop(directory);
        for port in ports {
            assert!(
                log_in(port, PEOPLE, "alice", PASSWORD)
                    .await
                    .unwrap_err()
                    .contains("LDAP authentication failed")
            );
        }
        write(&clients).await;
        assert_no_password_is_shown(&cluster);
        cluster.end().await;
    });
}
