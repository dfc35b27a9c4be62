//! One member and a standalone proxy that accept the certificates of a company's CA.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::harness::{TestCluster, local_sql, tanist, wait_until};

pub const WHO: &str = "SELECT 'I am ' || session_user";

pub struct Company {
    pub cluster: TestCluster,
    pub ca: PathBuf,
    /// The server, its own proxy and a standalone proxy.
    pub ports: [u16; 3],
}

fn append(path: &Path, text: &str) {
    fs::write(path, fs::read_to_string(path).unwrap() + text).unwrap();
}

impl Company {
    pub async fn begin(name: &str) -> Self {
        Self::on(TestCluster::begin(name, 1).await).await
    }

    pub async fn on(mut cluster: TestCluster) -> Self {
        cluster.load.take().unwrap().finish().await;
        let (node, plan) = (cluster.leader().await, cluster.stage.plan.clone());
        local_sql(&cluster, &node, "CREATE USER alice; CREATE USER bob; CREATE USER carol PASSWORD 'c'");
        tanist(&cluster, &["settings", "set", "trusted_proxies=proxy-1"]);
        for rule in ["hostssl all carol all scram-sha-256 clientcert=verify-full", "hostssl all all all cert"]
        {
            tanist(&cluster, &["settings", "hba", "add", rule]);
        }
        let [write, read] = [(); 2].map(|()| test_support::free_port());
        let company = Self {
            cluster,
            ca: plan.dir.join("company"),
            ports: [node.postgres, write, plan.proxy.unwrap().write],
        };
        company.run(&["issue", "alice", "bob", "carol", "tanist_monitor", "relay:alice"]);
        let (stage, home, ca) = (&company.cluster.stage, plan.node_dir(&node), company.ca.display());
        stage.stop_proxy();
        stage.stop(&node);
        let own = format!("cert = '{0}/node.crt'\nkey = '{0}/node.key'\n", home.display());
        let files = |prefix| format!("{prefix}ca = '{ca}/ca.crt'\n{prefix}crl = '{ca}/ca.crl'\n");
        let proxy = format!("[proxy]\nwrite_port = {write}\nread_port = {read}\n{own}");
        append(&home.join("tanist.toml"), &format!("\n{proxy}[client_tls]\n{}", files("")));
        append(
            &plan.dir.join("proxy.toml"),
            &format!("\n[tls]\n{own}{}[timeouts]\nclient_login_s = 5\n", files("client_")),
        );
        stage.start(&node).unwrap();
        stage.start_proxy().unwrap();
        company.wait_until_answer("alice", "alice", "I am alice").await;
        company
    }

    pub fn run(&self, words: &[&str]) {
        let mut command = Command::new("../handbook/company-ca");
        let output = command.arg(&self.ca).args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    pub fn psql(&self, port: u16, user: &str, certificate: &str) -> Command {
        let files = format!("sslcert={0}.crt sslkey={0}.key", self.ca.join(certificate).display());
        let target =
            format!("host=127.0.0.1 port={port} dbname=postgres user={user} sslmode=require {files}");
        let mut command = Command::new("psql");
        command.args(["-Xw", &target]);
        command
    }

    /// A session that has run a statement, and runs `WHO` when its input is closed.
    pub fn idle_session(&self, port: u16, user: &str, certificate: &str) -> Child {
        let mut psql = self.psql(port, user, certificate);
        psql.args(["-c", "SELECT 1", "-f", "-", "-c", WHO]);
        let mut psql =
            psql.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        psql.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        psql
    }

    pub fn answer(&self, port: u16, user: &str, certificate: &str) -> String {
        format!("{:?}", self.psql(port, user, certificate).args(["-c", WHO]).output().unwrap())
    }

    pub async fn wait_until_answer(&self, user: &str, certificate: &str, expected: &str) {
        for port in self.ports {
            let what = format!("'{expected}' on port {port}, after {}", self.answer(port, user, certificate));
            wait_until(|| self.answer(port, user, certificate).contains(expected), &what).await;
        }
    }

    pub fn proxy_log(&self) -> String {
        fs::read_to_string(self.cluster.stage.plan.dir.join("proxy.log")).unwrap()
    }
}
