//! `databases`: applies a file that declares roles and databases.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Result;
use api::databases::{DatabasesBody, DatabasesOutcome, DeclaredDatabase, DeclaredRole, invalid};
use api::endpoints;
use cluster::CodedError;
use serde::Deserialize;

use crate::globals::Globals;
use crate::output;

#[derive(clap::Subcommand)]
pub enum Args {
    /// Create or update the roles and databases that a file declares.
    ///
    /// Nothing is dropped, and a second run changes nothing. A standby cluster only checks the file.
    Apply {
        /// TOML file with a table `roles.NAME` for each role (password_file or password, login, member_of) and a
        /// table `databases.NAME` for each database (owner, extensions, connect).
        file: PathBuf,
        /// Show the changes without making them.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a table")]
struct Declaration {
    roles: BTreeMap<String, RoleTable>,
    databases: BTreeMap<String, DeclaredDatabase>,
}

/// Unlike a request, a file can name a password file, which this process reads.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
struct RoleTable {
    password: Option<String>,
    password_file: Option<PathBuf>,
    login: Option<bool>,
    member_of: Option<BTreeSet<String>>,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let Args::Apply { file, dry_run } = args;
    let body = read(file, *dry_run).map_err(anyhow::Error::msg)?;
    let outcome = globals.client()?.call(endpoints::apply_databases(&body)).await?;
    if !globals.json {
        for warning in &outcome.warnings {
            eprintln!("warning: {warning}");
        }
    }
    output::finish(globals.json, &outcome, &summary(&outcome))
}

fn read(file: &Path, dry_run: bool) -> Result<DatabasesBody, CodedError> {
    let shown = file.display();
    let text = text_file::read(file)
        .map_err(|why| invalid(format!("could not read file '{shown}': {why}"), "Check its path and mode"))?;
    let Declaration { roles, databases } = toml::from_str(&text).map_err(|why| {
        let fact = format!("invalid file '{shown}': {}", text_file::toml_error(&text, &why));
        invalid(fact, "'tanist help databases apply' lists the keys")
    })?;
    let mut body = DatabasesBody { roles: BTreeMap::new(), databases, dry_run };
    for (name, table) in roles {
        let password = table.read_password(&name, file.parent().unwrap_or(file))?;
        body.roles.insert(name, DeclaredRole { password, login: table.login, member_of: table.member_of });
    }
    body.check()?;
    Ok(body)
}

impl RoleTable {
    /// A relative `password_file` is in `directory`.
    fn read_password(&self, role: &str, directory: &Path) -> Result<Option<String>, CodedError> {
        let Some(file) = &self.password_file else { return Ok(self.password.clone()) };
        let role = role.escape_debug();
        if self.password.is_some() {
            return Err(invalid(
                format!("role \"{role}\" has both password and password_file"),
                "Remove one",
            ));
        }
        // The path is not shown, because it may be a password under the wrong key.
        let text = text_file::read(&directory.join(file)).map_err(|why| {
            let fact = format!("could not read the password file of role \"{role}\": {why}");
            invalid(fact, "Check that the file, or the Secret and its key, exists and is readable")
        })?;
        Ok(Some(text.trim_end_matches(['\r', '\n']).to_string()))
    }
}

fn summary(outcome: &DatabasesOutcome) -> String {
    if let Some(why) = &outcome.skipped {
        return format!("Nothing was applied: {why}.");
    }
    if outcome.changes.is_empty() {
        return "The roles and databases are up to date.".to_string();
    }
    let heading = if outcome.dry_run { "Would apply" } else { "Applied" };
    format!("{heading}:\n  {}", outcome.changes.join("\n  "))
}
