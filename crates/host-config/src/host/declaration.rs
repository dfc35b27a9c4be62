//! Completes a declaration, which is a configuration with `seeds`, from variables and defaults.
//!
//! A file that `init` or `join` wrote is not a declaration and ignores the environment. Variables that are meant
//! for a hook, or for another cluster on the same machine, therefore cannot change such a member.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cluster::NodeId;
use cluster::address::host_and_port;
use cluster::command::Kind;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use toml::{Table, Value};

use super::{ConfigError, HostConfig, host_port};
use crate::address::{check_address, interface_addresses, wildcard_address};
use crate::installed::find_postgres_for;
use crate::seeds::{self, PEERS_PORT, first_label};
use crate::variables::{self, Environment, UnknownVariable, fill};

/// The default path of a host's configuration. The file may be missing if environment variables configure the
/// host.
pub const DEFAULT_PATH: &str = "/etc/tanist/tanist.toml";

/// The file in `data_dir` with the address at which this host joined.
const ADDRESS_FILE: &str = "address";

/// The configuration keys from which the defaults of the other keys are derived.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Essentials {
    cluster: String,
    seeds: Vec<String>,
    name: Option<String>,
    address: Option<String>,
    kind: Kind,
    data_dir: Option<PathBuf>,
    listen: Table,
}

impl Essentials {
    fn of(table: &Table) -> Result<Self, String> {
        let mut keys: Self = convert(table.clone())?;
        cluster_name(&keys.cluster).map_err(|why| format!("cluster (TANIST_CLUSTER): {why}"))?;
        keys.seeds = seeds::normalize(&keys.seeds)?;
        Ok(keys)
    }

    /// The IP address of a host that is listed in `seeds` by that address. A member keeps the address with which
    /// it joined, even if its interface is not up yet or the seeds have changed.
    fn own_ip(&self, port: Option<u16>) -> Result<Option<IpAddr>, String> {
        if self.data_dir().join("store").read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            let recorded = text_file::read(&self.data_dir().join(ADDRESS_FILE));
            return Ok(recorded.ok().and_then(|text| text.trim().parse().ok()));
        }
        seeds::own_ip(&self.seeds, &interface_addresses(), port)
    }

    fn data_dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new("/var/lib/tanist"))
    }
}

/// Validates the name of a new cluster, which appears in certificates, etcd keys and API paths.
pub fn cluster_name(text: &str) -> Result<String, String> {
    let plain = text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    let good = plain && text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.len() <= 63;
    let expected =
        "expected up to 63 letters, digits, hyphens, dots and underscores, starting with a letter or digit";
    good.then(|| text.to_string()).ok_or_else(|| expected.to_string())
}

impl HostConfig {
    /// Reads the declaration of a standalone proxy, if there is one. The first seed takes the place of the
    /// local agent. The proxy gets its own subdirectory, so that it can share `data_dir` with a member.
    pub fn load_for_proxy() -> Result<Option<Self>, ConfigError> {
        let table = match read(Path::new(DEFAULT_PATH), &variable) {
            // On a member, the file may be readable only by root.
            Err(ConfigError::Unreadable { .. }) if !has_variables(&variable) => None,
            table => table?,
        };
        table.map(|table| complete_proxy(table, &host_name()).map_err(ConfigError::Declaration)).transpose()
    }

    /// Whether this host creates or joins its cluster through seeds.
    #[must_use]
    pub fn is_declared(&self) -> bool {
        !self.seeds.is_empty()
    }

    /// The `TANIST_*` environment variables that look mistyped. Empty unless this host is configured with
    /// `seeds`.
    #[must_use]
    pub fn unknown_variables(&self) -> Vec<UnknownVariable> {
        if !self.is_declared() {
            return Vec::new();
        }
        let all = std::env::vars_os();
        variables::unknown::<Self>(
            all.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())),
        )
    }

    /// Whether `seeds` has an entry for the member with this name and peer address.
    #[must_use]
    pub fn is_seed(&self, name: &str, peers: &str) -> bool {
        let host = peers.rsplit_once(':').map_or(peers, |(host, _)| host).trim_matches(['[', ']']);
        seeds::position(&self.seeds, name, host, port_of(peers)).is_some()
    }

    /// The file in which a declared host records the address with which it joins.
    #[must_use]
    pub fn address_file(&self) -> PathBuf {
        self.data_dir.join(ADDRESS_FILE)
    }

    /// The position of this host in `seeds`.
    #[must_use]
    pub fn seed_position(&self) -> Option<usize> {
        seeds::position(&self.seeds, self.name.as_str(), &self.address, port_of(&self.listen.peers))
    }
}

