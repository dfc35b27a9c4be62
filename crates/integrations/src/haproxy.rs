//! Generates HAProxy's configuration, and updates HAProxy through its Runtime API.

mod runtime;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

use crate::{Address, Server};

pub use runtime::{Backend, steer};

/// How HAProxy finds the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthCheck {
    /// An HTTP request to each agent.
    Http,
    /// A login as this role, without a password, that reads `in_hot_standby`. Use it if HAProxy cannot reach
    /// the agents. It needs PostgreSQL 14 or later.
    Login(String),
}

/// The addresses on which HAProxy listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listeners {
    pub write: Address,
    pub read: Address,
    /// The Runtime API socket. If set, the output is a complete configuration.
    pub socket: Option<String>,
}

/// What the configuration takes from the cluster's settings and from the exporting host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    pub failure_detection_ms: u64,
    /// The limit on a standby's lag, for checks that cannot ask an agent.
    pub lag_ms_max: u64,
    /// HAProxy's own resolver can find the members' names. It knows neither `/etc/hosts` nor search domains.
    pub are_names_in_dns: bool,
    /// The present addresses of the members' names, for a start at which they cannot be resolved.
    pub addresses: BTreeMap<String, IpAddr>,
}

/// The interval of the primary's checks, which also limits their time to connect. Three failures then take about
/// two seconds.
const CHECK_INTERVAL_MS_MIN: u64 = 400;
const CHECK_INTERVAL_MS_MAX: u64 = 1000;
/// Ends a connection whose data has been ignored for this long. Nothing else does after a reload, because the former
/// process runs no checks. A server does not inherit it from `default-server`.
const USER_TIMEOUT: &str = "tcp-ut 20s";

/// Validates a section or server name. HAProxy has no way to quote other characters.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:".contains(c)) {
        return Err(format!("HAProxy allows only letters, digits and -_.: in the name {name:?}"));
    }
    Ok(())
}

/// Quotes a socket path as one HAProxy argument. Rejects commas and `$`, because HAProxy splits addresses at
/// commas and expands `$` even inside quotes.
fn socket_argument(path: &str) -> Result<String, String> {
    if path.is_empty() || path.contains(|c: char| c.is_control() || ",$".contains(c)) {
        return Err(format!(
            "the socket path {path:?} is empty or contains a comma, $ or a control character"
        ));
    }
    let is_plain = !path.contains([' ', '#', '"', '\'', '\\']);
    Ok(if is_plain { path.to_string() } else { format!("'{}'", path.replace('\'', r"'\''")) })
}

/// Renders two `listen` sections, with the others that they need. Fails if a name or path cannot be written in HAProxy's
/// syntax.
pub fn config(
    cluster: &str,
    servers: &[Server],
    check: &HealthCheck,
    listeners: &Listeners,
    conditions: &Conditions,
) -> Result<String, String> {
    check_name(cluster)?;
    servers.iter().try_for_each(|server| check_name(&server.name))?;
    let mut out = format!(
        "# Cluster {cluster}: read-write clients connect to {}, read-only clients to {}.\n",
        listeners.write, listeners.read
    );
    out += "# Export this configuration again after adding, moving or removing a member.\n";
    if let HealthCheck::Login(role) = check {
        let _ = writeln!(
            out,
            "# The health check logs in as an unprivileged role. Create it once:  CREATE ROLE {role} LOGIN CONNECTION LIMIT 20;\n# Allow it from HAProxy's address only, with 'tanist settings edit':  hba = [\"host postgres {role} ADDRESS/32 trust\"]"
        );
    }
    out += "global\n    set-var proc.tanist_start date(0,ms)\n";
    if let Some(socket) = &listeners.socket {
        let _ = writeln!(out, "    stats socket {} mode 660 level admin", socket_argument(socket)?);
    }
    if conditions.are_names_in_dns {
        let _ = writeln!(
            out,
            "\n# The members' names must be in DNS. While it fails, their last addresses stay in use."
        );
        let _ = writeln!(out, "resolvers {cluster}_dns\n    parse-resolv-conf\n    timeout resolve 5s");
        for outcome in ["nx", "other", "refused", "timeout"] {
            let _ = writeln!(out, "    hold {outcome} 24d");
        }
    }
    let export = Export { cluster, servers, check, conditions };
    out += &export.section(Purpose::Write, &listeners.write);
    out += &export.section(Purpose::Read, &listeners.read);
    Ok(out)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Write,
    Read,
}

