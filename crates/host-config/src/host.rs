//! The configuration of one host: TOML, unknown keys refused.
//!
//! Everything that concerns the whole cluster is agreed, not configured; a few
//! values here are only used by the node that makes the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster::command::{Addresses, Kind, Registration, Tags};
use cluster::{Durability, NodeId};
use serde::{Deserialize, Serialize};

use crate::access::{ApiAccess, PostgresTls};
use crate::address::check_address;
use crate::replica::ReplicaSection;
use crate::store::{self, StoreSection};
use crate::virtual_ip::VirtualIp;

/// One host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostConfig {
    /// Name of the cluster.
    pub cluster: String,
    /// Our name in it.
    pub name: NodeId,
    /// What we are.
    #[serde(default)]
    pub kind: Kind,
    /// The folder that holds everything of this node.
    pub data_dir: PathBuf,
    /// The host under which others reach us.
    pub address: String,
    /// Agents to ask for a seat, `host:port`.
    #[serde(default)]
    pub join: Vec<String>,
    /// File whose existence lets this node make the cluster, once.
    pub bootstrap: Option<PathBuf>,
    /// Durability of a cluster made here.
    #[serde(default)]
    pub durability: Durability,
    /// File that holds the token for changing verbs.
    pub token_file: PathBuf,
    /// Whether faults may be made here on request.
    #[serde(default)]
    pub allow_drills: bool,
    /// An OpenTelemetry collector, `http://host:4318`: it gets a trace of each change of leaders.
    pub traces: Option<String>,
    /// Where this node stands.
    #[serde(default)]
    pub zone: String,
    /// Among equals the highest leads.
    #[serde(default)]
    pub priority: i32,
    /// A witness that keeps WAL wants out of the commit rule when it keeps more than so many megabytes.
    #[serde(default = "wal_max_mb")]
    pub wal_max_mb: u64,
    /// Where we listen.
    pub listen: ListenAddresses,
    /// Who may use the API, and how.
    #[serde(default, skip_serializing_if = "ApiAccess::is_default")]
    pub api: ApiAccess,
    /// Our certificates.
    pub tls: TlsFiles,
    /// Where the cluster state is kept; without it in the agents themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreSection>,
    /// Our server; not on a witness.
    pub postgres: Option<PostgresSection>,
    /// The operator's certificates for the servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_tls: Option<PostgresTls>,
    /// A proxy on this host; none without it.
    pub proxy: Option<ProxyPorts>,
    /// Commands that run when our role changes.
    #[serde(default)]
    pub hooks: Hooks,
    /// How our copy of the database is made, and how the WAL archive is read.
    #[serde(default, skip_serializing_if = "ReplicaSection::is_default")]
    pub replica: ReplicaSection,
    /// Addresses that this host has while its server leads; none without it.
    pub virtual_ip: Option<VirtualIp>,
    /// Everybody else, for a cluster made here.
    #[serde(default, rename = "member")]
    pub members: Vec<InitialMember>,
}

/// Where an agent listens: `host:port`, or several of them with commas between.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenAddresses {
    /// HTTP API and dashboard.
    pub api: String,
    /// Other agents.
    pub peers: String,
}

/// Certificate files, PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// The cluster's CA.
    pub ca: PathBuf,
    /// Our certificate.
    pub cert: PathBuf,
    /// Its key, mode 0600.
    pub key: PathBuf,
}

/// Our PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostgresSection {
    /// Where its programs are.
    pub bin_dir: PathBuf,
    /// Its port.
    pub port: u16,
    /// Addresses it listens on.
    #[serde(default = "loopback")]
    pub listen: Vec<String>,
    /// Folder for its unix socket, where the data folder's path is too long.
    pub socket_dir: Option<PathBuf>,
    /// The unit of systemd's in which it runs, such as `postgresql@15-main`; without one it is the guard's child.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
}

/// A proxy beside the server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProxyPorts {
    /// Whether it runs.
    pub enabled: bool,
    /// Port for those who write.
    pub write_port: u16,
    /// Port for those who read.
    pub read_port: u16,
    /// Addresses it listens on.
    pub listen: Vec<String>,
    /// Certificate and key for its clients, PEM; without them TLS is not offered.
    pub cert: Option<PathBuf>,
    /// The key, mode 0600.
    pub key: Option<PathBuf>,
}

impl Default for ProxyPorts {
    fn default() -> Self {
        Self { enabled: true, write_port: 6432, read_port: 6433, listen: loopback(), cert: None, key: None }
    }
}

/// Commands of the operator's: a program with its path, and arguments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Hooks {
    /// Told that this host is `primary` or `replica` now.
    pub on_role_change: Vec<String>,
    /// Asked before this host is promoted; when it fails, another host leads.
    pub pre_promote: Vec<String>,
    /// Each is killed after so many seconds, 1 to 3600.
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
                    "hooks.{key} must begin with the path of a program, as [\"/usr/local/bin/tell\"]"
                ));
            }
        }
        let limits = 1..=3600;
        limits.contains(&self.limit_s).then_some(()).ok_or("hooks.limit_s must be from 1 to 3600".to_string())
    }
}

