//! Validates proposed settings with the local PostgreSQL before they enter the cluster state. An invalid
//! setting would prevent a start or make every later reload fail.
//!
//! Each changed parameter is checked alone, for a precise error, and then all together in a trial start. This
//! needs no running server, since the current settings may be what keeps it down. `pg_hba.conf` lines are
//! briefly written to the real file for the running server to parse. Nothing is applied.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;

use cluster::policy::LIMITS;
use cluster::redact::is_secret_rule;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::blocking::off_loop;
use crate::config::hba::AuthFileKind;
use crate::config::include;
use crate::config::{Archiving, ServerConfig, StandbyMinimums, hba};
use crate::error::{Error, Result};
use crate::programs::promotion;
use crate::quote::literal;
use crate::settings::ConfigManager;
use crate::settings::trial_start::try_to_start;
use crate::sql::{SqlConnection, read, text};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Validation {
    /// One error message for each rejected setting.
    pub refused: Vec<String>,
    /// The parameters that would take effect only after a restart.
    pub restart: Vec<PendingParameter>,
    /// The changed parameters that ALTER SYSTEM overrides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub overridden: Vec<String>,
}

/// A parameter that waits for a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PendingParameter {
    pub name: String,
    /// The running value, in the parameter's base unit.
    pub from: String,
    /// The new value; empty for PostgreSQL's default.
    pub to: String,
}

const STARTED_WITH: &str =
    "SELECT lower(name) AS name, setting FROM pg_settings WHERE context = 'postmaster'";
const LIBRARIES: &str = "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'";
/// The library settings that a trial start does not test, each with its search directory. `None` means
/// `dynamic_library_path`.
const SESSION_LIBRARIES: [(&str, Option<&str>); 2] =
    [("session_preload_libraries", None), ("local_preload_libraries", Some("$libdir/plugins"))];
const HBA: &str = "SELECT line_number AS line, coalesce(type, '') AS kind, coalesce(array_to_json(database)::text, '[]') AS databases, \
    coalesce(array_to_json(user_name)::text, '[]') AS users, coalesce(auth_method, '') AS method, \
    coalesce(error, '') AS error FROM pg_hba_file_rules";
const IDENT: &str = "SELECT line_number AS line, coalesce(error, '') AS error FROM pg_ident_file_mappings";
/// Finds archive settings outside Tanist's files that would override Tanist's values, or be silently
/// overridden by them.
const OTHER_ARCHIVING: &str = "SELECT lower(name) || ' in ' || sourcefile \
    FROM (SELECT *, sourcefile LIKE '%/postgresql.auto.conf' AS wins FROM pg_file_settings) s \
    WHERE sourcefile NOT LIKE '%tanist.conf' AND CASE lower(name) \
    WHEN 'archive_mode' THEN wins AND setting <> 'on' \
    WHEN 'archive_command' THEN wins OR (applied AND setting <> '') \
    WHEN 'archive_library' THEN applied AND setting <> '' END";

impl ConfigManager {
    /// Validates the proposed parameters and authentication rules. `Err` means that the check could not be
    /// run.
    pub async fn validate(&self, proposed: ServerConfig) -> Result<Validation> {
        let one = |why: Error| Validation { refused: vec![why.to_string()], ..Validation::default() };
        if let Err(why) =
            proposed.check().and_then(|()| promotion::check(proposed.promotion, &self.pg.site.programs))
        {
            return Ok(one(why));
        }
        let mut proposed = ServerConfig { floor: StandbyMinimums::default(), ..proposed };
        let now = self.pg.config();
        if proposed.sizing != now.sizing {
            proposed.measure_capacity(&self.pg.site.dir).await;
        }
        let requested = |config: &ServerConfig| config.requested(self.pg.differences());
        let mut changed = changed(&requested(&now), &requested(&proposed));
        changed.extend((proposed.archiving != now.archiving).then(|| "archive_mode".to_string()));
        let overridden = include::altered_among(&self.pg.site.dir, &changed)?;
        let mut validation = Validation { overridden, ..Validation::default() };
        let mut plain = BTreeMap::new();
        for name in &changed {
            match self.normalized_value(&proposed, name).await {
                Ok(value) => drop(plain.insert(name.clone(), value)),
                Err(why @ Error::BadParameter { .. }) => validation.refused.push(why.to_string()),
                Err(why) => return Err(why),
            }
        }
        let all = proposed.in_force(&self.pg.site.dir, self.pg.differences());
        if !changed.is_empty() && validation.refused.is_empty() {
            let current = now.in_force(&self.pg.site.dir, self.pg.differences());
            let why = try_to_start(&self.pg, self.pg.site.dir.pgdata(), &all, Some(&current)).await?;
            let why =
                why.map(|why| format!("TAN0409: PostgreSQL could not start with these settings: {why}"));
            validation.refused.extend(why);
        }
        if !validation.refused.is_empty() {
            return Ok(validation);
        }
        let libraries =
            SESSION_LIBRARIES.iter().any(|(n, _)| changed.iter().any(|c| c == n) && all.contains_key(*n));
        let access = proposed.hba != now.hba || proposed.ident != now.ident;
        let sql = match self.pg.sql().await {
            Ok(sql) => sql,
            Err(why) if libraries || access => return Err(why),
            // A stopped server has no pending restart.
            Err(_) => return Ok(validation),
        };
        if libraries {
            let directory = sql.value("report its library directory", LIBRARIES).await?;
            validation.refused.extend(missing_libraries(&all, &directory));
        }
        if access {
            validation.refused.extend(self.validate_access(&sql, &proposed).await?);
        }
        if proposed.archiving != now.archiving && matches!(proposed.archiving, Archiving::Command(_)) {
            validation.refused.extend(other_archiving(&sql).await?);
        }
        // Also report the settings that were already pending restart.
        for name in self.pending.known_pending().into_iter().filter(|name| !changed.contains(name)) {
            let value = self.normalized_value(&proposed, &name).await?;
            plain.insert(name, value);
        }
        // Always include the hot standby limits, such as `max_connections`. They decide the order of a
        // rolling restart, which may begin before the reload.
        for (name, value) in LIMITS.iter().filter_map(|name| all.get_key_value(*name)) {
            plain.entry(name.clone()).or_insert_with(|| value.clone());
        }
        validation.restart = pending_parameters(&sql, &plain).await?;
        Ok(validation)
    }

