//! The configuration of a member's own proxy: its host's addresses and certificates, combined with
//! the cluster-wide proxy settings.
//!
//! The agent copies the settings to a file, so the proxy can start while the agent is down. The
//! proxy reloads when that file changes. Both parts pass through `Config::parse`, which is the only
//! definition of the keys.

use std::io::ErrorKind;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use api::settings::proxy::{self as settings, ProxySettings};
use host_config::ConfigError as FileError;
use host_config::HostConfig;
use os::sync::Mutex;
use toml::{Table, Value};

use super::reload;
use crate::auth::secrets::SharedSecrets;
use crate::client::tls::TlsTerminator;
use crate::config::Config;
use crate::config::settings::CLUSTER_WIDE;
use crate::reactor::Reactor;

/// Interval between two reads of the settings file.
const POLL: Duration = Duration::from_millis(500);
/// A placeholder host configuration, for validating cluster-wide settings without a host. Its paths are never
/// opened.
const ANY_HOST: &str =
    "cluster = { agents = [], ca = '', cert = '', key = '' }\ntls = { cert = '', key = '' }";

/// Set if this process is a member's proxy.
static MEMBER: Mutex<Option<MemberConfigState>> = Mutex::new(None);

#[derive(Clone)]
struct MemberConfigState {
    host: HostConfig,
    /// The settings that were last read.
    lines: ProxySettings,
    /// Why the settings are not fully in effect.
    pending: Option<String>,
}

/// Makes this process the proxy of `host`, whose configuration file is `path`.
///
/// # Errors
/// The host has no proxy, or the settings file cannot be read or is invalid.
pub fn load(host: HostConfig, path: &Path) -> Result<Config, FileError> {
    let file = settings::file(&host);
    let base = host_part(&host, path)?;
    let wrong = |why: String| FileError::wrong(&file, why);
    let lines = read(&file).map_err(wrong)?.unwrap_or_default();
    let config = combine(base, &lines).map_err(wrong)?;
    *MEMBER.lock() = Some(MemberConfigState { host, lines, pending: None });
    Ok(config)
}

/// Validates the new settings, and returns the changed keys that require a restart. If `host` is given, also
/// checks that the files named in the settings are usable on this machine.
///
/// # Errors
/// The reason why a proxy would not start with the new settings.
pub fn check(
    host: Option<&HostConfig>,
    old: &ProxySettings,
    new: &ProxySettings,
) -> Result<Vec<&'static str>, String> {
    let mut config = configure(host, new)?;
    if config.clients_max == 0 {
        return Err(
            "proxy.clients_max must be at least 1, or the proxies would refuse every client".to_string()
        );
    }
    if let Some(host) = host {
        check_files(host, config.clone())?;
    }
    Ok(configure(host, old).map(|old| super::keep_fixed(&old, &mut config)).unwrap_or_default())
}

/// Checks only that the keys exist and that their values have the right types.
pub fn check_types(lines: &ProxySettings) -> Result<(), String> {
    let all = merge(any_host()?, lines)?;
    all.try_into::<Config>().map(drop).map_err(|e| e.message().to_string())
}

/// Reloads whenever the settings change. Returns at once in a standalone proxy.
pub(crate) async fn follow(reactor: Rc<Reactor>) {
    let Some(MemberConfigState { host, lines: mut applied, .. }) = MEMBER.lock().clone() else { return };
    let mut restart = None;
    loop {
        tokio::time::sleep(POLL).await;
        let (host, known) = (host.clone(), applied.clone());
        // The data directory may be on a disk that hangs, and this thread serves clients.
        let Ok(read) = tokio::task::spawn_blocking(move || read_changed(&host, &known)).await else { return };
        let outcome = read.and_then(|changed| {
            let Some(lines) = changed else { return Ok(()) };
            update(|member| member.lines.clone_from(&lines));
            let reloaded = reload(&reactor);
            if reloaded.is_ok() {
                tracing::info!("applied the cluster's proxy settings");
                (applied, restart) = (lines, restart_required(&reactor.config));
            }
            update(|member| member.lines.clone_from(&applied));
            reloaded
        });
        let failure = outcome.err().map(|why| format!("the previous settings remain in effect: {why}"));
        report(failure.or_else(|| restart.clone()));
    }
}

pub(crate) fn is_member() -> bool {
    MEMBER.lock().is_some()
}

/// Why the cluster's settings are not fully in effect in this process.
pub(crate) fn pending() -> Option<String> {
    MEMBER.lock().as_ref()?.pending.clone()
}

