//! `export haproxy` and `export pgbouncer`.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use api::status::Role;
use api::{Client, Status};
use integrations::haproxy::{Conditions, HealthCheck, Listeners};
use integrations::{Address, Server};
use tokio::net::lookup_host;
use tokio::time::timeout;

const LOOKUP_LIMIT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub struct HaproxyArgs {
    /// Listen address for read-write clients.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5000", value_parser = address)]
    write: Address,
    /// Listen address for read-only clients.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:5001", value_parser = address)]
    read: Address,
    /// Print a complete configuration with the Runtime API on this socket, instead of sections to add to an
    /// existing one.
    #[arg(long, value_name = "PATH")]
    socket: Option<String>,
    /// Check health by logging in to PostgreSQL as this role without a password, for an HAProxy that cannot
    /// reach the agents (PostgreSQL 14 or later).
    #[arg(long, value_name = "ROLE", value_parser = unquoted_role)]
    login: Option<String>,
}

fn address(text: &str) -> Result<Address, String> {
    // HAProxy allows an address family before the host.
    let family = ["ipv4@", "ipv6@"].into_iter().find(|family| text.starts_with(family)).unwrap_or_default();
    let address = Address::parse(&text[family.len()..]).ok_or("expected HOST:PORT")?;
    Ok(Address { host: format!("{family}{}", address.host), ..address })
}

pub(super) fn unwritable(why: &str) -> anyhow::Error {
    anyhow!("TAN0094: a value cannot be written in the exported format: {why}. Change it and export again")
}

/// Accepts only role names that need no quoting in a configuration file.
fn unquoted_role(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let fine =
        text.starts_with(|c: char| c.is_ascii_lowercase()) && text.len() < 64 && text.chars().all(fits);
    if fine { Ok(text.to_string()) } else { Err("use lower-case letters, digits and _".to_string()) }
}

pub(super) fn is_local(address: &Address) -> bool {
    address.host.starts_with("127.") || address.host == "::1" || address.host == "localhost"
}

/// Members with a database whose addresses are known.
pub(super) fn servers(status: &Status) -> Result<Vec<Server>> {
    if status.rds.is_some() {
        bail!(
            "TAN0920: this export does not support RDS clusters, because only the Tanist proxy disconnects from a former primary in time. Set one up with 'tanist certs proxy'"
        );
    }
    let data = status.members.iter().filter(|m| matches!(m.role, Role::Leader | Role::Standby));
    if let Some(m) = data.clone().find(|m| !m.postgres.is_empty() && Address::parse(&m.postgres).is_none()) {
        return Err(unwritable(&format!("the address {:?} of {} is not a host:port", m.postgres, m.name)));
    }
    let server = |m: &api::status::MemberStatus| {
        let postgres = Address::parse(&m.postgres)?;
        let api = Address::parse(&m.api).filter(|api| !is_local(api) || is_local(&postgres));
        Some(Server { name: m.name.clone(), postgres, api, is_primary: m.role == Role::Leader })
    };
    let all: Vec<Server> = data.filter_map(server).collect();
    if all.is_empty() {
        bail!(
            "TAN0814: no member has reported its PostgreSQL address yet. Check 'tanist status' and try again"
        );
    }
    Ok(all)
}

pub async fn haproxy(client: &Client, args: &HaproxyArgs, json: bool) -> Result<String> {
    let status = client.current_status().await?;
    let servers = servers(&status)?;
    let check = args.login.clone().map_or(HealthCheck::Http, HealthCheck::Login);
    let loopback_only: Vec<&str> =
        servers.iter().filter(|s| s.api.is_none()).map(|s| s.name.as_str()).collect();
    if check == HealthCheck::Http && !loopback_only.is_empty() {
        bail!(
            "TAN0815: HAProxy cannot check {}, because their agents listen only on loopback. Set 'listen.api' on those hosts to an address that HAProxy can reach, or use --login ROLE",
            loopback_only.join(", ")
        );
    }
    let listeners =
        Listeners { write: args.write.clone(), read: args.read.clone(), socket: args.socket.clone() };
    let conditions = conditions(client, &servers).await;
    let text = integrations::haproxy::config(&status.cluster, &servers, &check, &listeners, &conditions)
        .map_err(|why| unwritable(&why))?;
    Ok(if json { serde_json::to_string(&text)? } else { text })
}