    /// The value in the parameter's base unit; empty if it is unset or belongs to an extension.
    async fn normalized_value(&self, proposed: &ServerConfig, name: &str) -> Result<String> {
        let all = proposed.in_force(&self.pg.site.dir, self.pg.differences());
        match all.get(name) {
            Some(value) if !name.contains('.') => {
                self.pg.site.programs.normalized_value(name, value, self.pg.site.run_as).await
            }
            Some(_) | None => Ok(String::new()),
        }
    }

    /// Writes the proposed authentication files, has the server parse them, and restores the current files.
    async fn validate_access(&self, sql: &SqlConnection, proposed: &ServerConfig) -> Result<Vec<String>> {
        let held = self.files.lock().await;
        self.access_owed.store(true, Ordering::Release);
        let (dir, owner) = (self.pg.site.dir.clone(), self.pg.site.run_as);
        let candidate = proposed.clone();
        let features = self.pg.differences();
        let texts = candidate.access(features, owner).map(|(_, text)| text);
        let put = {
            let dir = dir.clone();
            off_loop(move || candidate.install_access(&dir, features, owner)).await
        };
        let read = async {
            put?;
            let mut refused = refused_rules(sql, &texts[0], &proposed.hba).await?;
            refused.extend(self.refused_names(sql, &texts[1], &proposed.ident).await?);
            Ok(refused)
        };
        let refused: Result<Vec<String>> = read.await;
        let now = self.pg.config();
        off_loop(move || now.install_access(&dir, features, owner)).await?;
        self.access_owed.store(false, Ordering::Release);
        drop(held);
        // An operator may have reloaded while the proposed files were in place.
        self.owe_reload();
        self.reload_if_owed().await?;
        refused
    }

    async fn refused_names(&self, sql: &SqlConnection, file: &str, lines: &[String]) -> Result<Vec<String>> {
        if self.pg.differences().ident_view {
            let rows = sql.rows("read pg_ident.conf", IDENT).await?;
            let why = |row| text(row, "error").filter(|e| !e.is_empty()).map(ToString::to_string);
            let refused = rows
                .iter()
                .filter_map(|row| Some(bad(AuthFileKind::Ident, line(file, read(row, "line")?), &why(row)?)));
            return Ok(refused.collect());
        }
        // Older servers lack `pg_ident_file_mappings`, and ignore the whole file if one line is invalid.
        let mut refused = Vec::new();
        for l in lines.iter().filter(|l| !l.trim_start().starts_with('#')) {
            let words: Vec<&str> = l.split_whitespace().collect();
            if words.len() != 3 {
                refused.push(bad(
                    AuthFileKind::Ident,
                    l,
                    "expected a map name, a system user name and a role name",
                ));
            } else if let Some(pattern) = words[1].strip_prefix('/')
                && let Err(why) = sql
                    .rows("compile a regular expression", &format!("SELECT '' ~ {}", literal(pattern)))
                    .await
            {
                refused.push(bad(AuthFileKind::Ident, l, &why.to_string()));
            }
        }
        Ok(refused)
    }
}

/// The parameters in `wanted` that require a restart and differ from their running values.
async fn pending_parameters(
    sql: &SqlConnection,
    wanted: &BTreeMap<String, String>,
) -> Result<Vec<PendingParameter>> {
    let waits = |row| {
        let (name, from) = (text(row, "name")?, text(row, "setting").unwrap_or_default());
        let to = wanted.get(name).filter(|to| *to != from)?;
        Some(PendingParameter { name: name.into(), from: from.into(), to: to.clone() })
    };
    Ok(sql.rows("report its startup settings", STARTED_WITH).await?.iter().filter_map(waits).collect())
}