/// The configuration with the settings that were last read; `None` in a standalone proxy.
pub(super) fn current() -> Option<Result<Config, String>> {
    let member = MEMBER.lock().clone()?;
    Some(configure(Some(&member.host), &member.lines))
}

fn restart_required(running: &Config) -> Option<String> {
    let keys = super::keep_fixed(running, &mut current()?.ok()?);
    (!keys.is_empty()).then(|| format!("restart required for {}", keys.join(", ")))
}

fn report(now: Option<String>) {
    if let Some(why) = now.as_ref().filter(|_| now != pending()) {
        tracing::warn!("TAN0631: the cluster's proxy settings are not fully applied: {why}");
    }
    update(|member| member.pending = now);
}

/// Reads and validates the settings file; `None` if it is missing or the settings have not changed.
fn read_changed(host: &HostConfig, known: &ProxySettings) -> Result<Option<ProxySettings>, String> {
    let lines = read(&settings::file(host))?.filter(|lines| lines != known);
    if let Some(lines) = &lines {
        check_files(host, configure(Some(host), lines)?)?;
    }
    Ok(lines)
}

fn read(file: &Path) -> Result<Option<ProxySettings>, String> {
    match text_file::read(file) {
        Ok(text) => settings::from_text(&text).map(Some),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(format!("could not read '{}': {e}", file.display())),
    }
}

fn configure(host: Option<&HostConfig>, lines: &ProxySettings) -> Result<Config, String> {
    let base = match host {
        Some(host) => host_part(host, Path::new("")).map_err(reason)?,
        None => any_host()?,
    };
    combine(base, lines)
}

fn any_host() -> Result<Table, String> {
    ANY_HOST.parse().map_err(|e: toml::de::Error| e.to_string())
}

/// The proxy settings that are derived from the host's configuration.
fn host_part(host: &HostConfig, path: &Path) -> Result<Table, FileError> {
    let own = Config::of_host(host, path)?;
    let name = |path: &Path| Value::from(path.display().to_string());
    let table =
        |pairs: Vec<(&str, Value)>| -> Table { pairs.into_iter().map(|(k, v)| (k.into(), v)).collect() };
    let mut all = vec![
        ("listen", own.listen.into()),
        ("listen_read", own.listen_read.into()),
        ("zone", own.zone.into()),
    ];
    if let Some(c) = own.cluster {
        let mut keys = vec![("ca", name(&c.ca)), ("cert", name(&c.cert)), ("key", name(&c.key))];
        keys.extend([("agents", c.agents.into()), ("server_tls", c.server_tls.into())]);
        keys.extend(c.server_ca.map(|ca| ("server_ca", name(&ca))));
        all.push(("cluster", table(keys).into()));
    }
    if let Some(address) = host.proxy.as_ref().and_then(host_config::ProxyPorts::metrics_address) {
        all.push(("metrics", table(vec![("listen", address.into())]).into()));
    }
    if let Some(tls) = own.tls {
        let mut keys = vec![("cert", name(&tls.cert)), ("key", name(&tls.key))];
        keys.extend(tls.client_ca.map(|ca| ("client_ca", name(&ca))));
        keys.extend(tls.client_crl.map(|crl| ("client_crl", name(&crl))));
        all.push(("tls", table(keys).into()));
    }
    Ok(table(all))
}

fn merge(mut all: Table, lines: &ProxySettings) -> Result<Table, String> {
    for (key, value) in settings::to_config(lines)? {
        if !CLUSTER_WIDE.contains(&key.as_str()) {
            return Err(format!(
                "proxy.{key} is not a cluster-wide proxy setting; use one of: {}",
                CLUSTER_WIDE.join(", ")
            ));
        }
        match (all.get_mut(&key), value) {
            (Some(Value::Table(own)), Value::Table(mut shared)) => {
                // The host's `[client_tls]` takes precedence, so that the proxy and the server agree.
                if own.contains_key("client_ca") {
                    shared.retain(|name, _| !matches!(name, "client_ca" | "client_crl"));
                }
                if let Some(both) = shared.keys().find(|name| own.contains_key(*name)) {
                    return Err(format!("proxy.{key}.{both} belongs in the [proxy] section of each host"));
                }
                own.extend(shared);
            }
            (None, _) if key == "tls" => {
                return Err("proxy.tls requires cert and key in the [proxy] section of the host".to_string());
            }
            (_, value) => drop(all.insert(key, value)),
        }
    }
    Ok(all)
}