struct Export<'a> {
    cluster: &'a str,
    servers: &'a [Server],
    check: &'a HealthCheck,
    conditions: &'a Conditions,
}

/// PostgreSQL sessions may idle forever, so the timeouts are HAProxy's maximum. The keepalives are those of a
/// Tanist server.
const CONNECTIONS: &str = "    timeout connect 2s
    timeout client 24d
    timeout server 24d
    timeout check 1s
    option clitcpka
    clitcpka-idle 10s
    clitcpka-intvl 1s
    clitcpka-cnt 9
    option srvtcpka
    srvtcpka-idle 10s
    srvtcpka-intvl 1s
    srvtcpka-cnt 9
    option redispatch
    retries 3
";

impl Export<'_> {
    fn section(&self, purpose: Purpose, bind: &Address) -> String {
        // The `haproxy.section` setting of `tanist steer` refers to this name.
        let write = format!("{}_write", self.cluster);
        let write_interval_ms =
            (self.conditions.failure_detection_ms / 2).clamp(CHECK_INTERVAL_MS_MIN, CHECK_INTERVAL_MS_MAX);
        let (name, balance, interval_ms) = match purpose {
            Purpose::Write => (write.clone(), "first", write_interval_ms),
            Purpose::Read => (format!("{}_read", self.cluster), "leastconn", CHECK_INTERVAL_MS_MAX),
        };
        // A writer's locks must not outlast it, but a reader may take its time over a result.
        let bind =
            if purpose == Purpose::Write { format!("{bind} {USER_TIMEOUT}") } else { bind.to_string() };
        let mut out =
            format!("\nlisten {name}\n    bind {bind}\n    mode tcp\n    balance {balance}\n{CONNECTIONS}");
        out +=
            "    # A server counts as up until it fails a check, so clients wait while that is in doubt.\n";
        out += "    tcp-request inspect-delay 600ms\n";
        out += "    acl is_checked date(0,ms),sub(proc.tanist_start) -m int 600: :-1\n";
        if purpose == Purpose::Write {
            let _ = writeln!(out, "    acl is_unique nbsrv({write}) le 1");
            out += "    tcp-request content accept if is_checked is_unique\n";
            out += "    tcp-request content reject if WAIT_END !is_unique\n";
        } else {
            out += "    tcp-request content accept if is_checked || WAIT_END\n";
        }
        out += &self.check_directives(purpose);
        let _ = writeln!(out, "    default-server {} init-addr last,libc,none", server_options(interval_ms));
        for server in self.servers {
            let port = match (&server.api, self.check) {
                (Some(api), HealthCheck::Http) if api.host == server.postgres.host => {
                    format!(" port {}", api.port)
                }
                (Some(api), HealthCheck::Http) => format!(" addr {} port {}", api.host, api.port),
                _ => String::new(),
            };
            let _ = writeln!(
                out,
                "    server {} {} check{port} {USER_TIMEOUT}{}",
                server.name,
                self.target(server),
                self.resolution(server)
            );
        }
        if purpose == Purpose::Read {
            out += "    # Read-only clients use the primary while no standby is available.\n";
            for server in self.servers {
                let (name, postgres) = (&server.name, self.target(server));
                let resolution = self.resolution(server);
                let _ = writeln!(
                    out,
                    "    server {name}_leader {postgres} backup track {write}/{name} {USER_TIMEOUT}{resolution}"
                );
            }
        }
        out
    }

    /// HAProxy ignores `tcp-ut` for a server whose address family it does not know while it reads the line.
    fn target(&self, server: &Server) -> String {
        let Server { postgres, .. } = server;
        if postgres.host.parse::<IpAddr>().is_ok() {
            return postgres.to_string();
        }
        format!("{}@{postgres}", self.family(&postgres.host))
    }

    /// If this name could not be resolved, it is assumed to be like the others.
    fn family(&self, name: &str) -> &'static str {
        let all = &self.conditions.addresses;
        if all.get(name).or(all.values().next()).is_some_and(IpAddr::is_ipv6) { "ipv6" } else { "ipv4" }
    }

    /// The options with which HAProxy finds a server whose name it could not resolve at its start.
    fn resolution(&self, server: &Server) -> String {
        let host = &server.postgres.host;
        let address = self.conditions.addresses.get(host);
        // While DNS is away, the C library would delay HAProxy's start by its timeout for every server.
        let methods = if self.conditions.are_names_in_dns { "last" } else { "last,libc" };
        let mut options = address.map_or(String::new(), |ip| format!(" init-addr {methods},{ip}"));
        if self.conditions.are_names_in_dns && host.parse::<IpAddr>().is_err() {
            let family = self.family(host);
            let _ = write!(
                options,
                " resolvers {}_dns resolve-prefer {family} resolve-opts allow-dup-ip",
                self.cluster
            );
        }
        options
    }

    fn check_directives(&self, purpose: Purpose) -> String {
        let HealthCheck::Login(role) = self.check else {
            let path = if purpose == Purpose::Read { "/replica?readable=true" } else { "/primary" };
            return format!("    option httpchk OPTIONS {path}\n    http-check expect status 200\n");
        };
        let mut out = "    option tcp-check\n    tcp-check connect\n".to_string();
        let mut exchange = |request: &[u8], reply: &[u8]| {
            let _ = writeln!(out, "    tcp-check send-binary {}", hex::encode(request));
            let _ = writeln!(out, "    tcp-check expect binary {}", hex::encode(reply));
        };
        if purpose == Purpose::Write {
            exchange(&startup(role), b"in_hot_standby\0off\0");
        } else {
            exchange(&startup(role), b"in_hot_standby\0on\0");
            exchange(&freshness_query(self.conditions.lag_ms_max), b"SELECT 1\0");
        }
        out + "    tcp-check send-binary 5800000004\n"
    }
}

