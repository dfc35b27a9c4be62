//! The status that a proxy reports to the agents, shown as `proxies` in `/v1/status`.
//!
//! It is sent as JSON, so that other versions can ignore unknown fields.

pub mod activity;
pub mod clients;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::expiry::FileExpiry;
use crate::units;

/// The status of one proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProxyStatus {
    /// The name in the proxy's certificate.
    pub name: String,
    /// The proxy's first listen address.
    pub listens: String,
    /// The proxy's first listen address for read-only clients; absent if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listens_read: Option<String>,
    /// Number of client connections.
    pub clients: u64,
    /// Number of clients that have a server connection.
    pub active: u64,
    /// Number of clients waiting for a server connection because the pool is full.
    pub waiting: u64,
    /// Number of clients held because no server is available, as during a failover or switchover.
    pub held: u64,
    /// Longest current wait of a held or waiting client, in milliseconds.
    pub wait_ms: u64,
    /// Number of server connections.
    pub servers: u64,
    /// Number of clients that keep a server connection between transactions because of their session state.
    pub pinned: u64,
    /// Number of pinned clients that a switchover would disconnect.
    pub immovable: u64,
    /// The largest groups of pinned clients, at most six, beginning with those that a switchover would disconnect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<PinnedClients>,
    /// Number of other clients whose transaction on the primary has been open for more than a second.
    pub long_transactions: u64,
    /// Why the proxy cannot connect to the primary; absent while it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Whether this is a member's proxy, of a version that applies the cluster's proxy settings.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_settings: bool,
    /// Whether the proxy applies the cluster's `pg_hba.conf` rules to its clients.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enforces_hba: bool,
    /// Why a member's proxy has not applied all of the cluster's proxy settings; absent if it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings_pending: Option<String>,
    /// How long the proxy holds a client before one of its timeouts expires, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold_ms: Option<u64>,
    /// Expiry of each certificate and revocation list of a standalone proxy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expiries: Vec<FileExpiry>,
    /// Whether the proxy would find no member after a restart, because it cannot store their addresses.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub agents_outdated: bool,
    /// The changed files that the proxy could not apply, in words. Its log has the cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unusable_files: Vec<String>,
    /// When the proxy started, in Unix milliseconds; absent up to release 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The least time that `pool.resolve_autocommit` has recently added to a single write, in milliseconds; absent with few such writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_round_trip_ms: Option<u64>,
    /// The busiest pools, at most eight.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<PoolStatus>,
    /// Up to three pools whose logins or statements keep failing through a fault of the server.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<PoolFailure>,
    /// The last refusal, if the cluster's `pg_hba.conf` rules have refused every recent login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub locked_out: Option<String>,
    /// Why the proxy has admitted none of its recent clients, if it is at a limit of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full: Option<String>,
    /// Whether the proxy listens on TCP and offers its clients no TLS.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_tls: bool,
    /// Whether the proxy is shutting down; absent up to release 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopping: Option<bool>,
    /// Only between agents: how the proxy has ended without shutting down.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub loss: Option<ProxyLoss>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyLoss {
    Vanished,
    KeepsRestarting,
}

/// Errors that the clients of one pool keep getting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PoolFailure {
    /// The user name.
    pub user: String,
    /// The database name.
    pub database: String,
    /// The address of the server.
    pub server: String,
    /// Whether logins fail, as opposed to statements.
    pub at_login: bool,
    /// The SQLSTATE and the beginning of the last error message.
    pub error: String,
}

/// The connections of one pool of a proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PoolStatus {
    /// The user name.
    pub user: String,
    /// The database name.
    pub database: String,
    /// Whether the pool uses only the primary.
    pub on_primary: bool,
    /// Number of clients.
    pub clients: u64,
    /// Number of clients that have a server connection.
    pub active: u64,
    /// Number of clients that wait or are held.
    pub waiting: u64,
    /// Number of server connections.
    pub servers: u64,
}

/// Clients of one application that are pinned for the same reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PinnedClients {
    /// Number of clients.
    pub clients: u64,
    /// Their user name.
    pub user: String,
    /// Their database name.
    pub database: String,
    /// The `application_name` with which they logged in.
    pub application: String,
    /// The reason, as in the proxy's `SHOW PINS`.
    pub reason: String,
    /// Whether their server is the primary.
    pub on_primary: bool,
    /// Whether a switchover would move their channels and locks to the new primary.
    pub movable: bool,
}

impl PinnedClients {
    /// Whether a switchover would disconnect these clients.
    #[must_use]
    pub fn is_immovable(&self) -> bool {
        self.on_primary && !self.movable
    }
}

impl std::fmt::Display for PinnedClients {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { clients, user, database, application, reason, .. } = self;
        let space = if application.is_empty() { "" } else { " " };
        write!(f, "{clients} × {user}@{database}{space}{application}: {reason}")
    }
}

