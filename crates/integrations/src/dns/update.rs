//! Keeps the cluster's records on an external name server, with dynamic updates (RFC 2136).
//!
//! No record is removed while there is no primary, because the zone's negative TTL may be as long as an hour.

mod publisher;
mod tsig;

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::sleep;

use super::{At, Dns, DomainName, TTL_S_MAX, Zone, hosts};
use crate::{IntegrationHandle, Observation};
use publisher::Publisher;

pub use tsig::TsigKey;

/// The initial and the maximum retry delay.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// After this many failures in a row, an error is logged.
const FAILURES_TOLERATED: u32 = 10;
/// How often the records are checked, in case they were edited or restored on the server.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The `[dns_update]` section.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DnsUpdate {
    /// The `address:port` of the name server that accepts updates.
    pub server: At,
    /// The zone on that server, such as `example.com`.
    pub zone: DomainName,
    /// The parent of the cluster's names, such as `db.example.com`; by default, the zone itself.
    #[serde(default)]
    pub below: Option<DomainName>,
    /// File with the key, as `tsig-keygen` prints it; mode 0600.
    pub key_file: PathBuf,
    /// The TTL of the records, in seconds.
    #[serde(default = "super::a_second")]
    pub ttl_s: u32,
}

impl DnsUpdate {
    pub fn check(&self) -> Result<(), String> {
        if self.ttl_s > TTL_S_MAX {
            return Err(format!("dns_update.ttl_s = {} exceeds the maximum of {TTL_S_MAX}", self.ttl_s));
        }
        let inside = self.below.as_ref().is_none_or(|below| self.zone.0.zone_of(&below.0));
        if inside { Ok(()) } else { Err("dns_update.below must be within dns_update.zone".to_string()) }
    }

    /// The equivalent `[dns]` section, from which the records are built.
    fn names(&self) -> Dns {
        let zone = self.below.clone().unwrap_or_else(|| self.zone.clone());
        Dns { name_servers: vec![zone.clone()], zone, listen: vec![self.server], ttl_s: self.ttl_s }
    }
}

/// Keeps the name server up to date until the topology channel closes.
pub async fn update(to: DnsUpdate, key: TsigKey, mut handle: IntegrationHandle) {
    let book = hosts::spawn_resolver(handle.topology.clone(), vec![to.server.0.ip()]);
    let mut hosts = book.subscribe();
    let dns = to.names();
    let mut publisher = Publisher::new(to, key);
    let mut failures = 0_u32;
    let mut published = None;
    loop {
        let topology = handle.latest_without_draining();
        let zone = Zone::of(&dns, &topology, &hosts.borrow_and_update(), 0);
        let mut observation = zone.observation(&topology);
        if let Observation::PointsAt(leader) = &observation {
            // A new topology interrupts the update, so that an unresponsive server delays neither a switchover
            // nor newer records.
            let mut news = handle.topology.clone();
            let result = tokio::select! {
                result = publisher.publish(&zone, &topology.cluster) => result,
                changed = news.changed() => if changed.is_ok() { continue } else { return },
            };
            failures = if result.is_ok() { 0 } else { failures.saturating_add(1) };
            if let Err(why) = result {
                if failures == FAILURES_TOLERATED {
                    tracing::error!(
                        "TAN0832: could not update the name server in {failures} attempts: {why}"
                    );
                }
                observation =
                    Observation::Failed(format!("TAN0831: could not update the name server: {why}"));
            } else if published.as_ref() != Some(&zone) {
                tracing::info!(zone = %dns.zone.0, %leader, "updated the records on the name server");
                published = Some(zone);
            }
        }
        handle.report(observation);
        let delay = match failures {
            0 => CHECK_INTERVAL,
            _ => (RETRY_DELAY.0 * 2_u32.pow(failures.min(6) - 1)).min(RETRY_DELAY.1),
        };
        tokio::select! {
            changed = handle.topology.changed() => if changed.is_err() { return },
            _ = hosts.changed() => {}
            () = sleep(delay) => {}
        }
    }
}
