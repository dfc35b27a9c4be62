//! `export libpq`: connection strings that survive the loss of a host.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use api::proxies::MemberProxy;
use api::status::Activity;
use api::{Client, Status};
use integrations::Address;
use integrations::libpq::{Connection, ConnectionString, SessionTarget, Timeouts};

use super::routers::{is_local, servers, unwritable};

#[derive(clap::Args)]
pub struct Args {
    /// Database user name.
    #[arg(long, default_value = "app")]
    user: String,
    /// Database name.
    #[arg(long, default_value = "postgres")]
    database: String,
    /// Connect through the proxies instead of directly to PostgreSQL.
    #[arg(long)]
    proxy: bool,
    /// Use these addresses, such as a virtual IP or a DNS name [default: all servers or proxies].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = address)]
    host: Vec<Address>,
    /// Detect a lost host within seconds, which also ends statements that stall [default: with --proxy].
    #[arg(long, conflicts_with = "bulk")]
    short_timeouts: bool,
    /// Omit the timeouts of open connections, for bulk loads and lossy networks. Detecting a lost host then takes minutes.
    #[arg(long)]
    bulk: bool,
    /// Prefer a standby, and use the primary if none is available.
    #[arg(long)]
    read: bool,
    /// Require TLS and verify the server (verify-full) with this CA certificate on the application's host.
    #[arg(long, value_name = "FILE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    sslrootcert: Option<String>,
    /// Print the connection string for this driver only [default: all drivers].
    #[arg(long, value_parser = ["libpq", "jdbc", "npgsql", "pgx"])]
    driver: Option<String>,
}

pub async fn text(client: &Client, args: &Args, json: bool) -> Result<String> {
    let connection = Connection {
        hosts: &hosts(client, args).await?,
        is_proxy: args.proxy,
        timeouts: match (args.bulk, args.proxy || args.short_timeouts) {
            (true, _) => Timeouts::Bulk,
            (false, true) => Timeouts::Short,
            (false, false) => Timeouts::Long,
        },
        target: if args.read { SessionTarget::Read } else { SessionTarget::Write },
        user: &args.user,
        database: &args.database,
        root_certificate: args.sslrootcert.as_deref(),
    };
    let mut chosen = Vec::from(connection.strings());
    chosen.retain(|s| args.driver.as_ref().is_none_or(|driver| driver == s.driver));
    if chosen.iter().any(|s| s.text.contains(char::is_control)) {
        return Err(unwritable(
            "Npgsql has no escape for the control character in --user, --database or --sslrootcert",
        ));
    }
    let comment =
        |s: &ConnectionString| format!("# {}: {}\n# {}", s.driver, s.used_by, s.note.replace('\n', "\n# "));
    if json {
        let texts: BTreeMap<_, _> = chosen.iter().map(|s| (s.driver, &s.text)).collect();
        return Ok(serde_json::to_string(&texts)?);
    }
    if let [one] = chosen.as_slice() {
        eprintln!("{}", comment(one));
        return Ok(one.text.clone());
    }
    Ok(chosen.iter().map(|s| format!("{}\n{}\n\n", comment(s), s.text)).collect())
}

fn address(text: &str) -> Result<Address, &'static str> {
    Address::parse(text).ok_or("expected HOST:PORT")
}

async fn hosts(client: &Client, args: &Args) -> Result<Vec<Address>> {
    if !args.host.is_empty() {
        return Ok(args.host.clone());
    }
    let status = client.current_status().await?;
    let mut hosts = Vec::new();
    if args.proxy {
        for old in status.member_proxies.iter().filter(|proxy| proxy.listens_read.is_none() && !args.bulk) {
            eprintln!(
                "# Upgrade and restart the proxy on {}: JDBC statements over 1 s would fail there.",
                old.name
            );
        }
        for (name, address) in proxies(&status, args.read) {
            match address {
                Some(address) => hosts.push(address),
                None => eprintln!(
                    "# {name} is omitted: no proxy is known to listen there for other hosts (see --host)."
                ),
            }
        }
    } else {
        hosts.extend(servers(&status)?.into_iter().map(|server| server.postgres));
    }
    match hosts.as_slice() {
        [] => bail!(
            "TAN0846: no proxy with a known address is connected to the cluster. Start one, or specify the addresses with --host"
        ),
        [one] => eprintln!(
            "# {one} is the only host, so applications stop if it fails. Export again after adding hosts."
        ),
        _ => {}
    }
    Ok(hosts)
}

