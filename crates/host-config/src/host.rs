//! The TOML configuration of one host. Unknown keys are rejected.
//!
//! Cluster-wide settings are in the cluster state. A few keys here give their initial values on the host that
//! creates the cluster.

pub(crate) mod declaration;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster::command::{Addresses, Kind, Registration, Tags};
use cluster::{Durability, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::{ApiAccess, ClientTls, PostgresTls};
use crate::address::check_address;
use crate::first_start::FirstStart;
use crate::log::LogSection;
use crate::notifications::NotificationSection;
use crate::replica::ReplicaSection;
use crate::restore::RestoreSection;
use crate::store::{self, StoreSection};
use crate::virtual_ip::VirtualIp;

/// The configuration file of one host. The doc comments of its keys are published in the reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostConfig {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of this member.
    /// Limits: up to 40 lowercase letters, digits and inner dashes, starting with a letter.
    pub name: NodeId,
    /// Whether the member runs PostgreSQL, only votes, or votes and stores WAL.
    /// Limits: `data`, `witness` or `wal-witness`.
    #[serde(default)]
    pub kind: Kind,
    /// Directory for the member's state. PostgreSQL's data directory is its subdirectory `pgdata`.
    /// Limits: absolute path.
    pub data_dir: PathBuf,
    /// Host name or IP address that other members connect to.
    pub address: String,
    /// Peer addresses of agents to contact when this member has to join the cluster.
    /// Limits: list of `host:port`.
    #[serde(default)]
    pub join: Vec<String>,
    /// Hosts that create the cluster together, and that a host with an empty `data_dir` asks for admission.
    /// Limits: list of up to 16 `host` or `host:port`, in the same order on all seeds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seeds: Vec<String>,
    /// File with the secret that admits a host as a member. Required with `seeds`.
    /// Limits: at least 16 bytes.
    pub secret_file: Option<PathBuf>,
    /// File with the secret that admits a standalone proxy.
    /// Limits: at least 16 bytes, different from the secret in `secret_file`.
    pub proxy_secret_file: Option<PathBuf>,
    /// File whose existence allows this host to create the cluster. It is removed afterward.
    pub bootstrap: Option<PathBuf>,
    /// Initial durability mode of a cluster that this host creates.
    /// Limits: `quorum`, `quorum-relaxed` or `async`.
    #[serde(default)]
    pub durability: Durability,
    /// File with the API token that authorizes changes.
    pub token_file: PathBuf,
    /// Whether `tanist drill` may inject faults on this host.
    #[serde(default)]
    pub allow_drills: bool,
    /// OpenTelemetry collector that receives a trace of each failover and switchover.
    /// Limits: `http://host:port`.
    pub traces: Option<String>,
    /// Initial zone of this member. Also the zone of this host's proxy, which reads it at startup.
    #[serde(default)]
    pub zone: String,
    /// Initial failover priority of the member that creates the cluster. Among equal candidates, the highest
    /// is promoted.
    #[serde(default)]
    pub priority: i32,
    /// Megabytes of retained WAL above which a WAL witness asks to leave the synchronous standbys.
    #[serde(default = "wal_max_mb")]
    pub wal_max_mb: u64,
    /// Addresses on which the agent listens. Required.
    pub listen: ListenAddresses,
    /// Access control and TLS for the HTTP API.
    #[serde(default, skip_serializing_if = "ApiAccess::is_default")]
    pub api: ApiAccess,
    /// The member's certificate, which the agent renews automatically. Required.
    pub tls: TlsFiles,
    /// The state store, which must be the same on all hosts. Without this section, the embedded store is
    /// used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreSection>,
    /// The local PostgreSQL server. Required on a data member.
    pub postgres: Option<PostgresSection>,
    /// Your own certificate for PostgreSQL's port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_tls: Option<PostgresTls>,
    /// Your own CA for the client certificates on the ports of PostgreSQL and of this host's proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_tls: Option<ClientTls>,
    /// The proxy on this host. Without this section, no proxy runs.
    pub proxy: Option<ProxyPorts>,
    /// Commands that run when the member's role changes.
    #[serde(default)]
    pub hooks: Hooks,
    /// Where problems and failovers are reported. Use the same section on all members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notifications: Option<NotificationSection>,
    /// Destination, format and rotation of the logs.
    #[serde(default, skip_serializing_if = "LogSection::is_default")]
    pub log: LogSection,
    /// How this member is cloned, and how it reads the WAL archive.
    #[serde(default, skip_serializing_if = "ReplicaSection::is_default")]
    pub replica: ReplicaSection,
    /// Virtual IPs that this host holds while it is the primary. PostgreSQL or the proxy must listen on all
    /// addresses.
    pub virtual_ip: Option<VirtualIp>,
    /// The initial database and settings. Only the host that creates the cluster uses them, and only once.
    #[serde(default, skip_serializing_if = "FirstStart::is_default")]
    pub first_start: FirstStart,
    /// The backup from which the first seed creates the cluster. Requires `seeds`, and is ignored once the cluster
    /// exists. The settings in `[first_start]` override the restored ones; its keys for a new database are ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreSection>,
    /// The other initial members of a cluster that this host creates, one section for each.
    #[serde(default, rename = "member")]
    pub members: Vec<InitialMember>,
}

