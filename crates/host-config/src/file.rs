//! Renders the commented configuration file that `init` and `join` write.

use std::fmt::Write as _;

use cluster::Durability;
use cluster::command::Kind;

use crate::host::{HostConfig, PostgresSection, ProxyPorts};
use crate::store::StoreSection;

/// Formats a value as TOML.
fn value(of: impl serde::Serialize) -> String {
    toml::Value::try_from(of).map(|v| v.to_string()).unwrap_or_default()
}

/// Renders the file so that loading it yields `config` again.
#[must_use]
pub fn text(config: &HostConfig) -> String {
    let mut out = String::new();
    let mut say = |line: &str| out.push_str(line);
    say("# Tanist configuration for this host. Change cluster-wide settings (durability, timing,\n");
    say("# PostgreSQL parameters) with `tanist settings`, not in this file.\n");
    let mut set = |comment: &str, key: &str, value: String| {
        if !comment.is_empty() {
            let _ = writeln!(out, "# {comment}");
        }
        let _ = writeln!(out, "{key} = {value}");
    };
    set("", "cluster", value(&config.cluster));
    set("", "name", value(&config.name));
    if config.kind != Kind::Data {
        set("A witness votes but does not run PostgreSQL.", "kind", value(config.kind));
    }
    set("Host name or IP address that other members connect to.", "address", value(&config.address));
    set("Directory for the database, passwords and election state.", "data_dir", value(&config.data_dir));
    set("Agents to contact in order to rejoin if that directory is lost.", "join", value(&config.join));
    if let Some(file) = &config.bootstrap {
        set(
            "This host may create the cluster while this file exists. It is removed afterward.",
            "bootstrap",
            value(file),
        );
    }
    if config.durability != Durability::default() {
        set("Used only when this host creates the cluster.", "durability", value(config.durability));
    }
    set("File with the API token that authorizes changes.", "token_file", value(&config.token_file));
    if !config.zone.is_empty() {
        set("Availability zone or site of this host.", "zone", value(&config.zone));
    }
    let mut section = |comment: &str, name: &str, keys: &[(&str, String)]| {
        let _ = writeln!(out, "\n# {comment}\n[{name}]");
        for (key, value) in keys {
            let _ = writeln!(out, "{key} = {value}");
        }
    };
    let (listen, tls) = (&config.listen, &config.tls);
    let keys = [("api", value(&listen.api)), ("peers", value(&listen.peers))];
    section(
        "Comma-separated addresses for the API (HTTP and HTTPS) and for other agents (TLS).",
        "listen",
        &keys,
    );
    let keys = [("ca", value(&tls.ca)), ("cert", value(&tls.cert)), ("key", value(&tls.key))];
    section("The agent renews the certificate; `tanist certs show` shows when it expires.", "tls", &keys);
    if let Some(s) = config.etcd() {
        section("The etcd that stores the cluster state; the same on all hosts.", "store", &of_etcd(s));
    }
    if let Some(p) = &config.postgres {
        section("The PostgreSQL server that the agent runs and configures.", "postgres", &of_postgres(p));
    }
    if let Some(p) = &config.proxy {
        section(
            "Routes clients to the primary. Clients should list every proxy: `tanist export libpq --proxy`.",
            "proxy",
            &of_proxy(p),
        );
    }
    if let Some(v) = &config.virtual_ip {
        let keys = [("interface", value(&v.interface)), ("addresses", value(&v.addresses))];
        section("Virtual IPs that this host holds while it is the primary.", "virtual_ip", &keys);
    }
    out + &optional_sections(config)
}

fn optional_sections(config: &HostConfig) -> String {
    non_default_section("Access control and TLS for the API.", "api", &config.api)
        + &non_default_section(
            "Your own certificate on PostgreSQL's port.",
            "postgres_tls",
            &config.postgres_tls,
        )
        + &non_default_section("Your own CA for client certificates.", "client_tls", &config.client_tls)
        + &non_default_section(
            "Used only when this host creates the cluster.",
            "first_start",
            &config.first_start,
        )
        + &non_default_section("Commands that run when the member's role changes.", "hooks", &config.hooks)
        + &non_default_section("Destination, format and rotation of the logs.", "log", &config.log)
        + &non_default_section(
            "How this member is cloned, and how it reads the WAL archive.",
            "replica",
            &config.replica,
        )
}

/// Renders the keys of a section that differ from their defaults; empty if none does.
fn non_default_section<T: Default + serde::Serialize>(comment: &str, name: &str, section: &T) -> String {
    let usual = toml::Table::try_from(T::default()).unwrap_or_default();
    let mut keys = toml::Table::try_from(section).unwrap_or_default();
    keys.retain(|key, value| usual.get(key) != Some(value));
    let lines: Vec<String> = keys.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
    if lines.is_empty() { String::new() } else { format!("\n# {comment}\n[{name}]\n{}", lines.concat()) }
}

