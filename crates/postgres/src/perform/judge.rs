//! Has our own PostgreSQL judge settings before anybody agrees on them: one that it refuses would
//! keep it from starting, or make it ignore every later reload.
//!
//! Each parameter that differs is asked for by itself, for a plain sentence; then all together,
//! with the shared memory that they take. Lines of `pg_hba.conf` are read by the running server
//! from the file itself, which is ours again a moment later.
//!
//! Never puts anything in force.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use crate::command::{self, command};
use crate::config::hba::{self, File};
use crate::config::quote::{literal, setting_line};
use crate::config::{Floor, ServerConfig};
use crate::durable::{self, off_loop};
use crate::error::{Error, Result};
use crate::perform::life::remove_tree;
use crate::perform::{Hands, promotion};
use crate::sql::{Sql, read, text};
use crate::version::Differences;

/// What a server says of settings that it may get.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Judgement {
    /// What it refuses, a sentence each.
    pub refused: Vec<String>,
    /// What it would only take with its next start.
    pub restart: Vec<Waits>,
}

/// A parameter that waits for a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waits {
    /// Its name.
    pub name: String,
    /// As the server runs with it, in PostgreSQL's own unit.
    pub from: String,
    /// As it is to be; empty: as built.
    pub to: String,
}

const STARTED_WITH: &str =
    "SELECT lower(name) AS name, setting FROM pg_settings WHERE context = 'postmaster'";
const LIBRARIES: &str = "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'";
const HBA: &str = "SELECT line_number AS line, coalesce(type, '') AS kind, coalesce(array_to_json(database)::text, '[]') AS databases, \
    coalesce(array_to_json(user_name)::text, '[]') AS users, coalesce(auth_method, '') AS method, \
    coalesce(error, '') AS error FROM pg_hba_file_rules";
const IDENT: &str = "SELECT line_number AS line, coalesce(error, '') AS error FROM pg_ident_file_mappings";

impl Hands {
    /// Judges the cluster's parameters and lines in `asked`.
    ///
    /// # Errors
    /// Why it could not be asked.
    pub async fn judge(&self, asked: ServerConfig) -> Result<Judgement> {
        let one = |why: Error| Judgement { refused: vec![why.to_string()], ..Judgement::default() };
        if let Err(why) = asked.check().and_then(|()| promotion::check(asked.promotion, &self.site.programs))
        {
            return Ok(one(why));
        }
        let asked = ServerConfig { floor: Floor::default(), ..asked };
        let now = self.config();
        let changed = changed(&now.parameters, &asked.parameters);
        let mut judgement = Judgement::default();
        let mut plain = BTreeMap::new();
        for name in &changed {
            match self.plain_value(&asked, name).await {
                Ok(value) => drop(plain.insert(name.clone(), value)),
                Err(why @ Error::BadParameter { .. }) => judgement.refused.push(why.to_string()),
                Err(why) => return Err(why),
            }
        }
        if !changed.is_empty() && judgement.refused.is_empty() {
            judgement.refused.extend(self.try_together(&asked).await?);
        }
        if !judgement.refused.is_empty() {
            return Ok(judgement);
        }
        let sql = self.sql().await?;
        if changed.iter().any(|name| name == "shared_preload_libraries") {
            judgement.refused.extend(missing_libraries(&sql, &asked).await?);
        }
        if asked.hba != now.hba || asked.ident != now.ident {
            judgement.refused.extend(self.judge_access(&sql, &asked).await?);
        }
        // What waits already is no news, and waits all the same.
        for name in self.known_pending().into_iter().filter(|name| !changed.contains(name)) {
            let value = self.plain_value(&asked, &name).await?;
            plain.insert(name, value);
        }
        for row in sql.rows("tell what it was started with", STARTED_WITH).await? {
            let (name, from) =
                (text(&row, "name").unwrap_or_default(), text(&row, "setting").unwrap_or_default());
            if let Some(to) = plain.get(name).filter(|to| *to != from) {
                judgement.restart.push(Waits { name: name.into(), from: from.into(), to: to.clone() });
            }
        }
        Ok(judgement)
    }

