//! The bodies of `/v1/clients`, and the question about its clients that a proxy gets from an agent.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use super::activity::ServerProcess;
use super::activity::{Costliest, RootBlocker, SessionWork};

/// The most clients that one proxy lists.
pub const LISTED_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 63;

/// Selects the clients that match all given fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ClientFilter {
    /// Name of the role on the server.
    pub role: Option<String>,
    /// Name of the database on the server.
    pub database: Option<String>,
    /// An IP address, or a network such as `10.0.0.0/24`.
    pub address: Option<String>,
}

/// The clients that were found or disconnected.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClientList {
    /// At most 10,000 clients of each proxy, and the direct sessions.
    pub clients: Vec<ClientSession>,
    /// Number of further clients, which are disconnected like the listed ones.
    pub omitted: usize,
    /// The proxies and members that may have other matching clients.
    pub unreachable: Vec<UnreachableHost>,
    /// The processes at the head of a queue for locks, whatever the filter.
    #[serde(default)]
    pub blockers: Vec<RootBlocker>,
    /// The costliest statements, if `pg_stat_statements` is loaded and the request has no filter.
    #[serde(default)]
    pub costliest: Costliest,
}

/// A client of a proxy, or a direct session on a server.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClientSession {
    /// Name of the proxy; null for a direct session.
    pub proxy: Option<String>,
    /// Name of the role; empty for a direct session of a dropped role.
    pub role: String,
    /// Name of the database; `pgbouncer` for a proxy's console.
    pub database: String,
    /// The client's address and port; null for a Unix socket.
    pub address: Option<SocketAddr>,
    /// The `application_name`. A proxy reports that of the login.
    pub application: String,
    /// As in `pg_stat_activity`, or `waiting` for a server connection.
    pub state: String,
    /// Why the client keeps its server connection between transactions.
    pub pins: Vec<String>,
    /// The server process; null if the client has none.
    pub backend: Option<ServerProcess>,
    /// What the server process is doing; null between transactions.
    pub work: Option<SessionWork>,
}

/// A proxy or a member that did not complete a request.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UnreachableHost {
    /// `proxy` or `member`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The cause.
    pub error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientAction {
    List,
    Disconnect,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientQuestion {
    pub action: ClientAction,
    pub filter: ClientFilter,
}

/// A proxy's answer to a [`ClientQuestion`]. It names servers by their address.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyClients {
    pub clients: Vec<ClientSession>,
    pub omitted: usize,
    /// All of the proxy's backends, which therefore are not direct sessions.
    pub pooled: Vec<ServerProcess>,
    /// The backends of disconnected clients. They may still run a statement, and serve nobody else.
    pub abandoned: Vec<ServerProcess>,
}

impl ClientList {
    /// Removes the text of statements, which can contain passwords and users' data.
    pub fn hide_statements(&mut self) {
        for work in self.clients.iter_mut().filter_map(|client| client.work.as_mut()) {
            work.statement = None;
        }
        for costly in &mut self.costliest.statements {
            costly.statement = None;
        }
    }

    /// Moves the root blockers to the front, and keeps the order of the other clients.
    pub fn put_blockers_first(&mut self) {
        self.clients.sort_by_cached_key(|client| {
            let is_client = |blocker: &RootBlocker| client.backend.as_ref() == Some(&blocker.process);
            self.blockers.iter().position(is_client).unwrap_or(usize::MAX)
        });
    }
}

impl ClientQuestion {
    #[must_use]
    pub fn from_bytes(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }
}

impl ProxyClients {
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

impl ClientFilter {
    pub fn check(&self) -> Result<(), &'static str> {
        if self.role.iter().chain(&self.database).any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
            return Err("the name of a role or a database has 1 to 63 bytes");
        }
        if self.address.as_deref().is_some_and(|text| network(text).is_none()) {
            return Err("the address must be an IP address without a port, or a network such as 10.0.0.0/24");
        }
        Ok(())
    }

    #[must_use]
    pub fn matches(&self, role: &str, database: &str, address: Option<SocketAddr>) -> bool {
        let contains_client = |text| match (network(text), address) {
            (Some(network), Some(address)) => network.contains(&address.ip().to_canonical()),
            _ => false,
        };
        self.role.as_deref().is_none_or(|wanted| wanted == role)
            && self.database.as_deref().is_none_or(|wanted| wanted == database)
            && self.address.as_deref().is_none_or(contains_client)
    }
}

/// The names are quoted and escaped, for logs and the history.
impl fmt::Display for ClientFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields = [("role", &self.role), ("database", &self.database), ("address", &self.address)];
        let mut given =
            fields.into_iter().filter_map(|(name, value)| Some(format!("{name} {:?}", value.as_ref()?)));
        f.write_str(&given.join(" and "))
    }
}

fn network(text: &str) -> Option<IpNet> {
    match text.parse::<IpAddr>() {
        Ok(address) => Some(address.to_canonical().into()),
        Err(_) => text.parse().ok(),
    }
}