fn of_postgres(p: &PostgresSection) -> Vec<(&'static str, String)> {
    let mut keys =
        vec![("bin_dir", value(&p.bin_dir)), ("port", value(p.port)), ("listen", value(&p.listen))];
    keys.extend(p.unit.as_ref().map(|unit| ("unit", value(unit))));
    keys.extend(p.environment_file.as_ref().map(|file| ("environment_file", value(file))));
    keys
}

fn of_proxy(p: &ProxyPorts) -> Vec<(&'static str, String)> {
    let mut keys = vec![
        ("write_port", value(p.write_port)),
        ("read_port", value(p.read_port)),
        ("listen", value(&p.listen)),
    ];
    keys.extend(p.metrics_port.map(|port| ("metrics_port", value(port))));
    keys.extend(p.cert.as_ref().map(|f| ("cert", value(f))));
    keys.extend(p.key.as_ref().map(|f| ("key", value(f))));
    keys
}

fn of_etcd(s: &StoreSection) -> Vec<(&'static str, String)> {
    let mut keys =
        vec![("kind", value(s.kind)), ("endpoints", value(&s.endpoints)), ("prefix", value(&s.prefix))];
    keys.extend(s.user.as_ref().map(|user| ("user", value(user))));
    let files = [("password_file", &s.password_file), ("ca", &s.ca), ("cert", &s.cert), ("key", &s.key)];
    keys.extend(files.into_iter().filter_map(|(key, file)| Some((key, value(file.as_ref()?)))));
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{ApiAccess, PostgresTls};
    use crate::host::{Hooks, ListenAddresses, PostgresSection, TlsFiles};
    use crate::virtual_ip::VirtualIp;

    #[test]
    fn written_file_loads_as_the_same_configuration() {
        let etcd: StoreSection = "etcd=https://db1:2379,https://db2:2379".parse().unwrap();
        let config = HostConfig {
            cluster: "sh\"op".into(),
            name: cluster::NodeId::new("db1").unwrap(),
            kind: Kind::Data,
            data_dir: "/var/lib/tanist".into(),
            address: "fd00::1".into(),
            join: vec!["[fd00::2]:8009".into()],
            seeds: Vec::new(),
            secret_file: None,
            proxy_secret_file: None,
            bootstrap: Some("/var/lib/tanist/bootstrap".into()),
            durability: Durability::Async,
            token_file: "/etc/tanist/token".into(),
            allow_drills: false,
            traces: None,
            notifications: None,
            hooks: Hooks::default(),
            log: crate::log::LogSection { stdout: true, ..Default::default() },
            replica: crate::replica::ReplicaSection::default(),
            zone: "a".into(),
            priority: 0,
            first_start: crate::FirstStart::default(),
            restore: None,
            wal_max_mb: crate::host::wal_max_mb(),
            listen: ListenAddresses {
                api: "[fd00::1]:8008, 127.0.0.1:8008".into(),
                peers: "[fd00::1]:8009".into(),
            },
            api: ApiAccess { require_tls: true, ..ApiAccess::default() },
            postgres_tls: Some(PostgresTls { ca: "/own".into(), cert: None, key: None }),
            client_tls: None,
            tls: TlsFiles { ca: "/ca".into(), cert: "/c".into(), key: "/k".into() },
            store: Some(StoreSection {
                user: Some("tanist".into()),
                password_file: Some("/etc/tanist/etcd.pass".into()),
                ca: Some("/ca".into()),
                cert: Some("/c".into()),
                key: Some("/k".into()),
                ..etcd
            }),
            postgres: Some(PostgresSection {
                bin_dir: "/bin".into(),
                port: 5432,
                listen: vec!["fd00::1".into()],
                socket_dir: None,
                environment_file: Some("/etc/tanist/postgres.env".into()),
                unit: None,
            }),
            proxy: Some(ProxyPorts {
                listen: vec!["::".into()],
                cert: Some("/c".into()),
                key: Some("/k".into()),
                ..ProxyPorts::default()
            }),
            virtual_ip: Some(VirtualIp {
                interface: "eth0".into(),
                addresses: vec!["fd00::100/64".to_string().try_into().unwrap()],
            }),
            members: Vec::new(),
        };
        let dir = std::env::temp_dir().join(format!("tanist-host-{}.toml", std::process::id()));
        std::fs::write(&dir, text(&config)).unwrap();
        let read = HostConfig::load(&dir);
        std::fs::remove_file(&dir).unwrap();
        assert_eq!(read.unwrap(), config);
    }
}
