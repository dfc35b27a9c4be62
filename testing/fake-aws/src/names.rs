//! Host names for the endpoints, which follow their instances after a delay.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::tls::WILDCARD;
use crate::world::{Cloud, Fleet, Instance};

const POLL: Duration = Duration::from_millis(20);

/// The host that RDS reports as the instance's endpoint.
pub fn host(fleet: &Fleet, instance: &Instance) -> String {
    if fleet.has_host_names {
        return WILDCARD.replace('*', &format!("{}-{}", instance.id, instance.region));
    }
    instance.endpoint.ip().to_string()
}

/// Writes the file in place, because it is a mount point. A name vanishes at once.
pub async fn publish(cloud: Arc<Cloud>, file: PathBuf) {
    let mut published: BTreeMap<String, IpAddr> = BTreeMap::new();
    let mut changed: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let before = published.clone();
        {
            let world = cloud.read();
            let instances = world.fleet.keys().map(|key| &world.fleet[key]);
            let wanted: BTreeMap<String, IpAddr> =
                instances.map(|one| (host(&world.fleet, one), one.endpoint.ip())).collect();
            published.retain(|name, _| wanted.contains_key(name));
            for (name, ip) in wanted.into_iter().filter(|(name, ip)| before.get(name) != Some(ip)) {
                let since = *changed.entry(name.clone()).or_insert_with(Instant::now);
                if since.elapsed() >= Duration::from_millis(world.options.timings.dns_ms) {
                    changed.remove(&name);
                    published.insert(name, ip);
                }
            }
        }
        if published != before {
            let mut text = "127.0.0.1 localhost\n".to_string();
            for (name, ip) in &published {
                let _ = writeln!(text, "{ip} {name}");
            }
            if let Err(why) = std::fs::write(&file, text) {
                eprintln!("fake-aws: {}: {why}", file.display());
            }
        }
        tokio::time::sleep(POLL).await;
    }
}
