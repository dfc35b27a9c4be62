//! DNS: names that lead to whoever leads, answered here, or by a name server that is told of them.
//!
//! ```text
//!   topology ─┐
//!             ├─▶ zone ─▶ answer ◀─▶ sockets (UDP and TCP)
//!   hosts ────┘
//! ```
//! Answers for one zone and nothing else: no recursion, no transfer, no update.

mod answer;
mod hosts;
mod server;
mod update;
mod zone;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hickory_proto::rr::Name;
use serde::Deserialize;
use tokio::sync::watch;

use crate::IntegrationHandle;

pub use server::{BindError, DnsSockets};
pub use update::{DnsUpdate, TsigKey, update};
use zone::{ResolvedHosts, Zone};

/// Longest that an answer may be told to hold: somebody else may lead in a second.
const TTL_S_MAX: u32 = 60;
/// Addresses that are listened on.
const LISTEN_MAX: usize = 8;

/// A zone that follows the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Dns {
    /// Its name, such as `db.example.com`.
    pub zone: DomainName,
    /// Where it is answered, `address:port`, over UDP and TCP.
    #[serde(default = "loopback")]
    pub listen: Vec<At>,
    /// How long an answer holds, in seconds.
    #[serde(default = "a_second")]
    pub ttl_s: u32,
    /// Under which names others find the servers of this zone; without any, as `ns` in the zone itself.
    #[serde(default)]
    pub name_servers: Vec<DomainName>,
}

/// A whole name in the DNS.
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

/// An address and a port, as numbers.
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
    /// # Errors
    /// What can't be so, in words.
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

/// Answers on `sockets` until nobody says any more who leads.
pub async fn serve(dns: Dns, sockets: DnsSockets, mut handle: IntegrationHandle) {
    let (tell, zone) = watch::channel(Zone::of(&dns, &handle.topology.borrow(), &BTreeMap::new(), 0));
    let answering = server::answer_all(sockets, zone);
    let book = hosts::keep(handle.topology.clone());
    let (mut hosts, mut serial) = (book.subscribe(), 0);
    loop {
        let topology = handle.latest_without_draining();
        let now = Zone::of(&dns, &topology, &hosts.borrow_and_update(), serial);
        if *tell.borrow() != now {
            serial = unix_s().max(serial.wrapping_add(1));
            let leader = topology.leader.as_ref().map_or("none", |(name, _)| name);
            tracing::info!(zone = %dns.zone.0, %leader, heard = topology.is_heard, "updated the DNS zone");
            tell.send_replace(Zone::of(&dns, &topology, &hosts.borrow(), serial));
        }
        tokio::select! {
            changed = handle.topology.changed() => if changed.is_err() { break },
            _ = hosts.changed() => {}
        }
    }
    drop(answering);
}

/// Serial numbers of a zone are mostly dates; this one fits until 2106 (RFC 1982 wraps it then).
fn unix_s() -> u32 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u32::try_from(now.as_secs()).unwrap_or_default()
}
