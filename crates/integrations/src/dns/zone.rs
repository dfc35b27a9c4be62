//! What names there are, and where each leads: made anew from every topology.
//!
//! ```text
//!   primary  A, AAAA   the leader; nothing while nobody leads
//!   replica  A, AAAA   standbys that may be read; the leader while there is none
//!   n1       A, AAAA   each member
//!   _postgresql._tcp[.primary|.replica]  SRV   the same with ports
//! ```
//! Never reads a clock or a socket: the topology and the hosts' addresses are handed in.

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_proto::rr::rdata::{NS, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record};

use super::Dns;
use crate::{MemberEndpoint, Topology};

/// Addresses of hosts that members name by a name.
pub type ResolvedHosts = BTreeMap<String, Vec<IpAddr>>;

/// Whom an SRV record of all members names first, and whom only when that is gone.
const FIRST: u16 = 0;
const THEN: u16 = 10;
/// For name servers that copy the zone, which we allow nobody: refresh, retry and expiry in seconds.
const COPIES: (i32, i32, i32) = (60, 10, 3600);

/// The records of one name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ZoneEntry {
    pub data: Vec<RData>,
    /// It depends on who leads, so nobody who hears no agent can answer for it.
    pub moves: bool,
}

/// All names at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct Zone {
    /// Its own name, of which all others are below.
    pub(super) apex: Name,
    /// How long an answer holds, and a denial too, in seconds.
    pub(super) ttl: u32,
    pub(super) names: BTreeMap<Name, ZoneEntry>,
    /// No agent is heard: who leads can't be said.
    pub(super) blind: bool,
    /// No agent was ever heard: not even the members are known.
    pub(super) unread: bool,
}

impl Zone {
    /// The zone as it follows from the topology; `serial` must grow whenever it changes.
    pub fn of(dns: &Dns, topology: &Topology, hosts: &ResolvedHosts, serial: u32) -> Self {
        let mut zone = Self {
            apex: dns.zone.0.clone(),
            ttl: dns.ttl_s,
            names: BTreeMap::new(),
            blind: !topology.is_heard,
            unread: !topology.is_heard && topology.servers.is_empty(),
        };
        zone.put_apex(dns, serial);
        for server in &topology.servers {
            zone.put(&[&server.name], false, addresses(&server.postgres.host, hosts));
        }
        let leader = topology.leading();
        let mut readable: Vec<&MemberEndpoint> = topology.servers.iter().filter(|s| s.readable).collect();
        if readable.is_empty() {
            readable.extend(leader);
        }
        let of_all = |all: &[&MemberEndpoint]| -> Vec<RData> {
            all.iter().flat_map(|s| addresses(&s.postgres.host, hosts)).collect()
        };
        zone.put(&["primary"], true, of_all(leader.as_slice()));
        zone.put(&["replica"], true, of_all(&readable));
        let srv = |s: &MemberEndpoint, priority| {
            let target = zone.below(&[&s.name])?;
            Some(RData::SRV(SRV::new(priority, 0, s.postgres.port, target)))
        };
        let to_leader: Vec<RData> = leader.and_then(|l| srv(l, FIRST)).into_iter().collect();
        let to_readable: Vec<RData> = readable.iter().filter_map(|s| srv(s, FIRST)).collect();
        let others = readable.iter().filter(|s| leader.is_none_or(|l| l.name != s.name));
        let to_all = to_leader.iter().cloned().chain(others.filter_map(|s| srv(s, THEN))).collect();
        for (of, data) in [(None, to_all), (Some("primary"), to_leader), (Some("replica"), to_readable)] {
            let of: Vec<&str> = of.into_iter().collect();
            // A name between two others exists, with nothing at it (RFC 8020).
            zone.put(&[&["_tcp"], of.as_slice()].concat(), false, Vec::new());
            zone.put(&[&["_postgresql", "_tcp"], of.as_slice()].concat(), true, data);
        }
        zone
    }

    fn put_apex(&mut self, dns: &Dns, serial: u32) {
        let own = self.below(&["ns"]);
        let servers: Vec<Name> = match dns.name_servers.as_slice() {
            [] => own.into_iter().collect(),
            named => named.iter().map(|n| n.0.clone()).collect(),
        };
        let first = servers.first().cloned().unwrap_or_default();
        let person = self.below(&["hostmaster"]).unwrap_or_default();
        let (refresh, retry, expire) = COPIES;
        let soa = SOA::new(first, person, serial, refresh, retry, expire, self.ttl);
        let data = servers.into_iter().map(|name| RData::NS(NS(name)));
        let data = [RData::SOA(soa)].into_iter().chain(data).collect();
        self.names.insert(self.apex.clone(), ZoneEntry { data, moves: false });
        if dns.name_servers.is_empty() {
            self.put(&["ns"], false, dns.listen.iter().map(|at| RData::from(at.0.ip())).collect());
        }
    }

    /// The name made of these labels, below our own.
    fn below(&self, labels: &[&str]) -> Option<Name> {
        let name = Name::from_labels(labels.iter().map(|l| l.as_bytes())).ok()?;
        name.append_domain(&self.apex).ok()
    }

    /// Later ones win: `primary` is the leader, also where a member is called so.
    fn put(&mut self, labels: &[&str], moves: bool, data: Vec<RData>) {
        // None but for a name of more than 255 bytes, which no configuration gets in.
        if let Some(name) = self.below(labels) {
            self.names.insert(name, ZoneEntry { data, moves });
        }
    }

    /// The record that goes with every denial.
    pub(super) fn soa(&self) -> Vec<Record> {
        let data = self.names.get(&self.apex).and_then(|all| all.data.first().cloned());
        data.map(|soa| self.record(&self.apex, soa)).into_iter().collect()
    }

    pub(super) fn record(&self, name: &Name, data: RData) -> Record {
        Record::from_rdata(name.clone(), self.ttl, data)
    }
}

fn addresses(host: &str, hosts: &ResolvedHosts) -> Vec<RData> {
    let known = || hosts.get(host).cloned().unwrap_or_default();
    let all = host.parse().map_or_else(|_| known(), |number: IpAddr| vec![number]);
    all.into_iter().map(RData::from).collect()
}