/// Loads a configuration with `seeds` and fills in its defaults; `None` if this host has no such
/// configuration.
pub(super) fn load(path: &Path) -> Result<Option<HostConfig>, ConfigError> {
    let table = read(path, &variable)?;
    table.map(|table| complete(table, &host_name()).map_err(ConfigError::Declaration)).transpose()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn has_variables(environment: Environment<'_>) -> bool {
    ["TANIST_CLUSTER", "TANIST_SEEDS"].into_iter().any(|name| environment(name).is_some())
}

fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_ascii_lowercase()
}

/// The keys of the file, overridden by variables.
fn read(path: &Path, environment: Environment<'_>) -> Result<Option<Table>, ConfigError> {
    let text = match text_file::read(path) {
        Err(e) if e.kind() == ErrorKind::NotFound && path == Path::new(DEFAULT_PATH) => String::new(),
        text => text.map_err(|e| ConfigError::unreadable(path, &e))?,
    };
    let file =
        text.parse::<Table>().map_err(|e| ConfigError::wrong(path, text_file::toml_error(&text, &e)))?;
    let is_declared = file.contains_key("seeds") || (has_variables(environment) && !file.contains_key("tls"));
    if !is_declared {
        return Ok(None);
    }
    let mut table = variables::read::<HostConfig>(environment).map_err(ConfigError::Declaration)?;
    fill(&mut table, file);
    Ok(Some(table))
}

fn complete(table: Table, host_name: &str) -> Result<HostConfig, String> {
    let config = with_defaults(table, host_name)?;
    if config.secret_file.is_none() {
        return Err("secret_file (TANIST_SECRET_FILE) is required".into());
    }
    if config.seed_position() == Some(0) && config.kind != Kind::Data {
        return Err("the first seed creates the database and cannot be a witness; reorder the seeds".into());
    }
    Ok(config)
}

fn complete_proxy(table: Table, host_name: &str) -> Result<HostConfig, String> {
    let keys = Essentials::of(&table)?;
    let (dir, first) = (keys.data_dir().join("proxy"), &keys.seeds[0]);
    let address = cluster::address::host_of(first);
    let mut own = to_table(&json!({
        "kind": Kind::Witness, "address": address, "listen": { "peers": first }, "data_dir": dir,
        "tls": tls_files(&dir),
    }))?;
    fill(&mut own, table);
    fill(&mut own, to_table(&json!({ "name": proxy_name(host_name), "proxy": { "enabled": true } }))?);
    let mut config = with_defaults(own, host_name)?;
    let secret = config.proxy_secret_file.take().or(config.secret_file.take());
    config.proxy_secret_file =
        Some(secret.ok_or("proxy_secret_file (TANIST_PROXY_SECRET_FILE) is required")?);
    Ok(config)
}

/// Derives a valid name from a host name that begins with a digit or is too long, as in containers. The end
/// is kept, because it distinguishes pods.
fn proxy_name(host_name: &str) -> String {
    let label = first_label(host_name);
    if NodeId::new(label).is_ok() {
        return label.to_string();
    }
    let plain: String = label.chars().filter(char::is_ascii_alphanumeric).collect();
    format!("proxy-{}", &plain[plain.len().saturating_sub(32)..])
}

