//! Names, ports and files of a local cluster.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use cluster::command::Kind;
use cluster::{Durability, NodeId};
pub use host_config::find_postgres;
use host_config::store::{self, StoreSection};
use serde::{Deserialize, Serialize};

use crate::error::PlaygroundError;
use crate::netns::Network;

/// The name of the file that marks a cluster as created by a demo, which may delete it.
pub const DEMO_MARK: &str = "made-by-demo";

/// The name in the certificate of the cluster's proxy.
pub(crate) const PROXY: &str = "proxy-1";

/// The default number of data members.
pub const NODES: u16 = 3;

#[derive(Clone, Debug, Default)]
pub struct ClusterOptions {
    pub dir: PathBuf,
    /// The number of data members, by default `NODES`. With two, a witness is added.
    pub nodes: Option<u16>,
    /// Adds a WAL witness.
    pub wal_witness: bool,
    /// The first port. `None` selects the documented defaults, and 0 selects free ports.
    pub base_port: Option<u16>,
    /// PostgreSQL's `bin` directory; by default, that of the newest supported version.
    pub pg_bin: Option<PathBuf>,
    pub durability: Option<Durability>,
    /// The `tanist` binary to run; by default, the current executable.
    pub binary: Option<PathBuf>,
    /// Runs each member in its own network namespace, which requires root.
    pub isolate: bool,
    /// The state store; by default, the embedded one.
    pub store: Option<StoreSection>,
}

/// The layout of a local cluster, stored as `stage.json` in its directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub dir: PathBuf,
    pub binary: PathBuf,
    pub pg_bin: PathBuf,
    pub durability: Durability,
    pub nodes: Vec<PlannedNode>,
    /// `None` in a cluster created by an older build.
    #[serde(default)]
    pub proxy: Option<PlannedProxy>,
    /// Set if the members run in network namespaces.
    #[serde(default)]
    pub network: Option<Network>,
    /// Set if the cluster state is in etcd.
    #[serde(default)]
    pub store: Option<StoreSection>,
}

/// The proxy of a local cluster, on loopback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedProxy {
    /// The read-write port.
    pub write: u16,
    /// The read-only port.
    pub read: u16,
}

