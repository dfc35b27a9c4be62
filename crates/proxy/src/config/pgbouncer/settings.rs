//! Converts the `[pgbouncer]` section. Each key is imported, ignored with a warning, or refused.

use std::collections::BTreeMap;

use super::ini::{IniFile, shown};
use super::{ImportBuilder, auth, invalid, listen, tls, value};
use crate::config::settings::schema::value::{Kind, LONGEST};
use crate::config::settings::schema::{self, Setting, ZeroMeaning, order};
use crate::config::types::SslMode;

/// Keys whose values PgBouncer compares without regard to case.
const CASELESS: [&str; 3] = ["auth_type", "client_tls_sslmode", "server_tls_sslmode"];

/// PgBouncer keys that this proxy ignores, as (key, value accepted silently, warning for any other value).
const IGNORED_KEYS: [(&str, &str, &str); 37] = [
    ("pkt_buf", "", "buffering is not configurable"),
    ("ignore_startup_parameters", "", "all startup parameters are applied"),
    ("track_extra_parameters", "", "all session parameters are tracked"),
    ("server_reset_query", "DISCARD ALL", "a server connection with session state is reset or closed"),
    ("server_reset_query_always", "0", "a server connection with session state is reset or closed"),
    ("server_check_query", "", "an idle server connection is checked before it is reused"),
    ("server_check_delay", "30", "an idle server connection is checked before it is reused"),
    ("server_fast_close", "0", "obsolete server connections are closed as soon as they are released"),
    ("server_login_retry", "15", "a failed server login is retried within 0.25 s"),
    ("server_round_robin", "0", "the most recently used connection is reused first"),
    ("suspend_timeout", "10", "SUSPEND is not supported"),
    ("autodb_idle_timeout", "3600", "wildcard databases do not expire"),
    ("auth_ldap_options", "", "the setting applies only to auth_type = ldap"),
    ("scram_iterations", "4096", "the SCRAM iteration count is fixed at 4096"),
    (
        "disable_pqexec",
        "0",
        "simple queries are not refused, so this protection against SQL injection is lost",
    ),
    ("max_packet_size", "2147483647", "PostgreSQL's limit of 1 GB applies"),
    ("logfile", "", "the log goes to stderr"),
    ("log_pooler_errors", "", "the log level is set by TANIST_LOG"),
    ("log_stats", "", "statistics are available in SHOW STATS and /metrics"),
    ("stats_period", "60", "the averaging period is fixed at 60 s"),
    ("verbose", "0", "the log level is set by TANIST_LOG"),
    ("syslog", "0", "the log goes to stderr"),
    ("syslog_ident", "", "the log goes to stderr"),
    ("syslog_facility", "", "the log goes to stderr"),
    ("pidfile", "", "the proxy runs in the foreground and writes no PID file"),
    ("user", "", "the service manager sets the operating system user"),
    ("job_name", "", "the setting applies only to Windows"),
    ("listen_backlog", "", "the listen backlog is fixed at 4096"),
    ("sbuf_loopcnt", "", "buffering is not configurable"),
    ("resolv_conf", "", "the system resolver is used"),
    ("tcp_user_timeout", "", "an unreachable host is detected within 5 s"),
    ("pool_idle_timeout", "0", "idle server connections are closed after server_idle_timeout"),
    ("login_notify_message", "", "no notice is sent at login"),
    ("service_name", "", "the setting applies only to Windows"),
    ("client_tls_dheparams", "auto", "only elliptic curves are used for key exchange"),
    ("conffile", "", "the configuration file is given on the command line"),
    ("load_balance_hosts", "", "only one host per database is supported"),
];

/// Prefixes of keys that have no effect here, with the warning.
const IGNORED_PREFIXES: [(&str, &str); 2] =
    [("dns_", "the system resolver is used"), ("tcp_", "TCP options are not configurable")];

pub fn translate(file: &IniFile, builder: &mut ImportBuilder) {
    let mut values = BTreeMap::new();
    for entry in file.of("pgbouncer") {
        let (key, value) = (entry.key.as_str(), &entry.value);
        other(key, value, builder);
        values.insert(key, if CASELESS.contains(&key) { value.to_ascii_lowercase() } else { value.clone() });
    }
    let get = |key: &str| values.get(key).map(String::as_str).filter(|v| !v.is_empty());
    let reset: Vec<&str> = file.before_last_header().map(|entry| shown(&entry.key)).collect();
    if !reset.is_empty() {
        let keys = reset.join(", ");
        builder.warn(format!(
            "[pgbouncer] appears again: PgBouncer may reset earlier settings, which are kept here: {keys}"
        ));
    }
    let mut imported: Vec<_> = schema::all().iter().filter(|setting| !setting.is_translated).collect();
    let rank = |list, setting: &Setting| order::rank(list, setting.console_name());
    imported.sort_by_key(|setting| (rank(order::IMPORT_FIRST, setting), rank(order::IMPORT_LAST, setting)));
    let (first, last) =
        imported.split_at(imported.partition_point(|s| rank(order::IMPORT_FIRST, s) < usize::MAX));
    first.iter().for_each(|setting| import(setting, &get, builder));
    builder.set("", "sigterm", "wait-for-clients");
    listen::listen(&get, !values.contains_key("unix_socket_dir"), builder);
    auth::translate(file, &get, builder);
    if listen::client_tls(&get, builder)
        && let Some(policy) = tls::policy("client", &get, builder)
    {
        builder.set("tls", "policy", policy);
    }
    match get("peer_id").map(|text| number("peer_id", text)) {
        None | Some(Ok(0)) => {}
        Some(Ok(id)) => builder.set("", "peer_id", id),
        Some(Err(why)) => builder.fail_at("peer_id", why),
    }
    if get("so_reuseport").and_then(value::integer).is_some_and(|n| n != 0) {
        builder.set("", "reuse_port", true);
    }
    server_tls(&get, builder);
    last.iter().for_each(|setting| import(setting, &get, builder));
}

