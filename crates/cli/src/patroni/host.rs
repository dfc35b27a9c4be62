//! What of Patroni's configuration concerns one host. All else is as `tanist adopt` writes it.

use std::path::PathBuf;

use agent::host::{Place, Ports};
use api::HostConfig;
use api::host_config::{check_address, host_port};
use cluster::NodeId;
use cluster::command::Kind;
use serde_json::Value;

use super::document::{Document, scalar, truth};
use super::replica::replica;

/// Takes the host's configuration out of the document.
pub fn config(document: &mut Document) -> Result<HostConfig, String> {
    let lacks =
        |key: &str| format!("it has no '{key}'; what Patroni gets from its environment must be written in");
    let scope = document.text("scope").ok_or_else(|| lacks("scope"))?;
    let name = node(&document.text("name").ok_or_else(|| lacks("name"))?, document)?;
    let usual = Ports::default();
    let listen = document.take("postgresql.listen", |v| hosts_and_port(v, usual.postgres));
    let (listen, postgres) = listen.ok_or_else(|| lacks("postgresql.listen"))?;
    let api = document.take("restapi.listen", |v| hosts_and_port(v, usual.api));
    let ports = Ports { postgres, api: api.as_ref().map_or(usual.api, |(_, port)| *port), ..usual };
    let place = Place {
        address: address(document, &listen, ports).ok_or_else(|| lacks("postgresql.connect_address"))?,
        dir: "/etc/tanist".into(),
        data_dir: "/var/lib/tanist".into(),
        pg_bin: Some(bin_dir(document)),
        unit: None,
        listen,
        ports: Ports { peers: if ports.api == usual.peers { usual.peers + 1 } else { usual.peers }, ..ports },
        proxy: false,
        zone: String::new(),
        store: None,
    };
    let mut config = place.config(&scope, &name, Kind::Data).map_err(|e| e.to_string())?;
    if let Some((hosts, port)) = api {
        config.listen.api = hosts.iter().map(|host| host_port(host, port)).collect::<Vec<_>>().join(", ");
    }
    config.hooks.on_role_change = hook(document, "postgresql.callbacks.on_role_change", " \"$@\"");
    config.hooks.pre_promote = hook(document, "postgresql.pre_promote", "");
    config.replica = replica(document, &scope);
    if let Some(pgdata) = document.text("postgresql.data_dir") {
        document.note(&format!("give --pgdata {pgdata} to 'tanist adopt' or 'tanist join', which also make the certificates and the token"));
    }
    tags(document, &name);
    Ok(config)
}

/// Patroni takes any name.
fn node(name: &str, document: &mut Document) -> Result<NodeId, String> {
    NodeId::new(name).or_else(|_| {
        let plain = name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        document.note(&format!("'{name}' can't be a member's name, and becomes '{plain}'"));
        NodeId::new(&plain).map_err(|why| why.to_string())
    })
}

/// Of `host[,host…][:port]`.
fn hosts_and_port(value: &Value, usual: u16) -> Option<(Vec<String>, u16)> {
    let text = scalar(value)?;
    let (hosts, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((hosts, port)) => (hosts, port.parse().ok()?),
        None => (text.as_str(), usual),
    };
    let host = |host: &str| match host.trim().trim_matches(['[', ']']) {
        "" | "*" => Some("0.0.0.0".to_string()),
        host => check_address(&host_port(host, port)).ok().map(|()| host.to_string()),
    };
    Some((hosts.split(',').map(host).collect::<Option<_>>()?, port))
}

fn address(document: &mut Document, listen: &[String], ports: Ports) -> Option<String> {
    let mut address = None;
    for (key, listens) in
        [("postgresql.connect_address", ports.postgres), ("restapi.connect_address", ports.api)]
    {
        let Some((hosts, port)) = document.take(key, |v| hosts_and_port(v, listens)) else { continue };
        if *address.get_or_insert(hosts[0].clone()) != hosts[0] || port != listens {
            document.leave(key, "a host is reached at one address, and at the ports on which it listens");
        }
    }
    address.or_else(|| listen.iter().find(|host| !matches!(host.as_str(), "0.0.0.0" | "::")).cloned())
}

fn bin_dir(document: &mut Document) -> PathBuf {
    let given = document.text("postgresql.bin_dir").filter(|dir| !dir.is_empty());
    given.map(PathBuf::from).unwrap_or_else(|| {
        document.note("Patroni finds PostgreSQL by its PATH: put bin_dir right");
        "/usr/bin".into()
    })
}

/// A shell splits the line and finds the program, as Patroni does; `arguments`: what it is told.
fn hook(document: &mut Document, key: &str, arguments: &str) -> Vec<String> {
    let Some(line) = document.command(key) else { return Vec::new() };
    document.note(&format!("{key} runs as the agent's user, and is killed after hooks.limit_s"));
    ["/bin/sh", "-c", &format!("exec {line}{arguments}"), "sh"].map(String::from).into()
}

/// They are agreed, not configured, so they become a command.
fn tags(document: &mut Document, name: &NodeId) {
    let priority = document.take("tags.failover_priority", |v| scalar(v)?.parse::<i32>().ok());
    let never = document.take("tags.nofailover", truth).unwrap_or(priority.is_some_and(|p| p <= 0));
    let upstream =
        document.text("tags.replicatefrom").map(|from| node(&from, document).map_or(from, |n| n.to_string()));
    let delay = document.take("postgresql.recovery_conf.recovery_min_apply_delay", |value| {
        let text = scalar(value)?.replace(' ', "");
        Some(text.trim_end_matches("ms").parse::<u64>().map_or(text, |ms| format!("{}s", ms.div_ceil(1000))))
    });
    let flags = [
        never.then(|| "--no-failover".to_string()),
        // Where none is given Patroni's is 1, and ours 0.
        priority.filter(|p| *p > 1).map(|p| format!("--priority {}", p - 1)),
        (document.take("tags.nosync", truth) == Some(true)).then(|| "--no-sync".to_string()),
        upstream.map(|from| format!("--upstream {from}")),
        delay.map(|delay| format!("--delay {delay}")),
    ];
    let flags: Vec<String> = flags.into_iter().flatten().collect();
    if !flags.is_empty() {
        document.note(&format!("once it is a member: tanist member set {name} {}", flags.join(" ")));
    }
}