/// The checks tolerate an agent restart of half a second without closing sessions.
fn server_options(interval_ms: u64) -> String {
    format!(
        "inter {interval_ms}ms fastinter 300ms downinter 300ms fall 3 rise 1 on-marked-down shutdown-sessions"
    )
}

/// Encodes a query that returns a row if the standby is as current as the agents would require.
fn freshness_query(lag_ms_max: u64) -> Vec<u8> {
    let sql = format!(
        "SELECT WHERE now() - pg_last_xact_replay_timestamp() <= '{lag_ms_max} ms' OR \
         (pg_last_wal_receive_lsn() <= pg_last_wal_replay_lsn() AND EXISTS (TABLE pg_stat_wal_receiver))\0"
    );
    let length = u32::try_from(sql.len() + 4).unwrap_or(u32::MAX);
    [b"Q", length.to_be_bytes().as_slice(), sql.as_bytes()].concat()
}

/// Encodes a StartupMessage; see "Message Formats" in the PostgreSQL manual.
fn startup(role: &str) -> Vec<u8> {
    let words = ["user", role, "database", "postgres", "application_name", "haproxy"];
    let mut body = 196_608_u32.to_be_bytes().to_vec();
    for word in words {
        body.extend_from_slice(word.as_bytes());
        body.push(0);
    }
    body.push(0);
    let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX);
    [length.to_be_bytes().as_slice(), &body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_path_is_quoted_and_unsafe_cluster_names_or_paths_are_refused() {
        let export = |cluster: &str, socket: &str| {
            let at = Address::parse("*:5000").unwrap();
            config(
                cluster,
                &[],
                &HealthCheck::Http,
                &Listeners { write: at.clone(), read: at, socket: Some(socket.into()) },
                &Conditions::default(),
            )
        };
        assert!(export("shop", "/run/it's #1").unwrap().contains(r"socket '/run/it'\''s #1' mode"));
        for (cluster, socket) in [("a b", "/s"), ("a\nglobal", "/s"), ("a", "/s\nglobal"), ("a", "/s,:80")] {
            assert!(export(cluster, socket).is_err(), "{cluster} {socket}");
        }
    }
}