impl PlannedProxy {
    /// Chooses the proxy's ports for a `ClusterOptions::base_port`.
    pub(crate) fn of(base: Option<u16>) -> std::io::Result<PlannedProxy> {
        match base {
            None => Ok(PlannedProxy { write: 6432, read: 6433 }),
            Some(0) => Ok(PlannedProxy { write: free_port()?, read: free_port()? }),
            Some(p) => {
                let beyond =
                    || std::io::Error::other(format!("the port range starting at {p} exceeds 65535"));
                let read = p.checked_add(4).ok_or_else(beyond)?;
                Ok(PlannedProxy { write: read - 1, read })
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedNode {
    pub name: NodeId,
    pub kind: Kind,
    pub address: String,
    /// The port of the HTTP API.
    pub api: u16,
    /// The port for connections between agents.
    pub peers: u16,
    /// The port of PostgreSQL; 0 on a witness.
    pub postgres: u16,
}

impl Plan {
    #[must_use]
    pub fn node_dir(&self, node: &PlannedNode) -> PathBuf {
        self.dir.join(node.name.as_str())
    }

    #[must_use]
    pub fn node(&self, name: &str) -> Option<&PlannedNode> {
        self.nodes.iter().find(|n| n.name.as_str() == name)
    }

    /// The network namespaces of the nodes; an error if the cluster was created without `--isolate`.
    pub fn isolated_network(&self) -> Result<Network, PlaygroundError> {
        self.network
            .ok_or_else(|| PlaygroundError::Network("the cluster was created without --isolate".into()))
    }

    pub fn data_nodes(&self) -> impl Iterator<Item = &PlannedNode> {
        self.nodes.iter().filter(|n| n.kind == Kind::Data)
    }

    /// The members that store WAL, and can therefore acknowledge commits.
    pub(crate) fn wal_nodes(&self) -> impl Iterator<Item = &PlannedNode> {
        self.nodes.iter().filter(|n| n.kind.keeps_wal())
    }

    /// Describes the first option that does not match this existing cluster.
    pub(crate) fn differs(&self, asked: &ClusterOptions) -> Option<String> {
        let nodes = self.data_nodes().count();
        if let Some(n) = asked.nodes.filter(|n| usize::from(*n) != nodes) {
            return Some(format!("it has {nodes} data members, not {n}"));
        }
        if asked.wal_witness && self.nodes.iter().all(|n| n.kind != Kind::WalWitness) {
            return Some("it has no WAL witness".to_string());
        }
        if let Some(d) = asked.durability.filter(|d| *d != self.durability) {
            return Some(format!("its durability is {}, not {}", self.durability, d));
        }
        if let Some(bin) = asked.pg_bin.as_ref().filter(|b| !same(b, &self.pg_bin)) {
            return Some(format!(
                "its PostgreSQL binaries are in {}, not {}",
                self.pg_bin.display(),
                bin.display()
            ));
        }
        let endpoints =
            |s: &Option<StoreSection>| s.as_ref().map(|s| s.endpoints.clone()).unwrap_or_default();
        if asked.store.is_some() && endpoints(&asked.store) != endpoints(&self.store) {
            let there = self.store.as_ref().map_or("the embedded store".into(), |s| s.endpoints.join(", "));
            return Some(format!("its state is kept in {there}"));
        }
        let first = self.nodes.first().map_or(0, |n| n.api);
        if let Some(port) = asked.base_port.filter(|p| *p != 0 && *p != first) {
            return Some(format!("its first port is {first}, not {port}"));
        }
        let shared = asked.isolate && self.network.is_none();
        shared.then(|| "it was created without --isolate".to_string())
    }

    /// The TLS parameters for a libpq URL: none on loopback, otherwise verification with the cluster's CA.
    pub(crate) fn tls(&self) -> String {
        let ca = self.dir.join("ca.crt");
        self.network.map_or(String::new(), |_| format!("&sslmode=verify-full&sslrootcert={}", ca.display()))
    }

    /// The paths of the proxy's certificate and key.
    #[must_use]
    pub fn proxy_files(&self) -> (PathBuf, PathBuf) {
        (self.dir.join("proxy.crt"), self.dir.join("proxy.key"))
    }

    /// A link to the first member's superuser password file, which stays current after a rotation.
    pub(crate) fn superuser_file(&self) -> PathBuf {
        self.dir.join("superuser.pass")
    }

    /// The superuser's password; empty if it cannot be read.
    #[must_use]
    pub fn superuser_password(&self) -> String {
        let text = std::fs::read_to_string(self.superuser_file()).unwrap_or_default();
        text.trim().to_string()
    }

    /// A link to the first member's API token file, which stays current after a rotation.
    #[must_use]
    pub fn token_file(&self) -> PathBuf {
        self.dir.join("token")
    }

    #[must_use]
    pub fn token_file_of(&self, node: &PlannedNode) -> PathBuf {
        self.node_dir(node).join("token")
    }
}

/// Gives a new cluster a unique etcd prefix, because all local clusters have the same name.
pub(crate) fn own_prefix(store: &StoreSection, dir: &Path) -> Option<StoreSection> {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let prefix = format!("{}/{name}-{:x}", store.prefix, since.as_micros());
    (store.kind == store::StoreKind::Etcd).then(|| StoreSection { prefix, ..store.clone() })
}

fn same(a: &Path, b: &Path) -> bool {
    a == b || a.canonicalize().ok().is_some_and(|a| b.canonicalize().is_ok_and(|b| a == b))
}

/// Chooses the API, peer and PostgreSQL ports of member `i`.
pub(crate) fn ports(base: Option<u16>, i: u16) -> std::io::Result<(u16, u16, u16)> {
    match base {
        None => Ok((8008 + 10 * i, 8009 + 10 * i, 5501 + i)),
        Some(0) => Ok((free_port()?, free_port()?, free_port()?)),
        Some(p) => {
            let first = p.checked_add(10 * i).filter(|first| *first <= u16::MAX - 2);
            let beyond = || std::io::Error::other(format!("the port range starting at {p} exceeds 65535"));
            first.map(|first| (first, first + 1, first + 2)).ok_or_else(beyond)
        }
    }
}

/// The range in which `free_port` searches. It is below the ephemeral ports, which an outgoing connection
/// could take before the member binds them.
const FREE_PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Finds a port that is currently free and that this process has not returned recently.
fn free_port() -> std::io::Result<u16> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let span = u32::from(FREE_PORTS.end - FREE_PORTS.start);
    let first = std::process::id().wrapping_mul(97) % span;
    for _ in 0..span {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let offset = u16::try_from((first + step) % span).unwrap_or(0);
        let port = FREE_PORTS.start + offset;
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
    Err(std::io::Error::new(std::io::ErrorKind::AddrInUse, "no port between 20000 and 32000 is free"))
}