/// Imports a PgBouncer setting that maps directly to one of the proxy's settings.
fn import(setting: &Setting, get: &listen::SettingLookup<'_>, builder: &mut ImportBuilder) {
    let given = setting.pgbouncer.iter().find_map(|key| Some((*key, get(key)?)));
    let Some((key, text)) = given.or(setting.pgbouncer.first().copied().zip(setting.pgbouncer_default))
    else {
        return;
    };
    let value = match setting.kind {
        Kind::Integer => match (number(key, text), setting.zero) {
            (Ok(0), ZeroMeaning::Ignored(why)) => return builder.warn(format!("{key} = 0: {why}")),
            (number, zero) => number.map(|n| value::size(zero, n).into()),
        },
        Kind::Seconds { may_be_zero: false } if value::time(key, text) == Ok(0.0) => {
            builder.warn(format!("{key} = 0: this timeout cannot be disabled, so it is set to one day"));
            Ok(LONGEST.as_secs_f64().into())
        }
        Kind::List(_) => Ok(user_names(text).into()),
        _ => value::convert(&setting.kind, key, text),
    };
    match value {
        Ok(value) => value::insert(&mut builder.table, &setting.key, value),
        Err(why) => builder.fail_at(key, why),
    }
}

/// The value of an integer setting. PgBouncer treats a negative one like 0.
fn number(key: &str, text: &str) -> Result<i64, String> {
    value::integer(text).map(|n| n.max(0)).ok_or_else(|| invalid(key, text, "is not an integer"))
}

fn is_known(key: &str) -> bool {
    schema::all().iter().any(|setting| setting.pgbouncer.contains(&key))
}

/// Splits a list of user names. PgBouncer accepts both commas and spaces as separators, but also matches
/// names that contain a space, so `a b` yields `a b`, `a` and `b`.
fn user_names(list: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        names.push(item);
        // Stop at a trailing comment, so that its words are not taken as names of administrators.
        let words = item.split_whitespace().take_while(|word| !word.starts_with([';', '#']));
        names.extend(words.filter(|word| *word != item));
    }
    names
}

/// Why SET of this PgBouncer key has no effect; `None` if the key is effective or unknown.
#[must_use]
pub fn ignored_reason(key: &str) -> Option<&'static str> {
    let restricts_tls = ["_protocols", "_ciphers", "_ecdhcurve"].iter().any(|end| key.ends_with(end));
    if is_known(key) {
        return restricts_tls.then_some("the setting is read only from the configuration file");
    }
    without_effect(key).map(|(_, why)| why)
}

/// For an ignored PgBouncer key, returns the value that is accepted silently and the warning for any other
/// value.
fn without_effect(key: &str) -> Option<(&'static str, &'static str)> {
    let one = IGNORED_KEYS.iter().find(|(k, ..)| *k == key).map(|(_, nothing, why)| (*nothing, *why));
    one.or_else(|| {
        IGNORED_PREFIXES.iter().find(|(start, _)| key.starts_with(start)).map(|(_, why)| ("", *why))
    })
}

/// Reports a key that is not in the table of settings: it has no effect here, or is unknown.
fn other(key: &str, value: &str, builder: &mut ImportBuilder) {
    if is_known(key) {
        return;
    }
    match without_effect(key) {
        Some((nothing, _)) if value == nothing || value.is_empty() => {}
        Some((_, why)) => builder.warn(format!("{}: {why}", shown(key))),
        None => builder.fail_at(key, format!("unknown setting {} in [pgbouncer]", shown(key))),
    }
}

fn server_tls(get: &listen::SettingLookup<'_>, builder: &mut ImportBuilder) {
    const KEY: &str = "server_tls_sslmode";
    let name = get(KEY).unwrap_or("prefer");
    let Ok(mode) = name.parse::<SslMode>() else {
        let known = "use disable, allow, prefer, require, verify-ca or verify-full";
        return builder.fail_at(KEY, format!("{}: {known}", invalid(KEY, name, "is not valid")));
    };
    if mode.verifies() && get("server_tls_ca_file").is_none() {
        let remedy = "name the CA's certificate or the system's bundle";
        builder.fail_at(KEY, format!("{KEY} = {name} needs server_tls_ca_file: {remedy}"));
    }
    if mode != SslMode::Disable {
        let files = ["server_tls_cert_file", "server_tls_key_file"];
        if let [only] = files.into_iter().filter(|key| get(key).is_some()).collect::<Vec<_>>()[..] {
            builder.fail_at(only, "server_tls_cert_file and server_tls_key_file must be set together");
        }
        if let Some(policy) = tls::policy("server", get, builder) {
            builder.set("server_tls", "policy", policy);
        }
    }
    builder.set("server_tls", "mode", mode.to_string());
}