/// Addresses on which the agent listens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListenAddresses {
    /// Addresses of the HTTP API and the dashboard.
    /// Limits: comma-separated `host:port`.
    pub api: String,
    /// Addresses for connections from other agents and from proxies.
    /// Limits: comma-separated `host:port`.
    pub peers: String,
}

/// The member's certificate files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// File with the cluster's CA certificate.
    /// Limits: PEM.
    pub ca: PathBuf,
    /// File with the member's certificate.
    /// Limits: PEM.
    pub cert: PathBuf,
    /// File with the member's private key.
    /// Limits: PEM, mode 0600.
    pub key: PathBuf,
}

/// The local PostgreSQL server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PostgresSection {
    /// Directory of the PostgreSQL executables.
    pub bin_dir: PathBuf,
    /// TCP port of PostgreSQL.
    pub port: u16,
    /// Addresses on which PostgreSQL listens.
    #[serde(default = "loopback")]
    pub listen: Vec<String>,
    /// Directory for the Unix sockets of PostgreSQL and the guard. Set it if `data_dir` is too long for a
    /// socket path.
    pub socket_dir: Option<PathBuf>,
    /// The systemd unit that runs PostgreSQL, such as `postgresql@15-main`. If unset, PostgreSQL is a child
    /// process of the guard.
    /// Limits: without `.service`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// File with environment variables for PostgreSQL and its programs, as lines of `NAME = 'value'`.
    /// Limits: absolute path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment_file: Option<PathBuf>,
}

/// The proxy on a member's host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ProxyPorts {
    /// Whether the proxy runs.
    pub enabled: bool,
    /// Port for read-write clients.
    pub write_port: u16,
    /// Port for read-only clients.
    pub read_port: u16,
    /// Port for the proxy's `/metrics`, `/liveness` and `/readiness`, on the first address of `listen`. There
    /// is no authentication.
    pub metrics_port: Option<u16>,
    /// Addresses on which the proxy listens.
    pub listen: Vec<String>,
    /// File with the certificate presented to clients. If unset, the proxy does not offer TLS.
    /// Limits: PEM.
    pub cert: Option<PathBuf>,
    /// File with the private key for `cert`.
    /// Limits: PEM, mode 0600.
    pub key: Option<PathBuf>,
}

impl ProxyPorts {
    /// The `host:port` of the metrics and health checks.
    #[must_use]
    pub fn metrics_address(&self) -> Option<String> {
        Some(host_port(self.listen.first()?, self.metrics_port?))
    }
}

impl Default for ProxyPorts {
    fn default() -> Self {
        Self {
            enabled: true,
            write_port: 6432,
            read_port: 6433,
            metrics_port: None,
            listen: loopback(),
            cert: None,
            key: None,
        }
    }
}

/// Commands that run when the member's role changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Hooks {
    /// Command that runs after this host becomes `primary` or `replica`.
    /// Limits: list of an absolute path and arguments.
    pub on_role_change: Vec<String>,
    /// Command that runs before this host is promoted. If it fails, the host is not promoted.
    /// Limits: list of an absolute path and arguments.
    pub pre_promote: Vec<String>,
    /// Seconds after which a hook is killed.
    /// Limits: 1 to 3600.
    pub limit_s: u64,
}

impl Default for Hooks {
    fn default() -> Self {
        Self { on_role_change: Vec::new(), pre_promote: Vec::new(), limit_s: 30 }
    }
}