fn with_defaults(mut table: Table, host_name: &str) -> Result<HostConfig, String> {
    let keys = Essentials::of(&table)?;
    let (dir, name) = (keys.data_dir(), keys.name.as_deref().unwrap_or(first_label(host_name)));
    NodeId::new(name).map_err(|why| format!("name (TANIST_NAME): {why}"))?;
    let port = keys.listen.get("peers").and_then(Value::as_str).and_then(port_of);
    let is_named = keys.address.is_some() || seeds::position(&keys.seeds, name, host_name, port).is_some();
    let own_ip = if is_named { None } else { keys.own_ip(port)?.map(|ip| ip.to_string()) };
    let host_name = own_ip.as_deref().unwrap_or(host_name);
    let position = seeds::position(&keys.seeds, name, keys.address.as_deref().unwrap_or(host_name), port);
    let own = position.map(|at| &keys.seeds[at]);
    let (address, port) = own.and_then(|seed| host_and_port(seed)).unwrap_or((host_name, PEERS_PORT));
    let address = keys.address.as_deref().unwrap_or(address);
    let ip = address.parse::<IpAddr>().ok();
    if check_address(&host_port(address, port)).is_err() || ip.is_some_and(|ip| ip.is_unspecified()) {
        return Err(
            "address (TANIST_ADDRESS) must be a host name or IP address of this host, without a port".into(),
        );
    }
    let is_local = address == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
    let (listen, server_listen) = if is_local { (address, address) } else { (wildcard_address(), "*") };
    let others: Vec<_> = keys.seeds.iter().filter(|seed| Some(*seed) != own).collect();
    let tls = tls_files(dir);
    let mut defaults = json!({
        "name": name, "address": address, "data_dir": dir, "join": others, "token_file": dir.join("token"),
        "listen": { "api": host_port(listen, 8008), "peers": host_port(listen, port) }, "tls": tls,
    });
    if keys.kind == Kind::Data {
        let bin_dir = find_postgres_for(&dir.join("pgdata")).unwrap_or_default();
        defaults["postgres"] = json!({ "bin_dir": bin_dir, "port": 5432, "listen": [server_listen] });
    }
    if keys.kind == Kind::Data || table.contains_key("proxy") {
        defaults["proxy"] = json!({ "listen": [listen] });
    }
    if keys.kind != Kind::Data {
        // Ignore `[postgres]`, because this host may share its configuration with data members.
        table.remove("postgres");
    }
    fill(&mut table, to_table(&defaults)?);
    let mut config: HostConfig = convert(table)?;
    if let Some(proxy) = config.proxy.as_mut().filter(|proxy| proxy.cert.is_none() && proxy.key.is_none()) {
        (proxy.cert, proxy.key) = (Some(config.tls.cert.clone()), Some(config.tls.key.clone()));
    }
    // The bootstrap file's path is not configurable, because the file must not exist until the seeds have
    // decided to create the cluster.
    config.bootstrap = Some(dir.join("bootstrap"));
    config.seeds = keys.seeds;
    config.check()?;
    Ok(config)
}

fn tls_files(data_dir: &Path) -> serde_json::Value {
    let dir = data_dir.join("tls");
    json!({ "ca": dir.join("ca.crt"), "cert": dir.join("node.crt"), "key": dir.join("node.key") })
}

fn port_of(addresses: &str) -> Option<u16> {
    host_and_port(addresses).map(|(_, port)| port)
}

fn to_table(keys: &serde_json::Value) -> Result<Table, String> {
    Table::try_from(keys).map_err(|e| e.to_string())
}