/// The listen addresses and clients of a member's own proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberProxy {
    /// Name of the member.
    pub name: String,
    /// The first listen address for read-write clients.
    pub listens: String,
    /// The first listen address for read-only clients; null if the proxy is too old to report it.
    pub listens_read: Option<String>,
    /// The largest groups of pinned clients, at most six.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pins: Vec<PinnedClients>,
    /// Number of client connections.
    pub clients: u64,
    /// Number of clients that have a server connection.
    pub active: u64,
    /// Number of clients waiting for a server connection because the pool is full.
    pub waiting: u64,
    /// Number of clients held because no server is available, as during a failover or switchover.
    pub held: u64,
    /// Longest current wait of a held or waiting client, in milliseconds.
    pub wait_ms: u64,
    /// Number of server connections.
    pub servers: u64,
    /// Number of clients that keep a server connection between transactions because of their session state.
    pub pinned: u64,
    /// The busiest pools, at most eight.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<PoolStatus>,
}

impl From<ProxyStatus> for MemberProxy {
    fn from(proxy: ProxyStatus) -> Self {
        let ProxyStatus { name, listens, listens_read, pins, pools, .. } = proxy;
        let ProxyStatus { clients, active, waiting, held, wait_ms, servers, pinned, .. } = proxy;
        Self {
            name,
            listens,
            listens_read,
            pins,
            clients,
            active,
            waiting,
            held,
            wait_ms,
            servers,
            pinned,
            pools,
        }
    }
}

impl ProxyStatus {
    /// Leaves out as many pools and pins as necessary for an agent to accept the report.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        const BYTES_MAX: usize = 4000;
        let mut report = self.clone();
        loop {
            let bytes = serde_json::to_vec(&report).unwrap_or_default();
            if bytes.len() <= BYTES_MAX || (report.pools.pop().is_none() && report.pins.pop().is_none()) {
                return bytes;
            }
        }
    }

    /// Parses a proxy's report. `name` comes from its certificate, and overrides the reported name.
    #[must_use]
    pub fn from_bytes(name: &str, body: &[u8]) -> Option<Self> {
        let said: Self = serde_json::from_slice(body).ok()?;
        Some(Self { name: name.to_string(), loss: None, ..said })
    }

    /// A summary such as `40 clients, 28 active, 12 held for 300 ms`.
    #[must_use]
    pub fn describe(&self) -> String {
        let clients = if self.clients == 1 { "client" } else { "clients" };
        let mut words = format!("{} {clients}", self.clients);
        let lasts = format!("for {}", units::span(self.wait_ms));
        let mut add = |n: u64, what: String| {
            if n > 0 {
                words += &format!(", {n} {what}");
            }
        };
        add(self.active, "active".to_string());
        add(self.held, format!("held {lasts}"));
        add(self.waiting, if self.held > 0 { "waiting".to_string() } else { format!("waiting {lasts}") });
        let groups: Vec<String> = self.pins.iter().map(ToString::to_string).collect();
        add(self.pinned, format!("pinned ({})", groups.join("; ")));
        words
    }

    /// The pinned clients that a switchover would move, if there are any.
    #[must_use]
    pub fn moved_by_switchover(&self) -> Option<String> {
        self.list(self.pins.iter().filter(|group| group.movable).map(ToString::to_string))
    }

    /// The clients that would get an error in a switchover, if there are any.
    #[must_use]
    pub fn interrupted_by_switchover(&self) -> Option<String> {
        let listed = self.pins.iter().filter(|group| group.is_immovable());
        let unlisted = listed.clone().fold(self.immovable, |rest, group| rest.saturating_sub(group.clients));
        let others =
            [(unlisted, "pinned for other reasons"), (self.long_transactions, "in a long transaction")];
        let others =
            others.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"));
        self.list(listed.map(ToString::to_string).chain(others))
    }

    fn list(&self, clients: impl Iterator<Item = String>) -> Option<String> {
        let all: Vec<String> = clients.collect();
        (!all.is_empty()).then(|| format!("on proxy {} ({})", self.name, all.join("; ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_counts_clients_by_state() {
        let mut proxy = ProxyStatus { clients: 40, active: 28, held: 12, wait_ms: 300, ..Default::default() };
        assert_eq!(proxy.describe(), "40 clients, 28 active, 12 held for 300 ms");
        (proxy.active, proxy.held, proxy.waiting) = (0, 0, 2);
        assert_eq!(proxy.describe(), "40 clients, 2 waiting for 300 ms");
        assert_eq!(ProxyStatus { clients: 1, ..Default::default() }.describe(), "1 client");
    }

    #[test]
    fn proxy_status_takes_its_name_from_the_certificate_and_ignores_unknown_fields() {
        let said = br#"{"name":"app2","clients":3,"of a later version":[1]}"#;
        let heard = ProxyStatus::from_bytes("app1", said).expect("it is understood");
        assert_eq!(heard, ProxyStatus { name: "app1".to_string(), clients: 3, ..Default::default() });
        assert_eq!(ProxyStatus::from_bytes("app1", b"4"), None);
    }
}