impl Hooks {
    fn check(&self) -> Result<(), String> {
        for (key, command) in [("on_role_change", &self.on_role_change), ("pre_promote", &self.pre_promote)] {
            if command.first().is_some_and(|program| !program.starts_with('/')) {
                return Err(format!(
                    "hooks.{key} must begin with an absolute path, such as [\"/usr/local/bin/notify\"]"
                ));
            }
        }
        let limits = 1..=3600;
        limits.contains(&self.limit_s).then_some(()).ok_or("hooks.limit_s must be from 1 to 3600".to_string())
    }
}

/// Validates the name of the systemd unit that runs PostgreSQL.
pub fn check_unit(name: &str) -> Result<(), &'static str> {
    let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "@-_.".contains(c));
    let fits =
        plain && name.starts_with(char::is_alphanumeric) && !name.ends_with(".service") && name != "tanist";
    fits.then_some(())
        .ok_or("expected a PostgreSQL service name without '.service', such as postgresql@15-main")
}

/// The default limit on the WAL that a WAL witness retains: 16 GB.
#[must_use]
pub fn wal_max_mb() -> u64 {
    16 * 1024
}

fn loopback() -> Vec<String> {
    vec!["127.0.0.1".to_string()]
}

/// Another member that is registered when the cluster is created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InitialMember {
    /// Name of the member.
    pub name: NodeId,
    /// Kind of the member.
    /// Limits: `data`, `witness` or `wal-witness`.
    #[serde(default)]
    pub kind: Kind,
    /// Peer address of the member's agent.
    /// Limits: `host:port`.
    pub peers: String,
    /// Address of the member's HTTP API.
    /// Limits: `host:port`.
    pub api: String,
    /// Address of the member's PostgreSQL; empty for a witness.
    /// Limits: `host:port`.
    #[serde(default)]
    pub postgres: String,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("TAN0001: could not read configuration file '{path}': {why}. Specify the file with --config")]
    Unreadable { path: PathBuf, why: String },
    #[error("TAN0002: invalid configuration file '{path}': {why}. Nothing was started or changed")]
    Wrong { path: PathBuf, why: String },
    /// A configuration that has `seeds` is incomplete or invalid. Its values may come from environment
    /// variables.
    #[error("TAN0060: invalid declaration: {0}. Nothing was started or changed")]
    Declaration(String),
}

impl ConfigError {
    #[must_use]
    pub fn unreadable(path: &Path, why: &std::io::Error) -> Self {
        Self::Unreadable { path: path.to_owned(), why: why.to_string() }
    }

    #[must_use]
    pub fn wrong(path: &Path, why: impl Into<String>) -> Self {
        Self::Wrong { path: path.to_owned(), why: why.into() }
    }
}