fn convert<T: DeserializeOwned>(table: Table) -> Result<T, String> {
    table.try_into::<T>().map_err(|e| text_file::table_error(&e))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: [(&str, &str); 3] = [
        ("TANIST_CLUSTER", "shop"),
        ("TANIST_SEEDS", "db1.example.com, DB2.example.com:9000,fd00::3"),
        ("TANIST_SECRET_FILE", "/secret"),
    ];

    fn keys(text: &str, variables: &[(&str, &str)]) -> Result<Option<Table>, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let environment =
            |name: &str| variables.iter().chain(&MINIMAL).find(|v| v.0 == name).map(|v| v.1.to_string());
        read(file.path(), &environment)
    }

    fn member(text: &str, variables: &[(&str, &str)]) -> Result<HostConfig, String> {
        complete(keys(text, variables).map_err(|e| e.to_string())?.unwrap(), "db2")
    }

    #[test]
    fn environment_variables_alone_fully_configure_a_member() {
        let config = member("", &[]).unwrap();
        assert_eq!((config.name.as_str(), config.seed_position()), ("db2", Some(1)));
        assert_eq!(config.addresses().peers, "db2.example.com:9000");
        assert_eq!(config.join, ["db1.example.com:8009", "[fd00::3]:8009"]);
        assert!(
            config.tls.key.starts_with(&config.data_dir) && config.token_file.starts_with(&config.data_dir)
        );
    }

    #[test]
    fn a_host_finds_its_ip_address_among_the_seeds_and_keeps_it_as_a_member() {
        let dir = tempfile::tempdir().unwrap();
        let variables =
            [("TANIST_SEEDS", "192.0.2.1,127.0.0.1"), ("TANIST_DATA_DIR", dir.path().to_str().unwrap())];
        let config = member("", &variables).unwrap();
        assert_eq!((config.address.as_str(), config.seed_position()), ("127.0.0.1", Some(1)));
        std::fs::create_dir_all(dir.path().join("store/vows")).unwrap();
        assert_eq!(member("", &variables).unwrap().address, "db2", "it joined with an earlier release");
        std::fs::write(config.address_file(), "192.0.2.1").unwrap();
        assert_eq!(member("", &variables).unwrap().seed_position(), Some(0));
    }

    #[test]
    fn variables_of_every_type_override_the_file() {
        let variables = [
            ("TANIST_ZONE", "1"),
            ("TANIST_FIRST_START_BACKUP_REPOSITORY", "/new"),
            ("TANIST_RESTORE_REPOSITORY", "/old"),
            ("TANIST_RESTORE_TO", "latest"),
            ("TANIST_RESTORE_TIMELINE", "3"),
            ("TANIST_FIRST_START_HBA", "host a,b all all reject\nhost c all all reject"),
            ("TANIST_FIRST_START_PARAMETERS", "{max_connections = 80}"),
            ("TANIST_PROXY_ENABLED", "false"),
            ("TANIST_REPLICA_LIMIT_S", "7"),
            ("TANIST_REPLICA_TABLESPACES", "{fast = '/ssd'}"),
            ("TANIST_HOOKS_PRE_PROMOTE", "['/bin/fence', 'a,b']"),
        ];
        let config = member("zone = 'a'\npriority = 3", &variables).unwrap();
        assert_eq!((config.zone.as_str(), config.priority, config.replica.limit_s), ("1", 3, Some(7)));
        assert_eq!(config.replica.tablespaces["fast"], "/ssd");
        assert_eq!(config.hooks.pre_promote, ["/bin/fence", "a,b"]);
        assert_eq!(config.first_start.hba, ["host a,b all all reject", "host c all all reject"]);
        assert_eq!(config.first_start.parameters["max_connections"], "80");
        assert_eq!(config.first_start.settings().unwrap().backup.repository, "/new");
        assert_eq!(config.restore.unwrap().timeline, Some(3));
        assert!(!config.proxy.unwrap().enabled);
    }

    #[test]
    fn tanist_variables_meant_for_the_cli_or_set_by_kubernetes_are_ignored() {
        let service = "tcp://10.0.0.1:5432";
        let foreign = [
            ("TANIST_API", "x"),
            ("TANIST_LOG", "warn"),
            ("TANIST_PORT", service),
            ("TANIST_POSTGRES_PORT", service),
        ];
        assert_eq!(member("", &foreign).unwrap(), member("", &[]).unwrap());
        assert_eq!(keys("[tls]", &[]).unwrap(), None, "a file written by init");
    }

    #[test]
    fn mistyped_variables_are_found() {
        let find = |name: &str, value: &str| {
            variables::unknown::<HostConfig>([(format!("TANIST_{name}"), value.to_string())].into_iter())
                .pop()
        };
        let short = find("RESTORE_REPO", "/old").unwrap();
        assert!(short.is_critical() && short.to_string().contains("TANIST_RESTORE_REPOSITORY"), "{short}");
        assert!(find("FIRST_START_BACKUP_DIR", "/new").unwrap().is_critical());
        assert!(!find("DATADIR", "/data").unwrap().is_critical());
        assert!(find("RESTORE_PORT", "tcp://10.0.0.1:80").is_none());
        for name in ["RESTORE_TO", "RESTORE_SERVICE_HOST", "RESTORE_PORT_80_TCP_ADDR", "API", "LOG", "ROLE"] {
            assert!(find(name, "x").is_none(), "{name}");
        }
    }

    #[test]
    fn error_names_the_invalid_variable_or_value() {
        for (name, value, named) in [
            ("TANIST_CLUSTER", "", "TANIST_CLUSTER"),
            ("TANIST_SEEDS", ",", "TANIST_SEEDS"),
            ("TANIST_SEEDS", "db1,db1:8009", "db1:8009"),
            ("TANIST_SEEDS", "db1 db2", "db1 db2"),
            ("TANIST_SEEDS", "db1 db2", "commas"),
            ("TANIST_SECRET_FILE", "", "TANIST_SECRET_FILE"),
            ("TANIST_HOOKS_PRE_PROMOTE", "['/bin/fence', 'a'", "TANIST_HOOKS_PRE_PROMOTE"),
            ("TANIST_RESTORE_TO", "latest", "repository"),
            ("TANIST_NAME", "1db", "TANIST_NAME"),
            ("TANIST_ADDRESS", "db2:5432", "TANIST_ADDRESS"),
            ("TANIST_DATA_DIR", "data", "data_dir"),
            ("TANIST_POSTGRES_PORT", "x", "TANIST_POSTGRES_PORT"),
        ] {
            let why = member("", &[(name, value)]).unwrap_err();
            assert!(why.contains(named), "{why}");
        }
    }

    #[test]
    fn standalone_proxy_accepts_any_host_name_and_uses_its_own_directory() {
        let config = complete_proxy(keys("", &[]).unwrap().unwrap(), "0a1b2c").unwrap();
        assert_eq!(config.name.as_str(), "proxy-0a1b2c");
        assert_eq!(config.addresses().peers, config.seeds[0]);
        assert!(config.tls.key.starts_with("/var/lib/tanist/proxy"));
    }
}