/// Assumes that HAProxy's host resolves names as this one does. A token that may not read the settings gets the defaults.
async fn conditions(client: &Client, servers: &[Server]) -> Conditions {
    let mut conditions = Conditions { lag_ms_max: api::readable::LAG_MS_MAX, ..Conditions::default() };
    if let Ok(document) = client.call(api::endpoints::show_settings()).await {
        conditions.failure_detection_ms = document.failure_detection_ms;
        conditions.lag_ms_max = document.settings.lag_ms_max().unwrap_or(conditions.lag_ms_max);
    }
    let hosts = servers.iter().map(|server| server.postgres.host.as_str());
    let names: Vec<&str> = hosts.filter(|host| host.parse::<IpAddr>().is_err()).collect();
    let hosts_file = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    conditions.are_names_in_dns = !names.is_empty() && names.iter().all(|name| is_in_dns(name, &hosts_file));
    for name in names {
        let Ok(Ok(found)) = timeout(LOOKUP_LIMIT, lookup_host((name, 0))).await else { continue };
        let address = found.map(|at| at.ip()).find(|ip| integrations::dns::is_routable(*ip));
        conditions.addresses.extend(address.map(|ip| (name.to_string(), ip)));
    }
    conditions
}

/// A loopback entry in `hosts_file` is this host's own, which says nothing about other hosts.
fn is_in_dns(name: &str, hosts_file: &str) -> bool {
    let defines = |line: &str| {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let is_remote =
            words.next().and_then(|ip| ip.parse::<IpAddr>().ok()).is_some_and(|ip| !ip.is_loopback());
        is_remote && words.any(|word| word.eq_ignore_ascii_case(name))
    };
    name.contains('.') && !hosts_file.lines().any(defines)
}

pub async fn pgbouncer(client: &Client, json: bool) -> Result<String> {
    let status = client.current_status().await?;
    let servers = servers(&status)?;
    let Some(leader) = servers.iter().find(|s| s.is_primary) else {
        bail!("TAN0816: the cluster has no primary. Try again when 'tanist status' shows one");
    };
    let text = integrations::pgbouncer::ini(&status.cluster, &leader.postgres, None);
    // The TCP timeouts affect all of PgBouncer's databases and clients, so they are only suggested in a
    // comment.
    let text = format!(
        "; Set these in [pgbouncer], or statements hang when the primary's host is lost. They also end a\n\
         ; COPY FROM that stalls for 2 s, so bulk loads should use 'tanist export libpq --bulk'.\n\
         ;   tcp_user_timeout = 2200\n;   tcp_keepidle = 1\n;   tcp_keepintvl = 1\n{text}"
    );
    Ok(if json { serde_json::to_string(&text)? } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::status::MemberStatus;

    #[test]
    fn only_qualified_names_that_the_hosts_file_lacks_count_as_in_dns() {
        let file = "127.0.1.1 db1.example.com\n10.0.0.2 db2.example.com db2 # db3.example.com\n";
        let names = ["db1.example.com", "db2.example.com", "db3.example.com", "db4"];
        assert_eq!(names.map(|name| is_in_dns(name, file)), [true, false, true, false]);
    }

    #[test]
    fn loopback_agent_address_is_used_for_health_checks_only_if_postgres_is_on_loopback() {
        let member = |name: &str, role: &str, postgres: &str, api: &str| MemberStatus {
            name: name.to_string(),
            role: crate::fixtures::word(role),
            postgres: postgres.to_string(),
            api: api.to_string(),
            ..MemberStatus::default()
        };
        let members = vec![
            member("n1", "leader", "10.0.0.1:5432", "127.0.0.1:8008"),
            member("n2", "standby", "127.0.0.1:5432", "127.0.0.1:8008"),
            member("w", "witness", "", "10.0.0.3:8008"),
        ];
        let found = servers(&Status { members, ..Status::default() }).unwrap();
        let asked: Vec<bool> = found.iter().map(|s| s.api.is_some()).collect();
        assert_eq!((asked, found[0].is_primary, found[1].is_primary), (vec![false, true], true, false));
        assert!(servers(&Status::default()).is_err());
        let members = vec![member("n1", "leader", "db1 user=x:5432", "")];
        let said = servers(&Status { members, ..Status::default() }).unwrap_err().to_string();
        assert!(said.starts_with("TAN0094"), "{said}");
    }
}