    /// A parameter as PostgreSQL would show it in its own unit; empty for one that is as built, or
    /// that an extension judges once it is loaded.
    async fn plain_value(&self, asked: &ServerConfig, name: &str) -> Result<String> {
        let all = asked.in_force(&self.site.dir, self.site.programs.differences);
        match all.get(name) {
            Some(value) if !name.contains('.') => {
                self.site.programs.plain_value(name, value, self.site.run_as).await
            }
            Some(_) | None => Ok(String::new()),
        }
    }

    /// Whether a server could be started with all of it, in a folder that holds nothing else.
    async fn try_together(&self, asked: &ServerConfig) -> Result<Option<String>> {
        let all = asked.in_force(&self.site.dir, self.site.programs.differences);
        if let Some(why) = no_room(&all, self.site.programs.differences) {
            return Ok(Some(why));
        }
        let (folder, owner) = (self.site.dir.dir().join("tried"), self.site.run_as);
        let major = self.site.programs.version.major();
        let text: String = all.iter().map(|(name, value)| setting_line(name, value)).collect();
        let how: &[&str] =
            if self.site.programs.differences.tries_settings { &["--check"] } else { &["--boot", "-x0"] };
        let mut args: Vec<String> = how.iter().map(ToString::to_string).collect();
        args.extend(["-D".to_string(), folder.display().to_string()]);
        let program = self.site.programs.path("postgres");
        let tried = off_loop(move || {
            remove_tree(&folder)?;
            for dir in [folder.clone(), folder.join("pg_notify")] {
                durable::make_dir(&dir, 0o700, owner)?;
            }
            durable::replace(&folder.join("PG_VERSION"), format!("{major}\n").as_bytes(), owner)?;
            durable::replace(&folder.join("postgresql.conf"), text.as_bytes(), owner)?;
            let output = command(&program, &args, owner, Path::new("/")).output();
            remove_tree(&folder)?;
            output.map_err(|e| Error::ProgramFailed { program: "postgres", why: e.to_string() })
        });
        let output = tried.await?;
        let refused = !output.status.success();
        Ok(refused.then(|| {
            format!("TAN0409: a server could not start with them: {}", command::plain_words(&output))
        }))
    }

    /// Puts the lines where the server finds them, has it read them, and puts ours back.
    async fn judge_access(&self, sql: &Sql, asked: &ServerConfig) -> Result<Vec<String>> {
        let held = self.configuring.lock().await;
        self.access_owed.store(true, Ordering::Release);
        let (dir, owner) = (self.site.dir.clone(), self.site.run_as);
        let candidate = asked.clone();
        let texts = candidate.access(owner).map(|(_, text)| text);
        let put = {
            let dir = dir.clone();
            off_loop(move || candidate.install_access(&dir, owner)).await
        };
        let read = async {
            put?;
            let mut refused = refused_rules(sql, &texts[0], &asked.hba).await?;
            refused.extend(self.refused_names(sql, &texts[1], &asked.ident).await?);
            Ok(refused)
        };
        let refused: Result<Vec<String>> = read.await;
        let now = self.config();
        off_loop(move || now.install_access(&dir, owner)).await?;
        self.access_owed.store(false, Ordering::Release);
        drop(held);
        // Somebody may have had the server reload just then.
        self.reload_owed.store(true, Ordering::Release);
        self.reload_if_owed().await?;
        refused
    }

