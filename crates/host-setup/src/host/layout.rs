//! The directories, addresses and ports of a new member, and the configuration that they produce.

use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;

use cluster::command::Kind;
use cluster::{Durability, NodeId};
use host_config::store::StoreSection;
use host_config::{Hooks, HostConfig, ListenAddresses, PostgresSection, ProxyPorts, TlsFiles, host_port};
use serde::{Deserialize, Serialize};

use super::{CONFIG, HostError, RESTORE_RECORD, restore_in_progress};
use crate::mounts;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    pub api: u16,
    pub peers: u16,
    pub postgres: u16,
    /// The proxy's port for read-write clients.
    pub write: u16,
    /// The proxy's port for read-only clients.
    pub read: u16,
}

impl Default for Ports {
    fn default() -> Self {
        Self { api: 8008, peers: 8009, postgres: 5432, write: 6432, read: 6433 }
    }
}

/// The operator's options for a new host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostLayout {
    /// The hostname or IP address at which other members reach this host.
    pub address: String,
    /// The directory for the configuration, certificates and API token.
    pub dir: PathBuf,
    /// The directory for the database and the member's other state.
    pub data_dir: PathBuf,
    /// The directory of the PostgreSQL binaries, if they are installed.
    pub pg_bin: Option<PathBuf>,
    /// The systemd unit in which PostgreSQL runs.
    pub unit: Option<String>,
    /// The listen addresses. If empty, they are derived from `address`.
    pub listen: Vec<String>,
    pub ports: Ports,
    /// Whether a proxy runs beside the server.
    pub proxy: bool,
    pub zone: String,
    /// The etcd of a new cluster. A joining host receives this setting from a member.
    pub store: Option<StoreSection>,
}

fn is_wildcard_address(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

impl HostLayout {
    /// Fails if the directories hold a member, a database or an unfinished restore.
    pub(super) fn must_be_free(&self) -> Result<(), HostError> {
        self.must_have_no_member()?;
        mounts::check_new(&self.data_dir).map_err(|why| HostError::Declared(why.to_string()))?;
        if self.data_dir.join(RESTORE_RECORD).exists() {
            return Err(restore_in_progress(&self.data_dir));
        }
        // Accept an empty `pgdata`, because it may be a mount point or symlink prepared in advance.
        let pgdata = Some(self.data_dir.join("pgdata")).filter(|path| !postgres::layout::is_vacant(path));
        self.refuse(pgdata)
    }

    pub(super) fn must_have_no_member(&self) -> Result<(), HostError> {
        self.refuse(
            [self.dir.join(CONFIG), self.data_dir.join("store")].into_iter().find(|path| path.exists()),
        )
    }

    fn refuse(&self, found: Option<PathBuf>) -> Result<(), HostError> {
        let Some(found) = found else { return Ok(()) };
        Err(HostError::AlreadyMember { found, dir: self.dir.clone(), data_dir: self.data_dir.clone() })
    }

    /// The listen addresses. A hostname may resolve differently here (Debian maps it to 127.0.1.1), so a host
    /// that is given by name listens on all interfaces.
    fn hosts(&self) -> Result<Vec<String>, HostError> {
        let failed = |why: String| HostError::Address { address: self.address.clone(), why };
        if is_wildcard_address(&self.address) {
            return Err(failed("other hosts cannot connect to a wildcard address".to_string()));
        }
        if self.address.contains(':') && self.address.parse::<IpAddr>().is_err() {
            return Err(failed("expected a host name or IP address without a port".to_string()));
        }
        if !self.listen.is_empty() {
            return Ok(self.listen.clone());
        }
        if self.address.parse::<IpAddr>().is_ok() {
            return Ok(vec![self.address.clone()]);
        }
        let at = host_port(&self.address, self.ports.peers);
        host_config::check_address(&at).map_err(|why| failed(why.to_string()))?;
        at.to_socket_addrs().map_err(|e| failed(e.to_string()))?;
        Ok(vec![host_config::wildcard_address().to_string()])
    }

    pub fn config(&self, cluster: &str, name: &NodeId, kind: Kind) -> Result<HostConfig, HostError> {
        let hosts = self.hosts()?;
        let mut near = hosts.clone();
        // Also listen on loopback, for local clients.
        if !hosts.iter().any(|h| is_wildcard_address(h) || h == "127.0.0.1") {
            near.push("127.0.0.1".to_string());
        }
        let at = |hosts: &[String], port| -> String {
            hosts.iter().map(|h| host_port(h, port)).collect::<Vec<_>>().join(", ")
        };
        let tls = |file: &str| self.dir.join(file);
        let data = kind == Kind::Data;
        let bin_dir = self.pg_bin.clone();
        let server = |bin_dir| PostgresSection {
            bin_dir,
            port: self.ports.postgres,
            listen: near
                .iter()
                .map(|h| if is_wildcard_address(h) { "*".to_string() } else { h.clone() })
                .collect(),
            socket_dir: None,
            environment_file: None,
            unit: self.unit.clone(),
        };
        let proxy = ProxyPorts {
            enabled: true,
            write_port: self.ports.write,
            read_port: self.ports.read,
            metrics_port: None,
            listen: near.clone(),
            cert: Some(tls("node.crt")),
            key: Some(tls("node.key")),
        };
        Ok(HostConfig {
            cluster: cluster.to_string(),
            name: name.clone(),
            kind,
            data_dir: self.data_dir.clone(),
            address: self.address.clone(),
            join: Vec::new(),
            seeds: Vec::new(),
            secret_file: None,
            proxy_secret_file: None,
            bootstrap: None,
            durability: Durability::default(),
            token_file: tls("token"),
            allow_drills: false,
            traces: None,
            notifications: None,
            hooks: Hooks::default(),
            log: host_config::LogSection::default(),
            replica: host_config::replica::ReplicaSection::default(),
            virtual_ip: None,
            zone: self.zone.clone(),
            priority: 0,
            first_start: host_config::FirstStart::default(),
            restore: None,
            wal_max_mb: host_config::wal_max_mb(),
            listen: ListenAddresses { api: at(&near, self.ports.api), peers: at(&hosts, self.ports.peers) },
            api: host_config::ApiAccess::default(),
            postgres_tls: None,
            client_tls: None,
            tls: TlsFiles { ca: tls("ca.crt"), cert: tls("node.crt"), key: tls("node.key") },
            store: None,
            postgres: if data { Some(server(bin_dir.ok_or(HostError::NoPostgres)?)) } else { None },
            proxy: (data && self.proxy).then_some(proxy),
            members: Vec::new(),
        })
    }
}

/// Every `host:port` that a host with this configuration listens on.
pub(super) fn listened_on(config: &HostConfig) -> Vec<String> {
    let agent = [&config.listen.peers, &config.listen.api];
    let mut all: Vec<String> =
        agent.into_iter().flat_map(|l| host_config::split_addresses(l)).map(ToString::to_string).collect();
    let server = config.postgres.iter().flat_map(|p| p.listen.iter().map(|h| (h, p.port)));
    let proxy =
        config.proxy.iter().flat_map(|p| p.listen.iter().flat_map(|h| [(h, p.write_port), (h, p.read_port)]));
    all.extend(server.chain(proxy).map(|(host, port)| {
        let host = if host == "*" { host_config::wildcard_address() } else { host.as_str() };
        host_port(host, port)
    }));
    all
}
