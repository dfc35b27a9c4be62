//! Finds the addresses at which other hosts reach the members.
//!
//! A failed lookup keeps the last known addresses, so a resolver outage does not remove servers from the
//! zone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::timeout;

use super::ResolvedHosts;
use crate::Topology;

/// How often the names are resolved.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// An address for documentation (RFC 5737), which selects the default route.
const ANY_REMOTE_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Starts a task that keeps the returned addresses current until the topology channel closes. `near` has addresses
/// on the clients' side of this host.
pub(super) fn spawn_resolver(
    topology: watch::Receiver<Topology>,
    near: Vec<IpAddr>,
) -> watch::Sender<ResolvedHosts> {
    let book = watch::Sender::new(ResolvedHosts::new());
    tokio::spawn(keep_current(book.clone(), topology, near));
    book
}

async fn keep_current(
    book: watch::Sender<ResolvedHosts>,
    mut topology: watch::Receiver<Topology>,
    near: Vec<IpAddr>,
) {
    let mut answers: BTreeMap<String, BTreeSet<IpAddr>> = BTreeMap::new();
    loop {
        let hosts = hosts_of(&topology.borrow_and_update());
        answers.retain(|name, _| hosts.contains(name));
        for name in hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()) {
            if let Ok(Ok(found)) = timeout(ANSWER_LIMIT, lookup_host((name.as_str(), 0))).await {
                answers.insert(name.clone(), found.map(|at| at.ip()).collect());
            }
        }
        let mut others: Vec<IpAddr> = hosts.iter().filter_map(|host| host.parse().ok()).collect();
        others.extend(answers.values().flatten().chain(&near).chain(&[ANY_REMOTE_HOST]));
        let all: ResolvedHosts =
            answers.iter().map(|(name, found)| (name.clone(), usable(name, found, &others))).collect();
        book.send_if_modified(|before| std::mem::replace(before, all.clone()) != all);
        // Wake up early only if the hosts change, not for every new primary.
        let change = topology.wait_for(|topology| hosts_of(topology) != hosts);
        if let Ok(Err(_)) = timeout(REFRESH_INTERVAL, change).await {
            return;
        }
    }
}

fn hosts_of(topology: &Topology) -> BTreeSet<String> {
    topology.servers.iter().map(|server| server.postgres.host.clone()).collect()
}

/// Whether the address means the same on every host.
#[must_use]
pub fn is_routable(ip: IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    !ip.to_canonical().is_loopback() && !ip.is_unspecified() && !is_link_local
}

/// The routable addresses among those of one name. Debian maps a host's own name to 127.0.1.1, for which the address
/// from which this host reaches `others` stands in.
fn usable(name: &str, found: &BTreeSet<IpAddr>, others: &[IpAddr]) -> Vec<IpAddr> {
    let routable: Vec<IpAddr> =
        found.iter().copied().filter(|ip| is_routable(*ip) || name == "localhost").collect();
    if !routable.is_empty() || !found.iter().any(IpAddr::is_loopback) {
        return routable;
    }
    others.iter().filter(|ip| is_routable(**ip)).find_map(|ip| source_address(*ip)).into_iter().collect()
}

/// Asks the kernel for the route, and sends nothing.
fn source_address(to: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((to, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_link_local_addresses_yield_to_routable_ones() {
        let all = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpAddr>>();
        let of = |texts: &[&str]| usable("db1", &all(texts).into_iter().collect(), &[]);
        assert_eq!(of(&["127.0.1.1", "fe80::1", "10.0.0.1", "fd00::1"]), all(&["10.0.0.1", "fd00::1"]));
        assert_eq!(of(&["127.0.1.1", "fe80::1"]), all(&[]));
    }
}
