//! The sections [databases] and [users].

use std::collections::BTreeSet;
use std::sync::LazyLock;

use host_config::host_port;
use toml::{Table, Value};

use super::ini::{IniEntry, IniFile, connection, shown};
use super::value::{convert, insert, leading_integer, size};
use super::{ImportBuilder, auth, invalid, listen};
use crate::config::is_console;
use crate::config::settings::schema::value::Kind;
use crate::config::settings::schema::{self, Setting};
use crate::config::settings::{Database, UserLimits};
use crate::net::stream;

static DATABASE: LazyLock<Vec<Setting>> = LazyLock::new(schema::of::<Database>);
static USER: LazyLock<Vec<Setting>> = LazyLock::new(schema::of::<UserLimits>);

/// The keys that have no effect in this proxy, with the reason.
const IGNORED_KEYS: [(&str, &str); 3] = [
    ("application_name", "each client sets its own application name"),
    ("load_balance_hosts", "only one host per database is supported"),
    ("query_wait_timeout", "the setting in [pgbouncer] applies to all clients"),
];

pub fn translate(file: &IniFile, builder: &mut ImportBuilder) {
    if file.of("databases").next().is_none() {
        builder.fail("[databases] has no database");
    }
    let socket_dir = file.of("pgbouncer").find(|entry| entry.key == "unix_socket_dir");
    let socket_dir = socket_dir.map_or(listen::SOCKET_DIR, |entry| &entry.value);
    let mut databases = Vec::new();
    for entry in file.of("databases") {
        match database(entry, socket_dir, builder) {
            Ok(database) => databases.push(database),
            Err(why) => builder.fail(format!("{}: {why}", entry.place)),
        }
    }
    let servers: BTreeSet<String> = databases.iter().map(|(_, server)| server.clone()).collect();
    // A single server becomes a [[server]], which is easy to replace with a [cluster] later.
    let only = servers.first().filter(|_| servers.len() == 1);
    if let Some(server) = only {
        builder.push("server", Table::from_iter([("address".to_string(), Value::from(server.as_str()))]));
    }
    for (mut table, server) in databases {
        if only.is_none() {
            table.insert("server".to_string(), server.into());
        }
        builder.push("database", table);
    }
    for entry in file.of("users") {
        match user(entry, builder) {
            Ok(user) => builder.push("user", user),
            Err(why) => builder.fail(format!("{}: {why}", entry.place)),
        }
    }
}

/// Converts a `[databases]` line to a `[[database]]` table and its server's address. Without a host, the
/// address is the socket in `socket_dir`.
fn database(
    entry: &IniEntry,
    socket_dir: &str,
    builder: &mut ImportBuilder,
) -> Result<(Table, String), String> {
    let name = entry.key.as_str();
    if is_console(name.as_bytes()) {
        return Err(format!("the database name {name} is reserved for the console: remove the line"));
    }
    let mut table = Table::from_iter([("name".to_string(), Value::from(name))]);
    let (mut host, mut port) = (None, "5432");
    let mut statements = Vec::new();
    let pairs = connection(&entry.value)?;
    for (nth, (key, value)) in pairs.iter().enumerate() {
        match key.as_str() {
            "dbname" if name == "*" => {
                return Err("dbname= is not supported for *: list the databases".into());
            }
            "password" if !pairs.iter().any(|(key, _)| key == "user") => {
                builder.warn(format!(
                    "{}: password: the parameter is used only together with user=",
                    entry.place
                ));
            }
            // `tanist steer` wrote this. It would end the sessions of the read port.
            "connect_query" if value == route::readable::END_SESSION_ON_STANDBY => {}
            "connect_query" => statements.push(value.clone()),
            // PgBouncer sends these at login, before its connect_query.
            "client_encoding" | "datestyle" | "timezone" => {
                let mut set = format!("SET {key} = ").into_bytes();
                route::settings::literal(&mut set, value);
                statements.insert(0, String::from_utf8_lossy(&set).into_owned());
            }
            "host" => host = Some(value.clone()),
            "port" => port = value,
            "auth_user" | "auth_dbname" | "auth_query" if !auth::looks_up(builder) => {
                builder.warn(format!("{}: {key}: the authentication query is not in use", entry.place));
            }
            _ if import(&DATABASE, &mut table, key, value)? => {}
            _ => left_out(entry, &pairs[..nth], key, builder)?,
        }
    }
    if !statements.is_empty() {
        table.insert("connect_query".to_string(), statements.join("; ").into());
    }
    let host = host.or_else(|| (!socket_dir.is_empty()).then(|| listen::absolute(socket_dir)));
    let host = host.ok_or("the database has no host=, and unix_socket_dir is empty")?;
    Ok((table, address(&host, port)?))
}

/// Imports a connection parameter. Returns false if its key matches none of the given settings.
fn import(settings: &[Setting], table: &mut Table, key: &str, text: &str) -> Result<bool, String> {
    let Some(setting) = settings.iter().find(|setting| setting.pgbouncer.contains(&key)) else {
        return Ok(false);
    };
    let value = match setting.kind {
        Kind::Integer => match leading_integer(key, text)? {
            // A negative value means that the setting in [pgbouncer] applies.
            ..0 => return Ok(true),
            number => size(setting.zero, number).into(),
        },
        _ => convert(&setting.kind, key, text)?,
    };
    insert(table, &setting.key, value);
    Ok(true)
}

fn left_out(
    entry: &IniEntry,
    before: &[(String, String)],
    key: &str,
    builder: &mut ImportBuilder,
) -> Result<(), String> {
    if let Some((_, why)) = IGNORED_KEYS.iter().find(|(k, _)| *k == key) {
        builder.warn(format!("{}: {key}: {why}", entry.place));
        return Ok(());
    }
    Err(if key.starts_with("ssl") && ["mode", "cert", "key", "rootcert"].contains(&&key[3..]) {
        format!("PgBouncer has no connection parameter {key}: use the server_tls settings in [pgbouncer]")
    } else if before.iter().any(|(key, _)| key == "password") {
        // Do not show the key: it may be the rest of an unquoted password.
        format!("connection parameter number {} is unknown", before.len() + 1)
    } else {
        format!("unknown connection parameter {}", shown(key))
    })
}

/// The address of a server or a peer.
pub(super) fn address(host: &str, port: &str) -> Result<String, String> {
    if host.contains(',') && !host.starts_with('/') {
        return Err("several hosts are not supported: name the primary, or use a [cluster] section in the converted file".into());
    }
    if host.starts_with('@') {
        return Err("abstract sockets, without a file, are not supported: name a directory or a host".into());
    }
    let number = u16::try_from(leading_integer("port", port)?);
    let address = host_port(host, number.map_err(|_| invalid("port", port, "is not a port number"))?);
    stream::check_address(&address).map_err(|why| format!("host= is not valid: {why}"))?;
    Ok(address)
}

fn user(entry: &IniEntry, builder: &mut ImportBuilder) -> Result<Table, String> {
    let mut own = Table::from_iter([("name".to_string(), Value::from(entry.key.as_str()))]);
    // Keep a malformed line out of the error message, because users often put a password here by mistake.
    let pairs =
        connection(&entry.value).map_err(|_| "expected key=value settings; passwords belong in auth_file")?;
    for (nth, (key, value)) in pairs.iter().enumerate() {
        if !import(&USER, &mut own, key, value)? {
            left_out(entry, &pairs[..nth], key, builder)?;
        }
    }
    Ok(own)
}