impl HostConfig {
    /// Reads and validates the configuration. One with `seeds` (a declaration) also takes keys from
    /// environment variables.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        if let Some(declared) = declaration::load(path)? {
            return Ok(declared);
        }
        let text = text_file::read(path).map_err(|e| ConfigError::unreadable(path, &e))?;
        let wrong = |why: String| ConfigError::wrong(path, why);
        let config: Self = toml::from_str(&text).map_err(|e| wrong(text_file::toml_error(&text, &e)))?;
        config.check().map_err(wrong)?;
        Ok(config)
    }

    #[must_use]
    pub fn environment_file(&self) -> Option<&Path> {
        self.postgres.as_ref()?.environment_file.as_deref()
    }

    pub fn check(&self) -> Result<(), String> {
        if !self.data_dir.is_absolute() {
            return Err("data_dir must be an absolute path".into());
        }
        if self.kind == Kind::Data && self.postgres.is_none() {
            return Err(
                "a data member requires a [postgres] section; for a witness, set kind = \"witness\" or \"wal-witness\"".into()
            );
        }
        let addresses = [("listen.api", &self.listen.api), ("listen.peers", &self.listen.peers)];
        for (key, all) in addresses.into_iter().chain(self.join.iter().map(|a| ("join", a))) {
            let checked = split_addresses(all).try_for_each(check_address);
            checked.map_err(|why| format!("{key} = \"{all}\": {why}"))?;
        }
        if self.environment_file().is_some_and(Path::is_relative) {
            return Err("postgres.environment_file must be an absolute path".into());
        }
        self.hooks.check()?;
        self.log.check()?;
        if let Some(section) = &self.notifications {
            section.check().map_err(|why| format!("[notifications]: {why}"))?;
        }
        self.first_start.check().map_err(|why| format!("first_start.{why}"))?;
        if let Some(restore) = &self.restore {
            if !self.is_declared() {
                return Err("[restore] requires seeds; on a host without them, run 'tanist restore'".into());
            }
            restore.check(&self.first_start.backup).map_err(|why| format!("[restore]: {why}"))?;
        }
        if let Some(tls) = &self.client_tls {
            tls.check().map_err(|why| format!("[client_tls]: {why}"))?;
        }
        if let Some(tls) = &self.postgres_tls {
            tls.check().map_err(|why| format!("[postgres_tls]: {why}"))?;
        }
        self.api.check().map_err(|why| format!("[api]: {why}"))?;
        if let Some(unit) = self.postgres.as_ref().and_then(|p| p.unit.as_ref()) {
            check_unit(unit).map_err(|why| format!("postgres.unit = \"{unit}\": {why}"))?;
        }
        self.replica.check().map_err(|why| format!("[replica]: {why}"))?;
        if let Some(virtual_ip) = &self.virtual_ip {
            let Some(postgres) = &self.postgres else {
                return Err("a witness cannot hold a virtual IP; remove [virtual_ip]".into());
            };
            let proxy = self.proxy.iter().filter(|p| p.enabled).flat_map(|p| &p.listen);
            let listen: Vec<String> = postgres.listen.iter().chain(proxy).cloned().collect();
            virtual_ip.check(&self.address, &listen)?;
        }
        if let Some(store) = &self.store {
            store.check().map_err(|why| format!("[store]: {why}"))?;
        }
        if let Some(url) = &self.traces {
            let address = url.strip_prefix("http://").ok_or("expected http://host:port");
            let checked = address.and_then(|a| check_address(a.trim_end_matches('/')));
            checked.map_err(|why| format!("traces = \"{url}\": {why}"))?;
        }
        Ok(())
    }

    /// The `[store]` section, if the cluster state is in etcd.
    #[must_use]
    pub fn etcd(&self) -> Option<&StoreSection> {
        self.store.as_ref().filter(|s| s.kind == store::StoreKind::Etcd)
    }

    /// The addresses at which other members reach this host.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        let at = |address: &str| {
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
            port.map_or(String::new(), |port| host_port(&self.address, port))
        };
        let postgres = self.postgres.as_ref().map_or(String::new(), |p| host_port(&self.address, p.port));
        Addresses { peers: at(&self.listen.peers), api: at(&self.listen.api), postgres }
    }

    /// The initial members of a cluster that this host creates, including itself.
    #[must_use]
    pub fn registrations(&self) -> BTreeMap<NodeId, Registration> {
        let tags = Tags { priority: self.priority, zone: self.zone.clone(), ..Tags::default() };
        let own = Registration { kind: self.kind, addresses: self.addresses(), tags };
        let other = |m: &InitialMember| {
            let addresses =
                Addresses { peers: m.peers.clone(), api: m.api.clone(), postgres: m.postgres.clone() };
            (m.name.clone(), Registration { kind: m.kind, addresses, tags: Tags::default() })
        };
        self.members.iter().map(other).chain([(self.name.clone(), own)]).collect()
    }
}

/// Splits a comma-separated list of addresses.
pub fn split_addresses(addresses: &str) -> impl Iterator<Item = &str> {
    addresses.split(',').map(str::trim)
}

/// `host:port`; IPv6 addresses are put in brackets.
#[must_use]
pub fn host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_address_is_bracketed() {
        assert_eq!(host_port("fd00::1", 5432), "[fd00::1]:5432");
        assert_eq!(host_port("db1", 5432), "db1:5432");
        assert_eq!(split_addresses("[::1]:1, db1:2").collect::<Vec<_>>(), ["[::1]:1", "db1:2"]);
    }

    #[test]
    fn address_must_have_a_valid_host_and_port() {
        for good in ["127.0.0.1:8008", "db-1.example.com:1", "[::1]:8009", "n_1:0"] {
            assert_eq!(check_address(good), Ok(()), "{good}");
        }
        for bad in
            ["", ":1", "host", "host:", "host:x", "host:70000", "::1:8009", "[::z]:1", "a b:1", "u@h:1"]
        {
            assert!(check_address(bad).is_err(), "{bad}");
        }
    }
}
