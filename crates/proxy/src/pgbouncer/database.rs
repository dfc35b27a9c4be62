//! The sections [databases] and [users].

use std::collections::BTreeSet;

use toml::{Table, Value};

use super::ini::{Entry, File, connection};
use super::settings::{mode, number, time};
use super::{Draft, auth};

/// Keys that mean nothing here, and why.
const IDLE: [(&str, &str); 2] =
    [("application_name", "clients name themselves"), ("load_balance_hosts", "there is one host")];

/// Timeouts that a user may have of its own; ours are named alike, with `_s` for `_timeout`.
const TIMEOUTS: [&str; 4] =
    ["query_timeout", "idle_transaction_timeout", "transaction_timeout", "client_idle_timeout"];

/// Translates both sections.
pub fn translate(file: &File, draft: &mut Draft) {
    let databases: Vec<_> = file.of("databases").map(|entry| database(entry, draft)).collect();
    if databases.is_empty() {
        draft.fail("[databases] has no database");
    }
    let servers: BTreeSet<String> = databases.iter().filter_map(|(_, server)| server.clone()).collect();
    // A single server becomes a [[server]], which is easy to replace with a [cluster] later.
    let only = servers.first().filter(|_| servers.len() == 1);
    if let Some(server) = only {
        draft.push("server", Table::from_iter([("address".to_string(), Value::from(server.as_str()))]));
    }
    for (mut table, server) in databases {
        if let Some(server) = server.filter(|_| only.is_none()) {
            table.insert("server".to_string(), server.into());
        }
        draft.push("database", table);
    }
    users(file, draft);
}

fn database(entry: &Entry, draft: &mut Draft) -> (Table, Option<String>) {
    let name = entry.key.as_str();
    let mut table = Table::from_iter([("name".to_string(), Value::from(name))]);
    let pairs = connection(&entry.value).unwrap_or_else(|why| {
        draft.fail(format!("database {name}: {why}"));
        Vec::new()
    });
    let (mut host, mut port) = (None, "5432".to_string());
    let mut statements = Vec::new();
    for (key, value) in &pairs {
        let at = format!("database {name}: {key}");
        match key.as_str() {
            "user" | "password" => drop(table.insert(key.clone(), Value::from(value.as_str()))),
            "connect_query" => statements.push(value.clone()),
            // PgBouncer sends these at login, before its connect_query.
            "client_encoding" | "datestyle" | "timezone" => {
                let mut set = format!("SET {key} = ").into_bytes();
                route::settings::literal(&mut set, value);
                statements.insert(0, String::from_utf8_lossy(&set).into_owned());
            }
            "dbname" => drop(table.insert("dbname".to_string(), Value::from(value.as_str()))),
            "host" => host = Some(value.clone()),
            "port" => port.clone_from(value),
            "pool_size" => {
                drop(number(&at, value, draft).map(|n| table.insert("pool_size".to_string(), n.into())))
            }
            "min_pool_size" | "reserve_pool_size" => {
                drop(number(&at, value, draft).map(|n| table.insert(key.clone(), n.into())))
            }
            // Its name before PgBouncer 1.24.
            "reserve_pool" => drop(
                number(&at, value, draft).map(|n| table.insert("reserve_pool_size".to_string(), n.into())),
            ),
            "server_lifetime" => {
                drop(time(&at, value, draft).map(|s| table.insert("lifetime_s".to_string(), s.into())))
            }
            "pool_mode" => drop(mode(&at, value, draft).map(|m| table.insert("mode".to_string(), m.into()))),
            "max_db_connections" | "max_db_client_connections" => {
                let ours = if key == "max_db_connections" { "max_connections" } else { "max_clients" };
                drop(number(&at, value, draft).map(|n| table.insert(ours.to_string(), n.into())))
            }
            "auth_user" | "auth_dbname" | "auth_query" => match auth::looks_up(draft) {
                true => drop(table.insert(lookup(key).to_string(), Value::from(value.as_str()))),
                false => draft.warn(format!("{at}: no auth_user is set")),
            },
            other => left_out(name, other, draft),
        }
    }
    if !statements.is_empty() {
        table.insert("connect_query".to_string(), statements.join("; ").into());
    }
    (table, server(name, host.as_deref(), &port, draft))
}

/// Our name of PgBouncer's key.
fn lookup(key: &str) -> &'static str {
    match key {
        "auth_user" => "query_user",
        "auth_dbname" => "query_database",
        _ => "query",
    }
}

fn left_out(name: &str, key: &str, draft: &mut Draft) {
    if let Some((_, why)) = IDLE.iter().find(|(k, _)| *k == key) {
        draft.warn(format!("database {name}: {key}: {why}"));
    } else {
        draft.fail(format!("database {name}: {key}= is nothing that PgBouncer has"));
    }
}

fn server(name: &str, host: Option<&str>, port: &str, draft: &mut Draft) -> Option<String> {
    let Some(host) = host else {
        draft.fail(format!("database {name} has no host, which means a unix socket somewhere: say host=/run/postgresql, or where it is"));
        return None;
    };
    if host.contains(',') {
        draft.fail(format!("database {name} has several hosts: name each as a [[server]] of our own configuration, replicas with replica = true"));
        return None;
    }
    if host.starts_with('@') {
        draft.fail(format!("database {name}: sockets without a file are not known here"));
        return None;
    }
    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

fn users(file: &File, draft: &mut Draft) {
    for entry in file.of("users") {
        let name = entry.key.as_str();
        let (mut own, mut timeouts) = (Table::new(), Table::new());
        let pairs = connection(&entry.value).unwrap_or_else(|why| {
            draft.fail(format!("user {name}: {why}"));
            Vec::new()
        });
        for (key, value) in &pairs {
            let at = format!("user {name}: {key}");
            match key.as_str() {
                "max_user_connections" | "max_user_client_connections" => {
                    let ours = if key == "max_user_connections" { "max_connections" } else { "max_clients" };
                    drop(number(&at, value, draft).map(|n| own.insert(ours.to_string(), n.into())));
                }
                "pool_mode" => {
                    drop(mode(&at, value, draft).map(|m| own.insert("mode".to_string(), m.into())))
                }
                "pool_size" | "reserve_pool_size" => {
                    drop(number(&at, value, draft).map(|n| own.insert(key.clone(), n.into())));
                }
                other if TIMEOUTS.contains(&other) => {
                    let ours = other.replace("_timeout", "_s");
                    drop(time(&at, value, draft).map(|s| timeouts.insert(ours, s.into())));
                }
                other => draft.fail(format!("user {name}: {other}= is nothing that PgBouncer has")),
            }
        }
        if !timeouts.is_empty() {
            own.insert("timeouts".to_string(), timeouts.into());
        }
        own.insert("name".to_string(), Value::from(name));
        draft.push("user", own);
    }
}