fn combine(host: Table, lines: &ProxySettings) -> Result<Config, String> {
    let all = merge(host, lines)?;
    let text = all.to_string();
    // Deserialize the table first: its errors name the key, not a line of the generated text.
    all.try_into::<Config>().map_err(|e| text_file::table_error(&e))?;
    let config = Config::parse(&text, Path::new("")).map_err(reason)?;
    if let Some(path) = files(&config).find(|path| !path.is_absolute()) {
        return Err(format!("'{}' must be an absolute path", path.display()));
    }
    Ok(config)
}

/// The files that cluster-wide settings can name.
fn files(config: &Config) -> impl Iterator<Item = &Path> {
    let (auth, client_ca) = (&config.auth, config.tls.as_ref().and_then(|tls| tls.client_ca.as_deref()));
    let client_crl = config.tls.as_ref().and_then(|tls| tls.client_crl.as_deref());
    [auth.file.as_deref(), auth.hba_file.as_deref(), auth.ident_file.as_deref(), client_ca, client_crl]
        .into_iter()
        .flatten()
}

fn check_files(host: &HostConfig, mut config: Config) -> Result<(), String> {
    // A fault in the host's own files must not block the cluster's settings.
    if let Some(tls) = config.tls.as_mut().filter(|_| host.client_tls.is_some()) {
        (tls.client_ca, tls.client_crl) = (None, None);
    }
    // Reading a pipe or a device might never end.
    if let Some(path) = files(&config).find(|path| !path.is_file()) {
        return Err(format!("'{}' does not exist or is not a regular file", path.display()));
    }
    SharedSecrets::load(&config)?;
    config.tls.as_ref().map(TlsTerminator::load).transpose().map(drop).map_err(|e| e.to_string())
}

fn reason(error: FileError) -> String {
    match error {
        FileError::Unreadable { why, .. } | FileError::Wrong { why, .. } | FileError::Declaration(why) => why,
    }
}

fn update(change: impl FnOnce(&mut MemberConfigState)) {
    if let Some(member) = MEMBER.lock().as_mut() {
        change(member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> HostConfig {
        let text = "cluster = 'shop'\nname = 'db1'\ndata_dir = '/d'\naddress = '10.0.0.1'\ntoken_file = '/t'\n\
                    zone = 'a'\nlisten = { api = '10.0.0.1:1', peers = '10.0.0.1:2' }\n\
                    tls = { ca = '/ca', cert = '/c', key = '/k' }\n[proxy]\n";
        toml::from_str(text).unwrap()
    }

    fn checked(host: Option<&HostConfig>, text: &str) -> Result<Vec<&'static str>, String> {
        check(host, &ProxySettings::new(), &settings::from_text(text).unwrap())
    }

    #[test]
    fn empty_cluster_settings_leave_the_host_configuration_unchanged() {
        let mut host = host();
        for cert in [None, Some("/front".into())] {
            host.proxy.iter_mut().for_each(|p| (p.cert, p.key) = (cert.clone(), cert.clone()));
            let (own, combined) =
                (Config::of_host(&host, Path::new("")), configure(Some(&host), &ProxySettings::new()));
            assert_eq!(format!("{:?}", combined.unwrap()), format!("{:?}", own.unwrap()));
        }
    }

    #[test]
    fn settings_validation_returns_the_changed_keys_that_require_a_restart() {
        let live = "pool.resolve_autocommit = true\ntimeouts.query_s = 1\nuser.a.pool_size = 2\n\
                    hba = [{ type = 'host', address = 'all', method = 'md5' }]\ntls.required = true";
        assert_eq!(checked(None, live), Ok(vec![]));
        assert_eq!(
            checked(Some(&host()), "threads = 2\nauth.kind = 'trust'"),
            Ok(vec!["threads", "auth.kind"])
        );
    }

    #[test]
    fn invalid_cluster_wide_settings_are_refused() {
        for (text, says) in [
            ("pool.sise = 1", "unknown field `sise`"),
            ("pool.size = 'many'", "pool.size"),
            ("hold.timeout_s = 0", "greater than 0"),
            ("auth.kind = 'file'", "auth.file"),
            ("hba = [{ type = 'host', method = 'trust' }]", "address is missing"),
            ("listen = ['0.0.0.0:1']", "is not a cluster-wide proxy setting"),
            ("tls.cert = '/other'", "section of each host"),
            ("auth.hba_file = 'rules'", "absolute path"),
        ] {
            let why = checked(None, text).unwrap_err();
            assert!(why.contains(says), "{text}: {why}");
        }
        for (text, says) in
            [("auth.hba_file = '/'", "not a regular file"), ("tls.required = true", "requires cert")]
        {
            assert!(checked(None, text).is_ok());
            assert!(checked(Some(&host()), text).unwrap_err().contains(says), "{text}");
        }
    }
}
