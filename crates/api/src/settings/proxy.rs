//! The settings of the members' proxies: how they are stored, printed and edited.
//!
//! They are stored as lines of TOML, each a dotted key and a value, such as `pool.size = 40`. An
//! entry of `[[database]]` or `[[user]]` is stored under its name: `database.shop.pool_size = 5`.
//! This module knows no individual key. The proxy's parser defines and checks them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use toml::{Table, Value};

use host_config::HostConfig;

/// Dotted TOML keys and their values in TOML syntax.
pub type ProxySettings = BTreeMap<String, String>;

/// Maximum size of the settings as text. They are part of the replicated state.
pub const BYTES_MAX: usize = 32 * 1024;
/// Maximum number of components of a key.
const DEPTH_MAX: usize = 8;
/// Sections that are arrays of named entries in a proxy's configuration file.
const NAMED: [&str; 2] = ["database", "user"];
/// The name of the entry that applies to every database without one of its own.
const ANY: &str = "*";

/// The settings of a new installation: a cluster, a playground, or a generated proxy configuration.
#[must_use]
pub fn recommended() -> ProxySettings {
    ["log_connections", "pool.resolve_autocommit"].map(|key| (key.to_string(), "true".to_string())).into()
}

/// `recommended` for a standalone proxy's configuration file: the top-level keys, and the sections.
#[must_use]
pub fn recommended_config() -> (String, String) {
    let (nested, top) = recommended().into_iter().partition(|(key, _)| key.contains('.'));
    (to_text(&top), to_config(&nested).unwrap_or_default().to_string())
}

/// The file in which the agent keeps the settings for the proxy of its host.
#[must_use]
pub fn file(host: &HostConfig) -> PathBuf {
    host.data_dir.join("proxy-settings.toml")
}

/// The settings as TOML, one per line.
#[must_use]
pub fn to_text(lines: &ProxySettings) -> String {
    lines.iter().map(|(key, value)| format!("{key} = {value}\n")).collect::<Vec<_>>().concat()
}

/// Parses settings from TOML, refusing passwords and oversized text. Errors do not quote the text.
pub fn from_text(text: &str) -> Result<ProxySettings, String> {
    from_table(parse(text)?)
}

/// Converts a table to the stored form. Named entries may be written as in a configuration file.
pub(crate) fn from_table(mut table: Table) -> Result<ProxySettings, String> {
    let mut lines = ProxySettings::new();
    for section in NAMED {
        for (name, entry) in entries(section, table.remove(section))? {
            let (path, before) = (format!("{section}.{}", quoted(&name)), lines.len());
            flatten(&format!("{path}."), entry, &mut lines)?;
            if lines.len() == before {
                lines.insert(path, "{}".to_string());
            }
        }
    }
    flatten("", table, &mut lines)?;
    if to_text(&lines).len() > BYTES_MAX {
        return Err(format!("the proxy settings exceed {BYTES_MAX} bytes"));
    }
    Ok(lines)
}

/// The settings in the layout of a proxy's configuration file.
pub fn to_config(lines: &ProxySettings) -> Result<Table, String> {
    let mut table = parse(&to_text(lines))?;
    for section in NAMED {
        let named = |(name, mut entry): (String, Table)| {
            entry.insert("name".to_string(), Value::String(name));
            Value::Table(entry)
        };
        let all: Vec<Value> = entries(section, table.remove(section))?.into_iter().map(named).collect();
        if !all.is_empty() {
            table.insert(section.to_string(), Value::Array(all));
        }
    }
    Ok(table)
}

/// Sets one key, given without the prefix `proxy.`. An empty value removes the key and all below it.
///
/// A proxy that has database entries refuses every other database. The first entry that is added here
/// therefore comes with an entry `*`, which is removed again with the last one.
pub fn set(lines: &mut ProxySettings, key: &str, value: &str) -> Result<(), String> {
    let path = components(key).ok_or_else(|| format!("'proxy.{key}' is not a valid setting name"))?;
    let mut table = parse(&to_text(lines))?;
    let had_databases = table.contains_key("database");
    let value = (!value.is_empty()).then(|| read_value(key, value)).transpose()?;
    let removes = value.is_none();
    put(&mut table, &path, value);
    let mut changed = from_table(table)?;
    if let [section, name, rest @ ..] = path.as_slice() {
        let (entry, any) = (format!("{section}.{}", quoted(name)), format!("{section}.{}", quoted(ANY)));
        let is_database = section == "database";
        if is_database && !removes && !had_databases && name != ANY {
            changed.insert(any.clone(), "{}".to_string());
        }
        // An empty database entry is kept if the proxy would otherwise refuse that database.
        let is_needed = is_database && (name == ANY || !changed.contains_key(&any));
        if removes && !rest.is_empty() && !is_needed {
            changed.remove(&entry);
        }
        if is_database && removes && changed.keys().filter(|k| k.starts_with("database.")).eq([&any]) {
            changed.remove(&any);
        }
    }
    *lines = changed;
    Ok(())
}

