//! `settings apply`: merges a file into the cluster settings, for tools that manage only some of them.

use std::io::IsTerminal as _;

use anyhow::Result;
use api::Client;
use api::settings::{FAILURE_DETECTION, SettingsDocument, from_text, proxy, to_text};
use cluster::Settings;
use itertools::Itertools as _;
use toml::{Table, Value};

use super::{ChangeArgs, check_level, editor, print_result, put};
use crate::commands::restart::restart_all;
use crate::globals::Globals;

/// The settings that keep their values when a file omits them.
const SIZES: [&str; 2] = ["memory_mb", "wal_volume_mb"];

#[derive(clap::Args)]
pub struct Args {
    /// Settings in the format of 'settings show'. Sections are merged, and lists are replaced.
    file: String,
    /// The file that was applied last, if it exists. Its keys that FILE omits are reset, except memory_mb and
    /// wal_volume_mb.
    #[arg(long, value_name = "FILE")]
    previous: Option<String>,
    /// Then restart PostgreSQL on one member at a time, if a parameter requires it.
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub async fn run(client: &Client, now: &SettingsDocument, args: &Args, globals: &Globals) -> Result<()> {
    let read =
        |file: &String| editor::load(file).and_then(|text| editor::parsed(&text, file, now).map(|_| text));
    let previous = args.previous.as_ref().filter(|file| !matches!(std::fs::exists(file), Ok(false)));
    let previous = previous.map(read).transpose()?.unwrap_or_default();
    let next = read(&args.file)?;
    let wanted = merged(now, &previous, &next, &args.file)?;
    check_level(now, &wanted)?;
    if let Some(loss) = lost_protection(&now.settings, &wanted) {
        if std::io::stdin().is_terminal() && !args.change.dry_run && !globals.json {
            globals.confirm(&loss)?;
        } else {
            eprintln!("warning: {loss}.");
        }
    }
    let mut outcome = put(client, wanted, now, args.change).await?;
    let (old, new) = (table(&previous)?, table(&next)?);
    for key in SIZES.into_iter().filter(|key| old.contains_key(*key) && !new.contains_key(*key)) {
        outcome.remarks.push(format!("{key} keeps its value; set it to 0 to turn sizing off."));
    }
    // An interrupted run may have left a restart undone. Other pending parameters wait for the operator.
    let is_pending =
        now.waiting.values().flatten().any(|name| determines(&old, name) || determines(&new, name));
    print_result(&outcome, globals.json)?;
    if args.restart && !args.change.dry_run && (is_pending || !outcome.restart.is_empty()) {
        // Raised and lowered limits need opposite orders, and so one rolling restart each.
        let orders = outcome.restart.iter().filter_map(|parameter| parameter.leader_first).unique().count();
        for _ in 0..orders.max(1) {
            restart_all(client, globals).await?;
        }
    }
    Ok(())
}

/// Describes the access rules and the backups that `wanted` lacks. Rules are not quoted, because they can hold secrets.
fn lost_protection(current: &Settings, wanted: &Settings) -> Option<String> {
    let rules = current.hba.iter().enumerate().filter(|(_, line)| !line.trim_start().starts_with('#'));
    let removed = rules.filter(|(_, line)| !wanted.hba.contains(line)).map(|(index, _)| index + 1).join(", ");
    let mut losses = Vec::new();
    if !removed.is_empty() {
        losses.push(format!("removes access rules ({removed} in 'tanist settings hba')"));
    }
    if current.backup.is_enabled() && !wanted.backup.is_enabled() {
        losses.push("turns backups off".to_string());
    }
    (!losses.is_empty()).then(|| format!("This {}", losses.join(" and ")))
}

/// The current settings without the keys of `previous`, and with those of `next`, which is the text of `file`.
fn merged(now: &SettingsDocument, previous: &str, next: &str, file: &str) -> Result<Settings> {
    let (mut all, old, new) = (table(&to_text(&now.settings, now.since))?, table(previous)?, table(next)?);
    // A preset includes the detection time.
    if [&old, &new].iter().any(|keys| keys.get("timing").is_some_and(Value::is_str)) {
        all.remove(FAILURE_DETECTION);
    }
    remove(&mut all, &old);
    insert(&mut all, new);
    let mut settings = editor::parsed(&all.to_string(), file, now)?;
    // Proxy settings have several notations, so they are merged in the stored one.
    let proxy_of = |text| from_text(text).map(|settings| settings.proxy).map_err(anyhow::Error::msg);
    let old = proxy_of(previous)?;
    settings.proxy.retain(|key, _| !old.contains_key(key));
    settings.proxy.extend(proxy::recommended().into_iter().filter(|(key, _)| old.contains_key(key)));
    settings.proxy.extend(proxy_of(next)?);
    Ok(settings)
}

/// The keys of a valid settings file except `proxy`, with the parameters in lowercase.
fn table(text: &str) -> Result<Table> {
    let mut table: Table = text.parse()?;
    table.remove("proxy");
    if let Some(Value::Table(all)) = table.get_mut("parameters") {
        *all = all.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone())).collect();
    }
    Ok(table)
}

/// Whether a key of `table`, at any depth, determines a parameter that requires a restart.
fn determines(table: &Table, parameter: &str) -> bool {
    table.iter().any(|(key, value)| {
        key.eq_ignore_ascii_case(parameter)
            || matches!(
                (key.as_str(), parameter),
                ("repository", "archive_mode") | ("memory_mb", "shared_buffers")
            )
            || value.as_table().is_some_and(|section| determines(section, parameter))
    })
}

fn remove(all: &mut Table, keys: &Table) {
    for (key, value) in keys {
        match (all.get_mut(key), value) {
            (Some(Value::Table(section)), Value::Table(keys)) => remove(section, keys),
            _ => drop(all.remove(key)),
        }
    }
}

fn insert(all: &mut Table, keys: Table) {
    for (key, value) in keys {
        match (all.get_mut(&key), value) {
            (Some(Value::Table(section)), Value::Table(keys)) => insert(section, keys),
            (_, value) => drop(all.insert(key, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_the_two_files_change() {
        let kept = "failure_detection_ms = 3000\nparameters.jit = 'off'\nproxy.threads = 2\n";
        let previous =
            "parameters.work_mem = '8MB'\nproxy.pool.size = 5\nbackup.repository = '/b'\nhba = ['a']";
        let next = "parameters.max_connections = 80\nproxy.clients_max = 9\nhba = ['b']";
        let [before, after] = [previous, next].map(|text| from_text(&format!("{kept}{text}")).unwrap());
        let now = SettingsDocument { settings: before.clone(), ..SettingsDocument::default() };
        assert_eq!(merged(&now, previous, next, "").unwrap(), after);
        assert_eq!(merged(&now, previous, previous, "").unwrap(), before);
        assert_eq!(merged(&now, "", "", "").unwrap(), before);
    }
}