    async fn refused_names(&self, sql: &Sql, file: &str, lines: &[String]) -> Result<Vec<String>> {
        if self.site.programs.differences.tries_settings {
            let rows = sql.rows("read pg_ident.conf", IDENT).await?;
            let why = |row| text(row, "error").filter(|e| !e.is_empty()).map(ToString::to_string);
            let refused = rows
                .iter()
                .filter_map(|row| Some(bad(File::Ident, line(file, read(row, "line")?), &why(row)?)));
            return Ok(refused.collect());
        }
        // Older servers have no view of it, and leave out the whole file for one bad line.
        let mut refused = Vec::new();
        for l in lines.iter().filter(|l| !l.trim_start().starts_with('#')) {
            let words: Vec<&str> = l.split_whitespace().collect();
            if words.len() != 3 {
                refused.push(bad(File::Ident, l, "it takes a map, a system's user and a role"));
            } else if let Some(pattern) = words[1].strip_prefix('/')
                && let Err(why) =
                    sql.rows("try a pattern", &format!("SELECT '' ~ {}", literal(pattern))).await
            {
                refused.push(bad(File::Ident, l, &why.to_string()));
            }
        }
        Ok(refused)
    }
}

async fn refused_rules(sql: &Sql, file: &str, lines: &[String]) -> Result<Vec<String>> {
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
            refused.push(bad(File::Hba, rule, why));
        }
    }
    Ok(refused)
}

fn line(file: &str, number: usize) -> &str {
    file.lines().nth(number.saturating_sub(1)).unwrap_or_default()
}

fn bad(file: File, line: &str, why: &str) -> String {
    Error::BadRule { file: file.name(), line: line.to_string(), why: why.to_string() }.to_string()
}

/// A library that is not there keeps a server from starting.
async fn missing_libraries(sql: &Sql, asked: &ServerConfig) -> Result<Vec<String>> {
    let folder = sql.value("tell where its libraries are", LIBRARIES).await?;
    let named = asked.parameters.get("shared_preload_libraries").map_or("", String::as_str);
    let names = named.split(',').map(|n| n.trim().trim_matches('"')).filter(|n| !n.is_empty());
    let missing = names.filter(|name| {
        let path =
            if name.contains('/') { name.replace("$libdir", &folder) } else { format!("{folder}/{name}") };
        !Path::new(&path).exists() && !Path::new(&format!("{path}.so")).exists()
    });
    let why =
        |name: &str| format!("the library '{name}' is not installed, and no server would start without it");
    let said =
        |name| Error::BadParameter { name: "shared_preload_libraries".into(), why: why(name) }.to_string();
    Ok(missing.map(said).collect())
}

/// Names whose values differ.
fn changed(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> Vec<String> {
    let mut names: Vec<String> =
        old.keys().chain(new.keys()).filter(|n| old.get(*n) != new.get(*n)).cloned().collect();
    names.sort();
    names.dedup();
    names
}

/// PostgreSQL looks at this only when it really starts.
fn no_room(all: &BTreeMap<String, String>, differences: &Differences) -> Option<String> {
    let number = |name: &str, built: u64| all.get(name).and_then(|v| v.trim().parse().ok()).unwrap_or(built);
    let senders = if differences.senders_apart { 0 } else { number("max_wal_senders", 10) };
    let kept = senders + number("superuser_reserved_connections", 3) + number("reserved_connections", 0);
    let most = number("max_connections", 100);
    (kept >= most).then(|| {
        format!("TAN0409: max_connections ({most}) must be more than what is reserved for superusers and others ({kept})")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::TABLE;

    #[test]
    fn only_what_differs_is_asked_for_and_superusers_keep_their_room() {
        let map =
            |pairs: &[(&str, &str)]| pairs.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect();
        let old = map(&[("a", "1"), ("b", "1"), ("c", "1")]);
        assert_eq!(changed(&old, &map(&[("b", "2"), ("c", "1"), ("d", "1")])), ["a", "b", "d"]);
        assert!(no_room(&map(&[("max_connections", "3")]), &TABLE[1]).is_some());
        assert!(no_room(&map(&[("max_connections", "4")]), &TABLE[1]).is_none());
        assert!(no_room(&map(&[("max_connections", "13")]), &TABLE[0]).is_some(), "walsenders count on 11");
        assert_eq!(line("one\ntwo\n", 2), "two");
    }
}
