//! Imports Patroni's per-host settings. Other host settings get the values that `tanist adopt` writes.

use std::path::PathBuf;

use api::diagnostics::shell_word;
use cluster::NodeId;
use cluster::command::Kind;
use host_config::{HostConfig, check_address, host_port};
use host_setup::host::{HostLayout, Ports};
use itertools::Itertools;
use serde_json::Value;

use super::document::{ImportError, MergedConfig, boolean, scalar};
use super::replica::replica;

const NAME_BYTES_MAX: usize = 40;
const NO_ADDRESS: &str = "is not a valid host:port";

pub fn config(document: &mut MergedConfig) -> Result<HostConfig, ImportError> {
    let scope = required(document, "scope", "is not a valid name", |v| scalar(v).filter(|s| !s.is_empty()))?;
    let key =
        if !document.has("name") && document.has("postgresql.name") { "postgresql.name" } else { "name" };
    let name = required(document, key, "is not a valid name", |v| scalar(v).filter(|s| !s.is_empty()))?;
    let name = node(&name, document);
    let usual = Ports::default();
    let (listen, postgres) =
        required(document, "postgresql.listen", NO_ADDRESS, |v| hosts_and_port(v, usual.postgres))?;
    let api = document.take("restapi.listen", |v| hosts_and_port(v, usual.api));
    let ports = Ports { postgres, api: api.as_ref().map_or(usual.api, |(_, port)| *port), ..usual };
    let layout = HostLayout {
        address: address(document, &listen, ports)?,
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
    let mut config = layout.config(&scope, &name, Kind::Data).map_err(|e| e.to_string())?;
    if let Some((hosts, port)) = api {
        config.listen.api = hosts.iter().map(|host| host_port(host, port)).join(", ");
    }
    api_access(document, &mut config);
    config.hooks.on_role_change = hook(document, "postgresql.callbacks.on_role_change", " \"$@\"");
    config.hooks.pre_promote = hook(document, "postgresql.pre_promote", "");
    config.replica = replica(document, &scope);
    if let Some(pgdata) = document.text("postgresql.data_dir") {
        let pgdata = shell_word(&pgdata);
        document.note(&format!(
            "pass --pgdata {pgdata} to 'tanist adopt' or 'tanist join', which also create the \
             certificates and the token"
        ));
    }
    tags(document, &name);
    Ok(config)
}

/// Imports the TLS settings of Patroni's REST API, and notes which of its access restrictions are lost.
fn api_access(document: &mut MergedConfig, config: &mut HostConfig) {
    let is_set = |value: &Value| !value.is_null() && boolean(value) != Some(false) && value != "none";
    let restrictions = ["restapi.verify_client", "restapi.allowlist", "restapi.allowlist_include_members"];
    if restrictions.iter().any(|key| is_set(document.get(key))) {
        document.note("the API does not check client certificates or addresses: changes need only the cluster's token, and reads are open. Set read_token_file in [api] to require a token for reads, and restrict the port with a firewall (docs/concepts/security.md)");
    }
    let Some(cert) = document.text("restapi.certfile").filter(|file| !file.is_empty()) else { return };
    // Without a keyfile, Patroni reads the key from the certificate's file.
    let key = document.text("restapi.keyfile").filter(|file| !file.is_empty()).unwrap_or(cert.clone());
    config.api.require_tls = true;
    document.note("[api] require_tls refuses tokens without TLS, but health checks and reads are still answered over HTTP");
    if document.has("restapi.keyfile_password") || !cert.starts_with('/') || !key.starts_with('/') {
        let why = "cert and key in [api] need absolute paths and an unencrypted key; until you set them, the member's own certificate is used";
        document.omit("restapi.certfile and restapi.keyfile", why);
    } else {
        (config.api.cert, config.api.key) = (Some(cert.into()), Some(key.into()));
    }
}

fn required<T>(
    document: &mut MergedConfig,
    key: &str,
    problem: &str,
    read: impl FnOnce(&Value) -> Option<T>,
) -> Result<T, ImportError> {
    if !document.has(key) {
        return Err(format!("{key} is missing; PATRONI_* environment variables are not read").into());
    }
    document.take(key, read).ok_or_else(|| document.invalid(key, problem))
}

/// Converts any Patroni name to a valid member name, deterministically.
fn node(name: &str, document: &mut MergedConfig) -> NodeId {
    NodeId::new(name).unwrap_or_else(|_| {
        let plain = name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let mut plain = plain.trim_matches('-').to_string();
        if !plain.starts_with(|c: char| c.is_ascii_lowercase()) {
            plain.insert_str(0, "node-");
        }
        if plain.len() > NAME_BYTES_MAX || plain.ends_with('-') {
            // An FNV-1a hash keeps names apart that differ only in the part that is cut off.
            let hash =
                name.bytes().fold(0x811c_9dc5_u32, |h, byte| (h ^ u32::from(byte)).wrapping_mul(0x0100_0193));
            plain.truncate(NAME_BYTES_MAX - 9);
            plain = format!("{}-{hash:08x}", plain.trim_end_matches('-'));
        }
        document.note(&format!("'{name}' is not a valid member name and was changed to '{plain}'"));
        NodeId::new(&plain).expect("it is short, begins with a letter and does not end with a dash")
    })
}

/// Parses `host[,host…][:port]`.
fn hosts_and_port(value: &Value, usual: u16) -> Option<(Vec<String>, u16)> {
    let text = scalar(value)?;
    let (hosts, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((hosts, port)) => (hosts, port.trim().parse().ok()?),
        None => (text.as_str(), usual),
    };
    let host = |host: &str| match host.trim().trim_matches(['[', ']']) {
        "" | "*" => Some("0.0.0.0".to_string()),
        host => check_address(&host_port(host, port)).ok().map(|()| host.to_string()),
    };
    Some((hosts.split(',').map(host).collect::<Option<_>>()?, port))
}

fn address(document: &mut MergedConfig, listen: &[String], ports: Ports) -> Result<String, ImportError> {
    let mut address = None;
    let given =
        ["postgresql.connect_address", "restapi.connect_address"].into_iter().find(|key| document.has(key));
    for (key, listens) in
        [("postgresql.connect_address", ports.postgres), ("restapi.connect_address", ports.api)]
    {
        let Some((hosts, port)) = document.take(key, |v| hosts_and_port(v, listens)) else { continue };
        if *address.get_or_insert(hosts[0].clone()) != hosts[0] || port != listens {
            document.omit(
                key,
                "a member has one address, and its advertised ports must be the ports on which it listens",
            );
        }
    }
    let address =
        address.or_else(|| listen.iter().find(|h| !matches!(h.as_str(), "0.0.0.0" | "::")).cloned());
    address.ok_or_else(|| match given {
        Some(key) => document.invalid(key, NO_ADDRESS),
        None => {
            document.invalid("postgresql.listen", "has no specific address: set postgresql.connect_address")
        }
    })
}

fn bin_dir(document: &mut MergedConfig) -> PathBuf {
    let given = document.text("postgresql.bin_dir").filter(|dir| !dir.is_empty());
    given.map(PathBuf::from).unwrap_or_else(|| {
        document.note("postgresql.bin_dir is not set, so bin_dir is /usr/bin. Change it if PostgreSQL's programs are elsewhere");
        "/usr/bin".into()
    })
}

/// Wraps a callback in a shell, which splits the line and searches `PATH` as Patroni does. `arguments` is
/// appended.
fn hook(document: &mut MergedConfig, key: &str, arguments: &str) -> Vec<String> {
    let Some(line) = document.command(key) else { return Vec::new() };
    document.note(&format!("{key} runs as the agent's user, and is killed after hooks.limit_s"));
    ["/bin/sh", "-c", &format!("exec {line}{arguments}"), "sh"].map(String::from).into()
}

/// Reads an exclusion tag such as `nofailover` and its priority, and returns `(excluded, priority)`. Without
/// the tag, a priority of 0 or less excludes the member.
fn exclusion(document: &mut MergedConfig, tag: &str, priority: &str) -> (bool, Option<i32>) {
    let priority = document.take(priority, |v| scalar(v)?.parse::<i32>().ok());
    let value = document.take(tag, |v| Some(v.clone()));
    let excluded = match &value {
        Some(Value::String(text)) => !text.is_empty(),
        Some(other) => boolean(other).unwrap_or(true),
        None => priority.is_some_and(|priority| priority <= 0),
    };
    if excluded && value.as_ref().and_then(boolean) == Some(false) {
        document.note(&format!("{tag} is a quoted string, which Patroni treats as true"));
    }
    (excluded, priority)
}

/// Tags belong to the cluster state, not the host configuration, so they become a suggested `member set`
/// command.
fn tags(document: &mut MergedConfig, name: &NodeId) {
    let (never, priority) = exclusion(document, "tags.nofailover", "tags.failover_priority");
    let (no_sync, sync_priority) = exclusion(document, "tags.nosync", "tags.sync_priority");
    if sync_priority.is_some_and(|priority| priority > 1) {
        document.omit("tags.sync_priority", "synchronous standbys have no priorities");
    }
    let upstream = document.text("tags.replicatefrom").filter(|from| !from.is_empty());
    let upstream = upstream.map(|from| node(&from, document));
    let delay = document.take("postgresql.recovery_conf.recovery_min_apply_delay", |value| {
        let text = scalar(value)?.replace(' ', "");
        Some(text.trim_end_matches("ms").parse::<u64>().map_or(text, |ms| format!("{}s", ms.div_ceil(1000))))
    });
    let flags = [
        never.then(|| "--no-failover".to_string()),
        // The default priority is 1 in Patroni and 0 in Tanist.
        priority.filter(|p| *p > 1).map(|p| format!("--priority {}", p - 1)),
        no_sync.then(|| "--no-sync".to_string()),
        upstream.map(|from| format!("--upstream {from}")),
        delay.map(|delay| format!("--delay {}", shell_word(&delay))),
    ];
    let flags = flags.into_iter().flatten().join(" ");
    if !flags.is_empty() {
        document.note(&format!("after the host has become a member, run: tanist member set {name} {flags}"));
    }
}
