//! DNS names that follow the primary, either served by this process or sent to an external name server.
//!
//! The built-in server is authoritative for one zone. It supports no recursion, transfers or updates.

mod answer;
mod hosts;
mod server;
mod udp;
mod update;
mod zone;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hickory_proto::rr::Name;
use serde::Deserialize;
use tokio::sync::watch;

use crate::IntegrationHandle;

pub use hosts::is_routable;
pub use server::{BindError, DnsSockets};
pub use update::{DnsUpdate, TsigKey, update};
use zone::{ResolvedHosts, Zone};

/// The TTL is limited, because clients keep using a former primary until it expires.
const TTL_S_MAX: u32 = 60;
const LISTEN_MAX: usize = 8;

/// The `[dns]` section: a zone that `tanist steer` serves itself.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dns {
    /// The name of the zone, such as `db.example.com`.
    pub zone: DomainName,
    /// The `address:port` pairs to listen on, for UDP and TCP.
    #[serde(default = "loopback")]
    pub listen: Vec<At>,
    /// The TTL of the records, in seconds.
    #[serde(default = "a_second")]
    pub ttl_s: u32,
    /// The host names for the zone's NS records; by default, `ns` in the zone itself.
    #[serde(default)]
    pub name_servers: Vec<DomainName>,
}

/// A fully qualified domain name, in lowercase.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct DomainName(pub(crate) Name);

impl TryFrom<String> for DomainName {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let name = Name::from_ascii(&text).ok().filter(|_| text.chars().all(plain));
        let mut name =
            name.filter(|n| !n.is_root()).ok_or_else(|| format!("invalid domain name '{text}'"))?;
        name.set_fqdn(true);
        Ok(Self(name.to_lowercase()))
    }
}

/// An IP address and a port. Host names are not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct At(pub(crate) SocketAddr);

impl TryFrom<String> for At {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let wrong = |_| {
            format!(
                "invalid address '{text}': expected an IP address and a port, such as 10.0.0.4:53 or [fd00::4]:53"
            )
        };
        text.parse().map(Self).map_err(wrong)
    }
}

fn loopback() -> Vec<At> {
    vec![At(SocketAddr::from(([127, 0, 0, 1], 8053)))]
}

fn a_second() -> u32 {
    1
}

impl Dns {
    pub fn check(&self) -> Result<(), String> {
        if self.ttl_s > TTL_S_MAX {
            return Err(format!(
                "dns.ttl_s = {} exceeds the maximum of {TTL_S_MAX}; clients would keep using the old \
                 primary after a failover",
                self.ttl_s
            ));
        }
        if self.listen.is_empty() || self.listen.len() > LISTEN_MAX {
            return Err(format!("dns.listen must contain 1 to {LISTEN_MAX} addresses"));
        }
        let anywhere = self.listen.iter().any(|at| at.0.ip().is_unspecified());
        if anywhere && self.name_servers.is_empty() {
            return Err("dns.listen contains a wildcard address: set dns.name_servers to the host name of this name server".to_string());
        }
        Ok(())
    }
}

/// Answers queries on `sockets` until the topology channel closes.
pub async fn serve(dns: Dns, sockets: DnsSockets, mut handle: IntegrationHandle) {
    let (tell, zone) = watch::channel(Zone::of(&dns, &handle.topology.borrow(), &BTreeMap::new(), 0));
    let answering = server::answer_all(sockets, zone);
    let book =
        hosts::spawn_resolver(handle.topology.clone(), dns.listen.iter().map(|at| at.0.ip()).collect());
    let (mut hosts, mut serial) = (book.subscribe(), 0);
    loop {
        let topology = handle.latest_without_draining();
        let now = Zone::of(&dns, &topology, &hosts.borrow_and_update(), serial);
        handle.report(now.observation(&topology));
        if *tell.borrow() != now {
            serial = unix_s().max(serial.wrapping_add(1));
            let leader = topology.leader.as_ref().map_or("none", |(name, _)| name);
            tracing::info!(zone = %dns.zone.0, %leader, heard = topology.is_informed, "updated the DNS zone");
            tell.send_replace(Zone::of(&dns, &topology, &hosts.borrow(), serial));
        }
        tokio::select! {
            changed = handle.topology.changed() => if changed.is_err() { break },
            _ = hosts.changed() => {}
        }
    }
    drop(answering);
}

/// The current Unix time in seconds, used as the zone's serial number. It fits in 32 bits until 2106.
fn unix_s() -> u32 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u32::try_from(now.as_secs()).unwrap_or_default()
}
