//! Renders a `patroni.yml` for one member, for a migration back to Patroni.
//!
//! Comments at the top list the settings that were not exported. The output never contains a password.

use api::settings::HIDDEN;
use api::status::MemberStatus;
use cluster::policy::has_catch_all;
use cluster::{Durability, Settings};
use host_config::HostConfig;
use integrations::text::{self, one_line};
use os::is_loopback;
use postgres::config::hba::rejections;
use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlEmitter};

use super::document::SECRET;
use super::secrets;

pub fn render(config: &HostConfig, member: &MemberStatus, settings: &Settings, etcd: &[String]) -> String {
    let mut left = Vec::new();
    let (addresses, server) = (config.addresses(), config.postgres.as_ref());
    // The only wildcard address that Patroni accepts here is `0.0.0.0`.
    let api = host_config::split_addresses(&config.listen.api).next().map(|at| at.replace("[::]", "0.0.0.0"));
    let encrypted = server.is_some_and(|p| p.listen.iter().any(|host| !is_loopback(host)));
    // After a major upgrade, the host file may still name the old programs.
    let bin_dir = server.map(|p| {
        let used = postgres::Programs::for_member(&config.data_dir, &p.bin_dir);
        used.map_or_else(|_| p.bin_dir.clone(), |programs| programs.bin_dir().to_path_buf())
    });
    let mut all = json!({
        "scope": config.cluster,
        "name": config.name,
        "restapi": { "listen": api, "connect_address": addresses.api },
        "etcd3": { "hosts": etcd },
        "bootstrap": { "dcs": dynamic(settings, encrypted, &mut left) },
        "postgresql": {
            "listen": server.map(|p| format!("{}:{}", p.listen.join(","), p.port)),
            "connect_address": addresses.postgres,
            "data_dir": config.data_dir.join("pgdata"),
            "bin_dir": bin_dir,
            "authentication": { "superuser": { "username": "postgres" }, "replication": { "username": "replicator" } },
        },
    });
    tags(member, &mut all, &mut left);
    let lacking = [
        (
            config.hooks != host_config::Hooks::default(),
            "[hooks]: configure callbacks and pre_promote instead",
        ),
        (
            !config.replica.is_default(),
            "[replica]: configure create_replica_methods and recovery_conf instead",
        ),
        (config.proxy.is_some(), "[proxy]: Patroni has no equivalent"),
        (settings.backup.is_enabled(), "[backup]: set archive_command and schedule pgBackRest yourself"),
        (config.virtual_ip.is_some(), "[virtual_ip]: Patroni has no equivalent"),
        (config.notifications.is_some(), "notifications: Patroni has no equivalent"),
        (config.traces.is_some(), "traces: Patroni has no equivalent"),
        (
            !settings.member_parameters.is_empty(),
            "[member_parameters]: set them in each host's postgresql.parameters",
        ),
        (settings.across_zones, "across_zones: Patroni has no equivalent"),
        (
            settings.timing != Settings::default().timing,
            "[timing]: set ttl, loop_wait and retry_timeout instead",
        ),
        (
            true,
            "[tls]: Patroni does not renew these certificates; set ssl and the certificate files in \
             postgresql.parameters",
        ),
    ];
    left.extend(lacking.iter().filter(|(has, _)| *has).map(|(_, what)| what.to_string()));
    let mut text = "# Create the role 'replicator'. Set the passwords in PATRONI_SUPERUSER_PASSWORD and \
         PATRONI_REPLICATION_PASSWORD.\n"
        .to_string();
    text += "# The first three rules of pg_hba are for Patroni's own connections.\n";
    if encrypted {
        text += "# The hostssl rules match no connection while ssl is off. Enable ssl before you start Patroni.\n";
    }
    text.extend(left.iter().map(|what| format!("# not exported: {}\n", one_line(what))));
    YamlEmitter::new(&mut text).dump(&yaml(&all)).expect("a String takes all that is written");
    text
}