/// Each data member and standalone proxy, with the address at which other hosts reach its proxy.
fn proxies(status: &Status, read: bool) -> Vec<(&str, Option<Address>)> {
    let is_wildcard = |at: &Address| matches!(at.host.as_str(), "0.0.0.0" | "::" | "*");
    let members = status.members.iter().filter(|_| status.rds.is_none());
    let members: Vec<_> = members.filter_map(|m| Some((m, Address::parse(&m.postgres)?))).collect();
    let mut all = Vec::new();
    for (member, server) in &members {
        let at_server = |at: Address| Address { host: server.host.clone(), ..at };
        let address = match status.member_proxies.iter().find(|proxy| proxy.name == member.name) {
            Some(own) => listener(own, read).map(|at| if is_wildcard(&at) { at_server(at) } else { at }),
            // Include a member that is down, as it may return. Assume that its proxy uses the same port as
            // the others.
            None if member.state == Activity::Unreachable => {
                status.member_proxies.iter().find_map(|other| listener(other, read)).map(at_server)
            }
            None => None,
        };
        all.push((member.name.as_str(), address));
    }
    for proxy in &status.proxies {
        let write = Some(&proxy.listens).filter(|first| Some(*first) != proxy.listens_read.as_ref());
        let listens = if read { proxy.listens_read.as_ref() } else { write };
        all.push((&proxy.name, listens.and_then(|at| Address::parse(at)).filter(|at| !is_wildcard(at))));
    }
    // Drop loopback addresses, unless there are no others, as in a playground.
    if all.iter().any(|(_, address)| address.as_ref().is_some_and(|at| !is_local(at))) {
        for (_, address) in &mut all {
            address.take_if(|at| is_local(at));
        }
    }
    all
}

fn listener(proxy: &MemberProxy, read: bool) -> Option<Address> {
    Address::parse(if read { proxy.listens_read.as_ref()? } else { &proxy.listens })
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::proxies::ProxyStatus;
    use api::status::MemberStatus;

    #[test]
    fn proxies_are_listed_at_the_addresses_that_other_hosts_reach() {
        let member = |(name, state): (&str, &str)| MemberStatus {
            name: name.into(),
            state: crate::fixtures::word(state),
            postgres: format!("{name}:5432"),
            ..MemberStatus::default()
        };
        let own = |(name, host, port): (&str, &str, u16)| MemberProxy {
            name: name.into(),
            listens: format!("{host}:{port}"),
            listens_read: Some(format!("{host}:{}", port + 1)),
            ..MemberProxy::default()
        };
        let standalone = |listens: &str| ProxyStatus { listens: listens.into(), ..ProxyStatus::default() };
        let states = [("a", "running"), ("b", "streaming"), ("c", "unreachable"), ("d", "streaming")];
        let status = Status {
            members: states.map(member).into(),
            member_proxies: [("a", "[::]", 10), ("b", "10.1.0.2", 20)].map(own).into(),
            proxies: ["127.0.0.1:30", "0.0.0.0:30", "10.1.0.9:30"].map(standalone).into(),
            ..Status::default()
        };
        let listed = |read| -> Vec<String> {
            proxies(&status, read).into_iter().filter_map(|(_, at)| Some(at?.to_string())).collect()
        };
        assert_eq!(listed(false), ["a:10", "10.1.0.2:20", "c:10", "10.1.0.9:30"]);
        assert_eq!(listed(true), ["a:11", "10.1.0.2:21", "c:11"]);
    }
}
