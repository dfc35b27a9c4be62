//! Creates the directories, certificates, passwords, token and configuration files of a local cluster.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use cluster::NodeId;
use cluster::command::Kind;
use host_config::{Hooks, HostConfig, InitialMember, ListenAddresses, PostgresSection, TlsFiles};
use peers::certs::CertificateAuthority;
use postgres::secrets::SUPERUSER_FILE;
use postgres::{RunAs, Secrets};

use crate::error::{PlaygroundError, dir_error, material};
use crate::layout::{ClusterOptions, PROXY, Plan, PlannedNode};

impl Plan {
    pub(crate) fn provision(&self, owner: RunAs, trusts_proxy: bool) -> Result<(), PlaygroundError> {
        let ca = CertificateAuthority::create("playground").map_err(material)?;
        ca.save(&self.dir).map_err(material)?;
        let proxy = NodeId::new(PROXY).map_err(material)?;
        let issued = ca.issue_to_proxy(&proxy).map_err(material)?;
        issued.save_as(&self.dir, "proxy").map_err(material)?;
        let secrets = Secrets::generate().map_err(material)?;
        let token = Secrets::generate().map_err(material)?;
        for node in &self.nodes {
            self.provision_node(node, &ca, &secrets, owner, trusts_proxy)?;
            write(&self.token_file_of(node), &format!("{}\n", token.monitor.reveal()), 0o600)?;
        }
        if let Some(first) = self.nodes.first() {
            let file = self.token_file();
            symlink(self.token_file_of(first), &file).map_err(dir_error(&file))?;
        }
        if let Some(first) = self.data_nodes().next() {
            let home = postgres::NodeDir::new(self.node_dir(first)).map_err(material)?;
            let file = self.superuser_file();
            symlink(home.secrets().join(SUPERUSER_FILE), &file).map_err(dir_error(&file))?;
        }
        self.provision_proxy()
    }

    fn provision_node(
        &self,
        node: &PlannedNode,
        ca: &CertificateAuthority,
        secrets: &Secrets,
        owner: RunAs,
        trusts_proxy: bool,
    ) -> Result<(), PlaygroundError> {
        let dir = self.node_dir(node);
        let home = postgres::NodeDir::new(&dir).map_err(material)?;
        home.create(owner).map_err(material)?;
        secrets.store(&home.secrets(), owner).map_err(material)?;
        let issued = ca.issue(&node.name, std::slice::from_ref(&node.address)).map_err(material)?;
        issued.save(&dir).map_err(material)?;
        write(&dir.join("ca.crt"), ca.certificate(), 0o644)?;
        if node.kind == Kind::Data {
            // A data member needs the CA key to admit new members, as on a real host.
            write(&dir.join("ca.key"), ca.key(), 0o600)?;
        }
        let first = self.nodes.first().is_some_and(|n| n.name == node.name);
        if first {
            write(&dir.join("bootstrap"), "", 0o600)?;
        }
        let mut config = self.host_config(node, first);
        config.first_start.trusted_proxies.extend((first && trusts_proxy).then(|| PROXY.to_string()));
        let text = toml::to_string(&config).map_err(material)?;
        write(&dir.join("tanist.toml"), &text, 0o644)
    }

    fn host_config(&self, node: &PlannedNode, first: bool) -> HostConfig {
        let dir = self.node_dir(node);
        let at = |n: &PlannedNode, port: u16| format!("{}:{port}", n.address);
        let listed = |n: &PlannedNode| InitialMember {
            name: n.name.clone(),
            kind: n.kind,
            peers: at(n, n.peers),
            api: at(n, n.api),
            postgres: if n.kind == Kind::Data { at(n, n.postgres) } else { String::new() },
        };
        let others = || self.nodes.iter().filter(|n| n.name != node.name);
        let server = PostgresSection {
            bin_dir: self.pg_bin.clone(),
            port: node.postgres,
            listen: vec![node.address.clone()],
            socket_dir: None,
            environment_file: None,
            unit: None,
        };
        HostConfig {
            cluster: "playground".to_string(),
            name: node.name.clone(),
            kind: node.kind,
            address: node.address.clone(),
            join: others().map(|n| at(n, n.peers)).collect(),
            seeds: Vec::new(),
            secret_file: None,
            proxy_secret_file: None,
            bootstrap: first.then(|| dir.join("bootstrap")),
            durability: self.durability,
            token_file: self.token_file_of(node),
            allow_drills: true,
            zone: String::new(),
            priority: 0,
            traces: None,
            notifications: None,
            hooks: Hooks::default(),
            log: host_config::LogSection::default(),
            replica: host_config::replica::ReplicaSection::default(),
            virtual_ip: None,
            first_start: host_config::FirstStart::default(),
            restore: None,
            wal_max_mb: host_config::wal_max_mb(),
            listen: ListenAddresses { api: at(node, node.api), peers: at(node, node.peers) },
            api: host_config::ApiAccess::default(),
            postgres_tls: None,
            client_tls: None,
            tls: TlsFiles { ca: dir.join("ca.crt"), cert: dir.join("node.crt"), key: dir.join("node.key") },
            postgres: (node.kind == Kind::Data).then_some(server),
            proxy: None,
            store: self.store.clone(),
            members: if first { others().map(listed).collect() } else { Vec::new() },
            data_dir: dir,
        }
    }

