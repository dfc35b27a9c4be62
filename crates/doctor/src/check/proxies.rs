//! Checks that a proxy exists to route clients to the next primary, and that its distance costs little.

use crate::{ClusterFacts, finding};
use api::units::names;
use cluster::Problem;

const HIGH_ROUND_TRIP_MS: u64 = 5;

pub fn absent(facts: &ClusterFacts) -> Vec<Problem> {
    let proxied = facts.hosts.values().any(|h| !h.checkup.proxies.is_empty());
    let Some(leader) = facts.leader().filter(|_| !proxied) else {
        return Vec::new();
    };
    let sessions: u32 = leader.server.clients.values().sum();
    let from: Vec<&String> = leader.server.clients.keys().collect();
    let direct = match sessions {
        0 => String::new(),
        1 => format!(", and {} has a direct session from {}", leader.name, names(&from)),
        n => format!(", and {} has {n} direct sessions from {}", leader.name, names(&from)),
    };
    let servers = facts.status.members.iter().filter(|m| !m.postgres.is_empty());
    let servers: Vec<&str> = servers.map(|m| m.postgres.as_str()).collect();
    vec![finding::info(
        "TAN0780",
        format!("no proxy is connected to the cluster{direct}"),
        "Clients configured with a single host will not find the new primary after a failover.",
        format!(
            "start 'tanist proxy' and connect through it, or use the connection string of \
             'tanist export libpq', which lists {}",
            servers.join(",")
        ),
    )]
}

pub fn distant(facts: &ClusterFacts) -> Vec<Problem> {
    let mut findings = Vec::new();
    for proxy in &facts.status.proxies {
        let Some(ms @ HIGH_ROUND_TRIP_MS..) = proxy.write_round_trip_ms else { continue };
        findings.push(finding::info(
            "TAN0791",
            format!("single writes through proxy {} take a second round trip of {ms} ms", proxy.name),
            format!("They hold their row locks meanwhile, so one row gets at most {} updates a second.", 1000_u64.div_ceil(ms)),
            "use a proxy near the primary, or set resolve_autocommit = false for a database or user that can accept an unknown outcome in a failover",
        ).on(&proxy.name));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn a_slow_second_round_trip_is_reported() {
        let with = |ms| {
            let proxy = api::proxies::ProxyStatus { write_round_trip_ms: Some(ms), ..Default::default() };
            move |f: &mut ClusterFacts| f.status.proxies = vec![proxy.clone()]
        };
        let found = fires(distant, "TAN0791", with(80), with(4));
        assert!(found[0].impact.contains("13 updates"), "{found:?}");
    }

    #[test]
    fn direct_clients_without_a_proxy_are_reported() {
        let alone = |f: &mut ClusterFacts| {
            f.hosts.values_mut().for_each(|h| h.checkup.proxies.clear());
            f.server("n1").clients.insert("10.0.0.9".into(), 12);
        };
        let found = fires(absent, "TAN0780", alone, |f| f.host("n2").checkup.proxies.push("proxy-1".into()));
        assert!(found[0].advice.contains("n1:5432,n2:5432,n3:5432"), "{found:?}");
    }

    #[test]
    fn missing_proxy_is_reported_even_if_no_clients_are_connected() {
        let dead = |f: &mut ClusterFacts| f.hosts.values_mut().for_each(|h| h.checkup.proxies.clear());
        fires(absent, "TAN0780", dead, |f| f.host("n2").checkup.proxies.push("proxy-1".into()));
    }
}
