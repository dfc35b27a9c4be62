//! Builds the DNS zone from a topology and the resolved host addresses, without I/O.
//!
//! | Name | Type | Target |
//! |---|---|---|
//! | `primary` | A, AAAA | The primary, if there is one |
//! | `replica` | A, AAAA | The readable standbys, otherwise the primary |
//! | A member's name | A, AAAA | That member |
//! | `_postgresql._tcp`, also under `primary` and `replica` | SRV | The same servers, with their ports |

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_proto::rr::rdata::{NS, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record};

use super::Dns;
use super::hosts::is_routable;
use crate::{MemberEndpoint, Observation, Topology};

/// The IP addresses of the members' host names.
pub type ResolvedHosts = BTreeMap<String, Vec<IpAddr>>;

/// The SRV priorities of preferred and fallback servers.
const PREFERRED: u16 = 0;
const FALLBACK: u16 = 10;
/// The SOA refresh, retry and expiry times in seconds. They have no effect, because zone transfers are
/// refused.
const SOA_TIMERS: (i32, i32, i32) = (60, 10, 3600);

/// The records of one name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ZoneEntry {
    pub data: Vec<RData>,
    /// The records depend on the current primary, so they cannot be served without an informed agent.
    pub follows_primary: bool,
    /// The name should have records, but they are not known.
    pub is_unknown: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Zone {
    pub(super) apex: Name,
    /// The TTL of both records and negative responses, in seconds.
    pub(super) ttl: u32,
    pub(super) names: BTreeMap<Name, ZoneEntry>,
    pub(super) is_informed: bool,
    /// The cluster is known to have no primary at the moment.
    pub(super) is_electing: bool,
    /// No agent has ever been reached, so even the members are unknown.
    pub(super) are_members_unknown: bool,
}

impl Zone {
    /// Builds the zone. `serial` must increase with every change.
    pub fn of(dns: &Dns, topology: &Topology, hosts: &ResolvedHosts, serial: u32) -> Self {
        let mut zone = Self {
            apex: dns.zone.0.clone(),
            ttl: dns.ttl_s,
            names: BTreeMap::new(),
            is_informed: topology.is_informed,
            is_electing: topology.is_informed && topology.leader.is_none(),
            are_members_unknown: topology.servers.is_empty(),
        };
        zone.put_apex(dns, serial);
        let addresses = |host: &str| addresses(host, hosts, dns);
        for server in &topology.servers {
            zone.put(&[&server.name], false, addresses(&server.postgres.host));
        }
        let leader = topology.primary();
        let mut readable: Vec<&MemberEndpoint> = topology.servers.iter().filter(|s| s.readable).collect();
        if readable.is_empty() {
            readable.extend(leader);
        }
        let of_all = |all: &[&MemberEndpoint]| -> Vec<RData> {
            all.iter().flat_map(|s| addresses(&s.postgres.host)).collect()
        };
        zone.put(&["primary"], true, of_all(leader.as_slice()));
        zone.put(&["replica"], true, of_all(&readable));
        let srv = |s: &MemberEndpoint, priority| {
            let target = zone.below(&[&s.name])?;
            Some(RData::SRV(SRV::new(priority, 0, s.postgres.port, target)))
        };
        let to_leader: Vec<RData> = leader.and_then(|l| srv(l, PREFERRED)).into_iter().collect();
        let to_readable: Vec<RData> = readable.iter().filter_map(|s| srv(s, PREFERRED)).collect();
        let others = readable.iter().filter(|s| leader.is_none_or(|l| l.name != s.name));
        let to_all = to_leader.iter().cloned().chain(others.filter_map(|s| srv(s, FALLBACK))).collect();
        for (of, data) in [(None, to_all), (Some("primary"), to_leader), (Some("replica"), to_readable)] {
            let of: Vec<&str> = of.into_iter().collect();
            // `_tcp` must exist as an empty non-terminal (RFC 8020).
            zone.names.extend(
                zone.below(&[&["_tcp"], of.as_slice()].concat()).map(|name| (name, ZoneEntry::default())),
            );
            zone.put(&[&["_postgresql", "_tcp"], of.as_slice()].concat(), true, data);
        }
        zone
    }

    /// Where the name `primary` leads.
    pub(super) fn observation(&self, topology: &Topology) -> Observation {
        let Some((leader, address)) = &topology.leader else { return Observation::Nowhere };
        if self
            .below(&["primary"])
            .and_then(|name| self.names.get(&name))
            .is_none_or(|entry| entry.is_unknown)
        {
            let host = &address.host;
            return Observation::Failed(format!(
                "TAN0834: '{host}' has no address that other hosts could use"
            ));
        }
        Observation::PointsAt(leader.clone())
    }

    fn put_apex(&mut self, dns: &Dns, serial: u32) {
        let own = self.below(&["ns"]);
        let servers: Vec<Name> = match dns.name_servers.as_slice() {
            [] => own.into_iter().collect(),
            named => named.iter().map(|n| n.0.clone()).collect(),
        };
        let first = servers.first().cloned().unwrap_or_default();
        let person = self.below(&["hostmaster"]).unwrap_or_default();
        let (refresh, retry, expire) = SOA_TIMERS;
        let soa = SOA::new(first, person, serial, refresh, retry, expire, self.ttl);
        let data = servers.into_iter().map(|name| RData::NS(NS(name)));
        let data = [RData::SOA(soa)].into_iter().chain(data).collect();
        self.names.insert(self.apex.clone(), ZoneEntry { data, ..ZoneEntry::default() });
        if dns.name_servers.is_empty() {
            self.put(&["ns"], false, publishable(dns.listen.iter().map(|at| at.0.ip()).collect(), dns));
        }
    }

    /// Appends the zone's name to `labels`.
    pub(super) fn below(&self, labels: &[&str]) -> Option<Name> {
        let name = Name::from_labels(labels.iter().map(|l| l.as_bytes())).ok()?;
        name.append_domain(&self.apex).ok()
    }

    /// Replaces any earlier entry, so `primary` means the primary even if a member has that name.
    fn put(&mut self, labels: &[&str], follows_primary: bool, data: Vec<RData>) {
        // This fails only for a name longer than 255 bytes.
        if let Some(name) = self.below(labels) {
            let is_unknown = data.is_empty() || (follows_primary && !self.is_informed);
            self.names.insert(name, ZoneEntry { data, follows_primary, is_unknown });
        }
    }

    /// The SOA record that accompanies negative responses.
    pub(super) fn soa(&self) -> Vec<Record> {
        let data = self.names.get(&self.apex).and_then(|all| all.data.first().cloned());
        data.map(|soa| self.record(&self.apex, soa)).into_iter().collect()
    }

    pub(super) fn record(&self, name: &Name, data: RData) -> Record {
        Record::from_rdata(name.clone(), self.ttl, data)
    }
}

fn addresses(host: &str, hosts: &ResolvedHosts, dns: &Dns) -> Vec<RData> {
    let known = || hosts.get(host).cloned().unwrap_or_default();
    publishable(host.parse().map_or_else(|_| known(), |number: IpAddr| vec![number]), dns)
}

/// Loopback addresses are of use only if the name server is on loopback too, as in a playground.
fn publishable(mut all: Vec<IpAddr>, dns: &Dns) -> Vec<RData> {
    let is_local = dns.listen.iter().all(|at| at.0.ip().is_loopback());
    all.retain(|ip| is_routable(*ip) || (is_local && ip.is_loopback()));
    all.into_iter().map(RData::from).collect()
}