    /// Writes the proxy's configuration, if the cluster has one.
    fn provision_proxy(&self) -> Result<(), PlaygroundError> {
        let Some(proxy) = self.proxy else { return Ok(()) };
        let (cert, key) = self.proxy_files();
        let agents: Vec<String> =
            self.nodes.iter().map(|n| format!("\"{}:{}\"", n.address, n.peers)).collect();
        let (keys, sections) = api::settings::proxy::recommended_config();
        let text = format!(
            "# The proxy of this playground.\nlisten = [\"127.0.0.1:{}\"]\nlisten_read = [\"127.0.0.1:{}\"]\n{keys}\n\
             [cluster]\nagents = [{}]\nca = {:?}\ncert = {cert:?}\nkey = {key:?}\nserver_tls = {}\n\n{sections}",
            proxy.write,
            proxy.read,
            agents.join(", "),
            self.dir.join("ca.crt"),
            self.network.is_some(),
        );
        write(&self.dir.join("proxy.toml"), &text, 0o644)
    }
}

pub(crate) fn write(path: &Path, text: &str, mode: u32) -> Result<(), PlaygroundError> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(path)
        .map_err(dir_error(path))?;
    file.write_all(text.as_bytes()).map_err(dir_error(path))
}

/// Returns a directory that PostgreSQL's user can access and whose path is short enough. If the requested one
/// is unsuitable, creates one in `/var/tmp` and records it in a `moved-to` file.
pub(crate) fn accessible_dir(asked: &Path) -> Result<PathBuf, PlaygroundError> {
    fs::create_dir_all(asked).map_err(dir_error(asked))?;
    let asked = asked.canonicalize().map_err(dir_error(asked))?;
    let open = |p: &Path| fs::metadata(p).is_ok_and(|m| m.permissions().mode() & 0o001 != 0);
    let root = nix::unistd::geteuid().is_root();
    fs::set_permissions(&asked, fs::Permissions::from_mode(0o755)).map_err(dir_error(&asked))?;
    let long = asked.as_os_str().len() > 70;
    if !long && (!root || asked.ancestors().all(open)) {
        return Ok(asked);
    }
    let tag: u32 = asked
        .as_os_str()
        .as_encoded_bytes()
        .iter()
        .fold(5381, |h: u32, b| h.wrapping_mul(33) ^ u32::from(*b));
    let dir = PathBuf::from(format!("/var/tmp/tanist-{tag:08x}"));
    fs::create_dir_all(&dir).map_err(dir_error(&dir))?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).map_err(dir_error(&dir))?;
    write(&asked.join("moved-to"), &dir.display().to_string(), 0o644)?;
    Ok(dir)
}

/// Copies the binary into the cluster's directory, so that a rebuild does not affect the cluster.
pub(crate) fn program(options: &ClusterOptions, dir: &Path) -> Result<PathBuf, PlaygroundError> {
    let own = || std::env::current_exe().map_err(dir_error(dir));
    let from = options.binary.clone().map_or_else(own, Ok)?;
    let to = dir.join("tanist");
    fs::copy(&from, &to).map_err(dir_error(&to))?;
    // Flush the copy now, or its writeback could delay the running cluster's fsync calls.
    fs::File::open(&to).and_then(|copy| copy.sync_all()).map_err(dir_error(&to))?;
    fs::set_permissions(&to, fs::Permissions::from_mode(0o755)).map_err(dir_error(&to))?;
    Ok(to)
}
