//! The configuration of a host as `init` and `join` write it: for people, with comments.

use std::fmt::Write as _;

use cluster::Durability;
use cluster::command::Kind;

use crate::host::{HostConfig, PostgresSection, ProxyPorts};
use crate::store::StoreSection;

/// A string, a list, a path or a number as TOML has it.
fn value(of: impl serde::Serialize) -> String {
    toml::Value::try_from(of).map(|v| v.to_string()).unwrap_or_default()
}

/// The file's text; read back it is `config` again.
#[must_use]
pub fn text(config: &HostConfig) -> String {
    let mut out = String::new();
    let mut say = |line: &str| out.push_str(line);
    say("# This host's part of the cluster. What concerns every member (durability, timing, PostgreSQL's\n");
    say("# settings) is agreed between them, and not in this file.\n");
    let mut set = |comment: &str, key: &str, value: String| {
        if !comment.is_empty() {
            let _ = writeln!(out, "# {comment}");
        }
        let _ = writeln!(out, "{key} = {value}");
    };
    set("", "cluster", value(&config.cluster));
    set("", "name", value(&config.name));
    if config.kind != Kind::Data {
        set("It votes, and has no PostgreSQL.", "kind", value(config.kind));
    }
    set(
        "Under this the others reach it: a name, or an address of either version.",
        "address",
        value(&config.address),
    );
    set("Database, passwords, and what this member has promised.", "data_dir", value(&config.data_dir));
    set("Agents to ask for a seat, should that folder be lost.", "join", value(&config.join));
    if let Some(file) = &config.bootstrap {
        set(
            "While this file is there, the host may make the cluster. It is removed then.",
            "bootstrap",
            value(file),
        );
    }
    if config.durability != Durability::default() {
        set("Of the cluster that is made here; agreed from then on.", "durability", value(config.durability));
    }
    set("Whoever has this may change the cluster.", "token_file", value(&config.token_file));
    if !config.zone.is_empty() {
        set("Where it stands.", "zone", value(&config.zone));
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
        "For people and scripts (HTTP and HTTPS), and for the other agents (TLS). Several: with commas between.",
        "listen",
        &keys,
    );
    let keys = [("ca", value(&tls.ca)), ("cert", value(&tls.cert)), ("key", value(&tls.key))];
    section("Renewed by the agent itself; `tanist certs show` tells until when they are good.", "tls", &keys);
    if let Some(s) = config.etcd() {
        section("What the members agree on is kept in this etcd, for all hosts alike.", "store", &of_etcd(s));
    }
    if let Some(p) = &config.postgres {
        section("The server, which is run and configured by the agent.", "postgres", &of_postgres(p));
    }
    if let Some(p) = &config.proxy {
        section("Clients come here, on any host: the proxy knows who leads.", "proxy", &of_proxy(p));
    }
    if let Some(v) = &config.virtual_ip {
        let keys = [("interface", value(&v.interface)), ("addresses", value(&v.addresses))];
        section("This host has these addresses while its server leads.", "virtual_ip", &keys);
    }
    out + &unusual("Who may use the API, and how.", "api", &config.api)
        + &unusual("Your own certificate on PostgreSQL's port.", "postgres_tls", &config.postgres_tls)
        + &unusual("Commands of yours when the role changes.", "hooks", &config.hooks)
        + &unusual("How its database is copied, and how the WAL archive is read.", "replica", &config.replica)
}

/// A section with those keys that do not have their default; nothing where all have.
fn unusual<T: Default + serde::Serialize>(comment: &str, name: &str, section: &T) -> String {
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
    keys
}

fn of_proxy(p: &ProxyPorts) -> Vec<(&'static str, String)> {
    let mut keys = vec![
        ("write_port", value(p.write_port)),
        ("read_port", value(p.read_port)),
        ("listen", value(&p.listen)),
    ];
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
    fn what_is_written_is_read_back() {
        let etcd: StoreSection = "etcd=https://db1:2379,https://db2:2379".parse().unwrap();
        let config = HostConfig {
            cluster: "sh\"op".into(),
            name: cluster::NodeId::new("db1").unwrap(),
            kind: Kind::Data,
            data_dir: "/var/lib/tanist".into(),
            address: "fd00::1".into(),
            join: vec!["[fd00::2]:8009".into()],
            bootstrap: Some("/var/lib/tanist/bootstrap".into()),
            durability: Durability::Async,
            token_file: "/etc/tanist/token".into(),
            allow_drills: false,
            traces: None,
            hooks: Hooks::default(),
            replica: crate::replica::ReplicaSection::default(),
            zone: "a".into(),
            priority: 0,
            wal_max_mb: crate::host::wal_max_mb(),
            listen: ListenAddresses {
                api: "[fd00::1]:8008, 127.0.0.1:8008".into(),
                peers: "[fd00::1]:8009".into(),
            },
            api: ApiAccess { require_tls: true, ..ApiAccess::default() },
            postgres_tls: Some(PostgresTls { ca: "/own".into(), cert: None, key: None }),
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