/// Whether `name` may name the unit that a server runs in.
///
/// # Errors
/// Why not.
pub fn check_unit(name: &str) -> Result<(), &'static str> {
    let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "@-_.".contains(c));
    let fits =
        plain && name.starts_with(char::is_alphanumeric) && !name.ends_with(".service") && name != "tanist";
    fits.then_some(()).ok_or("name a service of PostgreSQL's, without '.service', such as postgresql@15-main")
}

/// What a witness that keeps WAL may keep unless its host says otherwise: 16 GB.
#[must_use]
pub fn wal_max_mb() -> u64 {
    16 * 1024
}

fn loopback() -> Vec<String> {
    vec!["127.0.0.1".to_string()]
}

/// Another node, as known beforehand.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitialMember {
    /// Its name.
    pub name: NodeId,
    /// What it is.
    #[serde(default)]
    pub kind: Kind,
    /// Where its agent listens for others.
    pub peers: String,
    /// Where its API is.
    pub api: String,
    /// Where its PostgreSQL is; empty on a witness.
    #[serde(default)]
    pub postgres: String,
}

/// A file that can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// It can't be read.
    #[error("TAN0001: the configuration '{path}' can't be read: {why}. Give an existing file with --config")]
    Unreadable {
        /// Which.
        path: PathBuf,
        /// Why.
        why: String,
    },
    /// It says something that is not understood.
    #[error("TAN0002: the configuration '{path}' is not right: {why}. Nothing was started or changed")]
    Wrong {
        /// Which.
        path: PathBuf,
        /// What and where.
        why: String,
    },
}

impl ConfigError {
    /// `Unreadable`.
    #[must_use]
    pub fn unreadable(path: &Path, why: &std::io::Error) -> Self {
        Self::Unreadable { path: path.to_owned(), why: why.to_string() }
    }

    /// `Wrong`.
    #[must_use]
    pub fn wrong(path: &Path, why: impl Into<String>) -> Self {
        Self::Wrong { path: path.to_owned(), why: why.into() }
    }
}

impl HostConfig {
    /// Reads and checks a file.
    ///
    /// # Errors
    /// `Unreadable` or `Wrong`, in one sentence.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = text_file::read(path).map_err(|e| ConfigError::unreadable(path, &e))?;
        let wrong = |why: String| ConfigError::wrong(path, why);
        let config: Self = toml::from_str(&text).map_err(|e| wrong(text_file::toml_error(&text, &e)))?;
        config.check().map_err(wrong)?;
        Ok(config)
    }

    /// Whether it can be used as it stands.
    ///
    /// # Errors
    /// What is wrong, in words.
    pub fn check(&self) -> Result<(), String> {
        if !self.data_dir.is_absolute() {
            return Err("data_dir must be an absolute path".into());
        }
        if self.kind == Kind::Data && self.postgres.is_none() {
            return Err(
                "a node with data needs a [postgres] section; a witness says kind = \"witness\" or \"wal-witness\"".into()
            );
        }
        let addresses = [("listen.api", &self.listen.api), ("listen.peers", &self.listen.peers)];
        for (key, all) in addresses.into_iter().chain(self.join.iter().map(|a| ("join", a))) {
            let checked = split_addresses(all).try_for_each(check_address);
            checked.map_err(|why| format!("{key} = \"{all}\": {why}"))?;
        }
        self.hooks.check()?;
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
                return Err("a witness never leads: take [virtual_ip] out".into());
            };
            let proxy = self.proxy.iter().filter(|p| p.enabled).flat_map(|p| &p.listen);
            let listen: Vec<String> = postgres.listen.iter().chain(proxy).cloned().collect();
            virtual_ip.check(&self.address, &listen)?;
        }
        if let Some(store) = &self.store {
            store.check().map_err(|why| format!("[store]: {why}"))?;
        }
        if let Some(url) = &self.traces {
            let address = url.strip_prefix("http://").ok_or("it is no http://host:port");
            let checked = address.and_then(|a| check_address(a.trim_end_matches('/')));
            checked.map_err(|why| format!("traces = \"{url}\": {why}"))?;
        }
        Ok(())
    }

    /// The etcd that keeps the cluster state, if one does.
    #[must_use]
    pub fn etcd(&self) -> Option<&StoreSection> {
        self.store.as_ref().filter(|s| s.kind == store::StoreKind::Etcd)
    }

    /// Where others reach us.
    #[must_use]
    pub fn addresses(&self) -> Addresses {
        let at = |address: &str| {
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
            port.map_or(String::new(), |port| host_port(&self.address, port))
        };
        let postgres = self.postgres.as_ref().map_or(String::new(), |p| host_port(&self.address, p.port));
        Addresses { peers: at(&self.listen.peers), api: at(&self.listen.api), postgres }
    }

    /// The members of a cluster made here, ourselves among them.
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

/// The addresses in one that names several.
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
    fn an_address_of_version_six_stands_in_brackets() {
        assert_eq!(host_port("fd00::1", 5432), "[fd00::1]:5432");
        assert_eq!(host_port("db1", 5432), "db1:5432");
        assert_eq!(split_addresses("[::1]:1, db1:2").collect::<Vec<_>>(), ["[::1]:1", "db1:2"]);
    }

    #[test]
    fn addresses_are_checked() {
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
