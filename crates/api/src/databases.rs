//! The declaration of an application's roles and databases, and the checks that need no server.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use cluster::CodedError;
use host_config::{NAME_BYTES_MAX, is_reserved_database, is_reserved_role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::BODY_BYTES_MAX;

/// The error code of a declaration that is refused before anything changes.
pub const INVALID: &str = "TAN0470";
/// The error code of a change that PostgreSQL has rejected.
pub const REJECTED: &str = "TAN0471";
/// The error code of a request that may succeed if it is repeated.
pub const INTERRUPTED: &str = "TAN0472";

const PASSWORD_BYTES_MAX: usize = 1024;
/// The predefined roles whose members can make themselves superusers.
const SERVER_ACCESS_ROLES: [&str; 3] =
    ["pg_execute_server_program", "pg_read_server_files", "pg_write_server_files"];

// The types that hold a password have no `Debug`.

/// The roles and databases that must exist. Others are left alone.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DatabasesBody {
    /// The roles, by name.
    pub roles: BTreeMap<String, DeclaredRole>,
    /// The databases, by name.
    pub databases: BTreeMap<String, DeclaredDatabase>,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
}

/// A role that must exist. An omitted field leaves that property alone.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DeclaredRole {
    /// The password in plain text. PostgreSQL receives only its SCRAM verifier.
    pub password: Option<String>,
    /// Whether the role may log in. It defaults to true if there is a password.
    pub login: Option<bool>,
    /// The roles that are granted to this one. Other memberships are reported, but not revoked.
    pub member_of: Option<BTreeSet<String>>,
}

/// A database that must exist. An omitted field leaves that property alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default, expecting = "a table")]
pub struct DeclaredDatabase {
    /// The role that owns the database.
    pub owner: Option<String>,
    /// The extensions to create, together with those that they require.
    pub extensions: BTreeSet<String>,
    /// The roles that are granted CONNECT, which PUBLIC then loses. Other grants are reported, but not revoked.
    pub connect: Option<BTreeSet<String>>,
}

/// The result of applying a declaration of roles and databases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DatabasesOutcome {
    /// Whether anything was changed; false in a dry run.
    pub changed: bool,
    /// Whether this was a dry run.
    pub dry_run: bool,
    /// The changes that were made, or that would be made without `dry_run`.
    pub changes: Vec<String>,
    /// The privileges that exist although the declaration omits them.
    pub warnings: Vec<String>,
    /// Why the declaration was not applied, as on a standby cluster; otherwise null.
    pub skipped: Option<String>,
}

impl DatabasesBody {
    /// Refuses invalid and reserved names, and unusable passwords.
    pub fn check(&self) -> Result<(), CodedError> {
        for (name, role) in &self.roles {
            check_role_name(name)?;
            role.check(name)?;
        }
        for (name, database) in &self.databases {
            check_name("database", name)?;
            if is_reserved_database(name) {
                return Err(invalid(format!("database \"{name}\" is reserved"), "Choose another name"));
            }
            database.roles().try_for_each(|role| check_role_name(role))?;
            database.extensions.iter().try_for_each(|extension| check_name("extension", extension))?;
        }
        if serde_json::to_vec(self).is_ok_and(|body| body.len() > BODY_BYTES_MAX) {
            let fact = format!("the declaration is larger than {} kB", BODY_BYTES_MAX / 1024);
            return Err(invalid(fact, "Split it into several files"));
        }
        Ok(())
    }

    /// Every role that is declared or referred to.
    #[must_use]
    pub fn role_names(&self) -> BTreeSet<&String> {
        let groups = self.roles.values().flat_map(|role| role.member_of.iter().flatten());
        let users = self.databases.values().flat_map(DeclaredDatabase::roles);
        self.roles.keys().chain(groups).chain(users).collect()
    }
}

impl DeclaredRole {
    /// Whether the role must be able to log in; `None` if the declaration leaves that open.
    #[must_use]
    pub fn can_log_in(&self) -> Option<bool> {
        self.login.or(self.password.as_ref().map(|_| true))
    }

    fn check(&self, name: &str) -> Result<(), CodedError> {
        if self.password.as_ref().is_some_and(|password| !is_one_line(password, PASSWORD_BYTES_MAX)) {
            return Err(invalid(
                format!("invalid password for role \"{name}\""),
                &format!("Use one line of 1 to {PASSWORD_BYTES_MAX} bytes, without control characters"),
            ));
        }
        for group in self.member_of.iter().flatten() {
            if SERVER_ACCESS_ROLES.contains(&group.as_str()) {
                let fact = format!("membership in \"{group}\" would let role \"{name}\" become a superuser");
                return Err(invalid(fact, "Remove it from the declaration"));
            }
            if group.starts_with("pg_") {
                check_name("role", group)?;
            } else {
                check_role_name(group)?;
            }
        }
        Ok(())
    }
}

impl DeclaredDatabase {
    fn roles(&self) -> impl Iterator<Item = &String> {
        self.owner.iter().chain(self.connect.iter().flatten())
    }
}

/// The error for a declaration that is refused before anything changes.
#[must_use]
pub fn invalid(fact: impl Display, remedy: &str) -> CodedError {
    CodedError::new(INVALID, format!("{fact}. Nothing was changed. {remedy}"))
}

fn check_role_name(name: &str) -> Result<(), CodedError> {
    check_name("role", name)?;
    if is_reserved_role(name) {
        return Err(invalid(format!("role \"{name}\" is reserved"), "Use a role of your own"));
    }
    Ok(())
}

/// PostgreSQL would truncate a longer name, and so might change another object.
fn check_name(kind: &str, name: &str) -> Result<(), CodedError> {
    if is_one_line(name, NAME_BYTES_MAX) {
        return Ok(());
    }
    Err(invalid(
        format!("invalid {kind} name \"{}\"", name.escape_debug()),
        &format!("Use 1 to {NAME_BYTES_MAX} bytes, without control characters"),
    ))
}

fn is_one_line(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && !text.contains(char::is_control)
}