/// Whether clients can connect only to the databases listed in the proxy settings.
#[must_use]
pub(crate) fn restricts_databases(lines: &ProxySettings) -> bool {
    let table = parse(&to_text(lines)).unwrap_or_default();
    table.get("database").and_then(Value::as_table).is_some_and(|all| !all.contains_key(ANY))
}

fn parse(text: &str) -> Result<Table, String> {
    // The full error quotes the line, which may contain a password.
    text.parse()
        .map_err(|e: toml::de::Error| format!("the proxy settings are not valid TOML: {}", e.message()))
}

/// The entries of a named section by name, from an array of tables or from a table of tables.
fn entries(section: &str, value: Option<Value>) -> Result<BTreeMap<String, Table>, String> {
    let malformed = || format!("each entry of proxy.{section} needs one name: proxy.{section}.NAME.KEY");
    let name_of = |mut entry: Value| match entry.as_table_mut().and_then(|table| table.remove("name")) {
        Some(Value::String(name)) => Ok((name, entry)),
        _ => Err(malformed()),
    };
    let listed: Vec<(String, Value)> = match value {
        None => Vec::new(),
        Some(Value::Table(table)) => table.into_iter().collect(),
        Some(Value::Array(array)) => array.into_iter().map(name_of).collect::<Result<_, _>>()?,
        Some(_) => return Err(malformed()),
    };
    let mut all = BTreeMap::new();
    for (name, entry) in listed {
        let Value::Table(entry) = entry else { return Err(malformed()) };
        if entry.contains_key("name") {
            return Err(malformed());
        }
        if all.insert(name.clone(), entry).is_some() {
            return Err(format!("proxy.{section} has two entries named \"{name}\""));
        }
    }
    Ok(all)
}

fn flatten(prefix: &str, table: Table, lines: &mut ProxySettings) -> Result<(), String> {
    for (key, value) in table {
        let path = format!("{prefix}{}", quoted(&key));
        if key.ends_with("password") {
            return Err(format!(
                "proxy.{path}: passwords cannot be stored in the cluster's settings; put the password in \
                 the file that proxy.auth.file names, on each host"
            ));
        }
        match value {
            Value::Table(inner) => flatten(&format!("{path}."), inner, lines)?,
            value => drop(lines.insert(path, value.to_string())),
        }
    }
    Ok(())
}

fn quoted(key: &str) -> String {
    let is_bare = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    // The escapes of JSON are valid in a TOML key, and they keep it on one line.
    if is_bare { key.to_string() } else { serde_json::Value::from(key).to_string() }
}

/// Splits a key at the dots that are not within double quotes.
fn components(key: &str) -> Option<Vec<String>> {
    let (mut all, mut in_quotes) = (vec![String::new()], false);
    for c in key.chars() {
        match c {
            '"' => in_quotes = !in_quotes,
            '.' if !in_quotes => all.push(String::new()),
            c => all.last_mut()?.push(c),
        }
    }
    (!in_quotes && all.len() <= DEPTH_MAX && !all.iter().any(String::is_empty)).then_some(all)
}

/// Reads a value from the command line, where a string needs no quotes.
fn read_value(key: &str, text: &str) -> Result<Value, String> {
    match text.parse::<Value>() {
        Err(e) if text.starts_with(['[', '{']) => {
            Err(format!("the value of proxy.{key} is not valid TOML: {}", e.message()))
        }
        Ok(Value::Datetime(_)) | Err(_) => Ok(Value::String(text.to_string())),
        Ok(value) => Ok(value),
    }
}

fn put(table: &mut Table, path: &[String], value: Option<Value>) {
    let Some((first, rest)) = path.split_first() else { return };
    if rest.is_empty() {
        table.remove(first);
        table.extend(value.map(|value| (first.clone(), value)));
        return;
    }
    if value.is_some() && !table.get(first).is_some_and(Value::is_table) {
        table.insert(first.clone(), Value::Table(Table::new()));
    }
    if let Some(Value::Table(inner)) = table.get_mut(first) {
        put(inner, rest, value);
    }
}

#[cfg(test)]
mod tests;