async fn other_archiving(sql: &SqlConnection) -> Result<Vec<String>> {
    let found = sql.column("read its configuration files", OTHER_ARCHIVING).await?;
    Ok(found
        .iter()
        .map(|place| format!("TAN1043: backup.repository conflicts with {place}; remove that line"))
        .collect())
}

async fn refused_rules(sql: &SqlConnection, file: &str, lines: &[String]) -> Result<Vec<String>> {
    let mut refused = Vec::new();
    for row in sql.rows("read pg_hba.conf", HBA).await? {
        let rule = line(file, read(&row, "line").unwrap_or(0));
        let names = |column| {
            serde_json::from_str::<Vec<String>>(text(&row, column).unwrap_or("[]")).unwrap_or_default()
        };
        let word = |column| text(&row, column).unwrap_or_default();
        let error = Some(word("error")).filter(|e| !e.is_empty());
        let ours = || hba::objection(word("kind"), &names("databases"), &names("users"), word("method"));
        if let Some(why) = error.or_else(|| ours().filter(|_| lines.iter().any(|l| l == rule))) {
            refused.push((hba::is_rule_copy(rule), bad(AuthFileKind::Hba, rule, why)));
        }
    }
    // The generated copy of a rule repeats its error.
    let only_copies = refused.iter().all(|(is_copy, _)| *is_copy);
    Ok(refused.into_iter().filter(|(is_copy, _)| only_copies || !is_copy).map(|(_, why)| why).collect())
}

fn line(file: &str, number: usize) -> &str {
    file.lines().nth(number.saturating_sub(1)).unwrap_or_default()
}

fn bad(file: AuthFileKind, line: &str, why: &str) -> String {
    // PostgreSQL quotes the word that it cannot read, which may be part of a password. It quotes only known
    // names after "authentication option" and "authentication method".
    let is_safe = !is_secret_rule(line)
        || ["authentication option \"", "authentication method \""]
            .iter()
            .any(|start| why.starts_with(start));
    let why = match why.split_once([':', '"']).filter(|_| !is_safe) {
        Some((what, _)) => {
            format!("{}. A password with spaces or commas needs double quotes", what.trim_end())
        }
        None => why.to_string(),
    };
    Error::BadRule { file: file.name(), line: hba::without_secrets(line), why }.to_string()
}

/// An error for each per-session preload library that is not installed. `libdir` is the value of `$libdir`.
fn missing_libraries(all: &BTreeMap<String, String>, libdir: &str) -> Vec<String> {
    let path = all.get("dynamic_library_path").map_or("$libdir", String::as_str);
    let mut missing = Vec::new();
    for (setting, directories) in SESSION_LIBRARIES {
        let is_there = |file: &str| {
            let file = file.replace("$libdir", libdir);
            Path::new(&file).is_file() || Path::new(&format!("{file}.so")).is_file()
        };
        let is_found = |name: &str| match name.contains('/') {
            true => is_there(name),
            false => directories
                .unwrap_or(path)
                .split(':')
                .any(|directory| is_there(&format!("{directory}/{name}"))),
        };
        let named = all.get(setting).map_or("", String::as_str);
        let names = named.split(',').map(|n| n.trim().trim_matches('"')).filter(|n| !n.is_empty());
        for name in names.filter(|name| !is_found(name)) {
            let why = format!("library '{name}' is not installed, so all connections would fail");
            missing.push(Error::BadParameter { name: setting.into(), why }.to_string());
        }
    }
    missing
}

/// Names whose values differ.
fn changed(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Vec<String> {
    old.keys().merge(new.keys()).dedup().filter(|n| old.get(*n) != new.get(*n)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_for_a_refusal_quotes_no_part_of_a_password() {
        let reason = |line, why| bad(AuthFileKind::Hba, line, why).replace(line, "");
        let secret = "host a a all ldap ldapbindpasswd=my hush";
        for why in [
            "authentication option not in name=value format: hush",
            "unrecognized authentication option name: \"hush\"",
            "could not parse LDAP URL \"ldap://u:hush@l\": Bad parameter",
        ] {
            assert!(
                !reason(secret, why).contains("hush") && reason(secret, why).contains(&why[..20]),
                "{why}"
            );
            assert!(reason("host a a all md5 x", why).ends_with(why));
        }
    }

    #[test]
    fn only_changed_parameters_are_validated() {
        let map =
            |pairs: &[(&str, &str)]| pairs.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect();
        let old = map(&[("a", "1"), ("b", "1"), ("c", "1")]);
        assert_eq!(changed(&old, &map(&[("b", "2"), ("c", "1"), ("d", "1")])), ["a", "b", "d"]);
        assert_eq!(line("one\ntwo\n", 2), "two");
    }
}