fn dynamic(settings: &Settings, encrypted: bool, left: &mut Vec<String>) -> Value {
    let mut parameters = settings.parameters.clone();
    parameters.extend(settings.sized_parameters());
    parameters.retain(|name, value| {
        let secret = value == HIDDEN || secrets::in_parameter(name, value, &[]);
        left.extend(secret.then(|| format!("parameters.{name}: {SECRET}")));
        !secret
    });
    // Tanist defaults to 200 connections, but Patroni to 100.
    parameters.entry("max_connections".to_string()).or_insert("200".to_string());
    let hba = hba(&settings.hba, encrypted, left);
    let mut server =
        json!({ "use_pg_rewind": true, "use_slots": true, "parameters": parameters, "pg_hba": hba });
    if !settings.ident.is_empty() {
        server["pg_ident"] = json!(settings.ident);
    }
    if settings.clone_rate_mb > 0 {
        server["basebackup"] = json!({ "max-rate": format!("{}M", settings.clone_rate_mb) });
    }
    json!({
        "synchronous_mode": settings.durability != Durability::Async,
        "synchronous_mode_strict": settings.durability == Durability::Quorum,
        "synchronous_node_count": settings.acks,
        "postgresql": server,
    })
}

/// The exported `pg_hba` list: the rules that Patroni needs, the cluster's rules, and the catch-all rule if
/// it is on. `encrypted` means that the server requires TLS.
fn hba(lines: &[String], encrypted: bool, left: &mut Vec<String>) -> Vec<String> {
    let host = if encrypted { "hostssl" } else { "host" };
    let mut hba = vec![
        "local all postgres peer".to_string(),
        format!("{host} replication replicator all scram-sha-256"),
        format!("{host} all postgres samehost scram-sha-256"),
    ];
    for (number, line) in (1..).zip(lines) {
        let bare = secrets::without_secret_comment(line);
        left.extend(bare.map(|_| format!("the comment in hba, line {number}: {SECRET}")));
        let line = bare.unwrap_or(line);
        if line != HIDDEN && !secrets::in_rule(line) {
            hba.extend((!line.is_empty()).then(|| line.to_string()));
        } else if let Some(rules) = rejections(line).filter(|_| line != HIDDEN) {
            left.push(format!(
                "hba, line {number}: {SECRET}. Until then, clients that match the rule are rejected"
            ));
            hba.extend(rules);
        } else {
            left.push(format!(
                "hba, line {number}: the rule is hidden and was replaced by rules that reject all \
                 clients. Export again with the cluster's token"
            ));
            hba.extend(
                ["local all,replication all reject", "host all,replication all all reject"].map(String::from),
            );
        }
    }
    if has_catch_all(lines) {
        hba.extend(["local all all scram-sha-256".to_string(), format!("{host} all all all scram-sha-256")]);
    }
    hba
}

fn tags(member: &MemberStatus, all: &mut Value, left: &mut Vec<String>) {
    let has = |name: &str| member.tags.contains_key(name);
    let apart = has("no_vote") || has("delay_s");
    let never = apart || has("no_failover");
    for (name, _) in
        [("nofailover", never), ("nosync", apart || has("no_sync"))].iter().filter(|(_, set)| *set)
    {
        all["tags"][name] = json!(true);
    }
    for (name, value) in &member.tags {
        match (name.as_str(), value.parse::<u32>()) {
            ("no_failover" | "no_sync" | "no_vote", _) => {}
            ("priority", Ok(priority)) if !never => all["tags"]["failover_priority"] = json!(priority + 1),
            ("priority", _) => left.push("priority: Patroni has no priority below the default".to_string()),
            ("upstream", _) => all["tags"]["replicatefrom"] = json!(value),
            ("delay_s", _) => {
                all["postgresql"]["recovery_conf"]["recovery_min_apply_delay"] = json!(format!("{value}s"))
            }
            _ => all["tags"][name] = json!(value),
        }
    }
}

/// A YAML string, quoted unless it is a plain word. The emitter follows YAML 1.2 and would leave `1_000` or
/// `2030-01-01` unquoted, which Patroni reads as another type.
fn string(value: &str) -> Yaml {
    let is_word = value.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && value.chars().all(|c| c.is_ascii_alphanumeric() || "_-./ ".contains(c));
    // The emitter writes a `Real` verbatim.
    if is_word { Yaml::String(value.to_string()) } else { Yaml::Real(text::yaml(value)) }
}

fn yaml(value: &Value) -> Yaml {
    match value {
        Value::Null => Yaml::Null,
        Value::Bool(set) => Yaml::Boolean(*set),
        Value::Number(number) => Yaml::from_str(&number.to_string()),
        Value::String(text) => string(text),
        Value::Array(all) => Yaml::Array(all.iter().map(yaml).collect()),
        Value::Object(all) => Yaml::Hash(all.iter().map(|(k, v)| (string(k), yaml(v))).collect()),
    }
}
