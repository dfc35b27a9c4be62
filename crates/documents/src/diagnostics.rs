//! `/v1/checkup`: the facts that one member collects for `tanist doctor`.
//!
//! The `doctor` crate evaluates the facts of all members together. They include no password, and no setting
//! that could contain one.

use std::collections::BTreeMap;

pub use cluster::policy::LIMITS;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The facts that one member collects for `tanist doctor`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Diagnostics {
    /// Name of the member.
    pub node: String,
    /// Time of the request, in Unix milliseconds by the member's clock.
    pub asked_ms: u64,
    /// Time of the response, by the same clock.
    pub answered_ms: u64,
    /// The agent's version.
    pub agent: String,
    /// CPU architecture, such as `x86_64`; null on a member without PostgreSQL.
    pub architecture: Option<String>,
    /// Expiry of the member's certificate or its CA, whichever is earlier, in Unix milliseconds.
    pub certificate_ends_ms: Option<u64>,
    /// Expiry of each certificate and revocation list in the host's configuration.
    pub expiries: Vec<crate::expiry::FileExpiry>,
    /// For the fingerprint of each trusted CA, whether the member has its private key.
    pub authorities: BTreeMap<String, bool>,
    /// Whether a password rotation is unfinished, so both old and new passwords are valid.
    pub replaces_secrets: bool,
    /// Whether the API is reachable from other hosts and accepts tokens without TLS.
    pub plain_tokens: bool,
    /// The error from loading a file named in `[api]`, `[postgres_tls]` or `[client_tls]`, if any.
    pub file_problem: Option<String>,
    /// A hash of the CAs and lists in `[client_tls]`; empty without them, and null if unknown or not needed.
    pub client_ca_digest: Option<String>,
    /// Proxies currently subscribed to this agent.
    pub proxies: Vec<String>,
    /// Free space on the file system of `pg_wal`.
    pub free_bytes: Option<u64>,
    /// Memory of the host, or the limit of the member's cgroup if that is lower.
    pub memory_bytes: Option<u64>,
    /// Whether the cluster setting `memory_mb` is 0, unless this host's configuration asks for that.
    pub needs_sizing: bool,
    /// A `psql` command that connects as the superuser on this host. It contains no password.
    pub psql: String,
    /// Directory of the member's password files.
    pub secrets: String,
    /// Version of the installed PostgreSQL binaries, as in `server_version_num`.
    pub programs: Option<u32>,
    /// PostgreSQL diagnostics; null on a witness or if the server does not respond.
    pub server: Option<ServerDiagnostics>,
    /// Test logins to the other members' servers with this member's passwords.
    pub logins: Vec<LoginAttempt>,
    /// Lines of `pg_hba.conf` that Tanist did not write.
    pub foreign_hba: Vec<HbaFileRule>,
    /// A rewind of this member that may have left wrong rows; null if the history shows none.
    pub unchecked_rewind: Option<UncheckedRewind>,
    /// Checks that could not be run.
    pub unchecked: Vec<SkippedCheck>,
}

/// A rewind of a standby before all members ran Tanist 0.3.0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UncheckedRewind {
    /// Revision of its event in the history.
    pub revision: u64,
    /// Whether the member has been the primary since.
    pub was_promoted: bool,
}

/// Quotes `text` as a single shell argument.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:,@%=".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_string();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// A check that could not be run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedCheck {
    /// Subject of the check.
    pub what: String,
    /// Reason that the check was skipped.
    pub why: String,
    /// Whether the check was attempted and failed, as opposed to being left out on purpose.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
}

impl SkippedCheck {
    pub fn omitted(what: impl ToString, why: impl ToString) -> Self {
        Self { what: what.to_string(), why: why.to_string(), failed: false }
    }

    pub fn failed(what: impl ToString, why: impl ToString) -> Self {
        Self { failed: true, ..Self::omitted(what, why) }
    }
}

/// The result of a test login.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LoginAttempt {
    /// Name of the target member.
    pub at: String,
    /// The role used to log in.
    pub role: String,
    /// The error message; null if the login succeeded.
    pub refused: Option<String>,
    /// Whether the login failed because of a wrong password.
    pub wrong_password: bool,
}

/// A line of `pg_hba.conf`, with option values omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HbaFileRule {
    /// Path of the file.
    pub file: String,
    /// Line number, starting at 1.
    pub line: u32,
    /// Text of the rule.
    pub rule: String,
}

/// Diagnostics collected from a PostgreSQL server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerDiagnostics {
    /// Version of the running server, as in `server_version_num`.
    pub version: u32,
    /// Whether WAL replay is paused.
    pub replay_paused: bool,
    /// WAL received but not yet replayed.
    pub replay_backlog_bytes: u64,
    /// Size of `pg_wal`.
    pub wal_bytes: u64,
    /// Parameters that affect failover or are pending a restart, by name.
    pub settings: BTreeMap<String, ServerSetting>,
    /// Errors in the configuration files.
    pub file_errors: Vec<ConfigFileError>,
    /// Libraries that the server loads at its next start but that are not installed.
    pub missing_libraries: Vec<String>,
    /// Replication slots, excluding temporary ones.
    pub slots: Vec<SlotDiagnostics>,
    /// Roles and databases that override `synchronous_commit`.
    pub commit_overrides: Vec<CommitOverride>,
    /// The enabled subscriptions.
    pub subscriptions: Vec<Subscription>,
    /// Pending prepared transactions.
    pub prepared: Vec<PreparedTransaction>,
    /// Long-running client transactions, oldest first.
    pub transactions: Vec<OpenTransaction>,
    /// Number of TCP client sessions, by client address.
    pub clients: BTreeMap<String, u32>,
    /// State of WAL archiving.
    pub archiver: Archiver,
    /// Diagnostics for each accessible database.
    pub databases: Vec<DatabaseDiagnostics>,
}

/// A PostgreSQL parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerSetting {
    /// Current value, in the parameter's base unit. Not meaningful for `synchronous_commit`, which is set per
    /// session.
    pub running: String,
    /// Value as written in the configuration files.
    pub next: String,
    /// The file whose value takes precedence.
    pub file: String,
    /// Whether a change is pending a restart.
    pub pending: bool,
}

/// An error in a PostgreSQL configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigFileError {
    /// Path of the file.
    pub file: String,
    /// Line number, starting at 1.
    pub line: u32,
    /// PostgreSQL's error message.
    pub why: String,
}

/// A replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SlotDiagnostics {
    /// Name of the slot.
    pub name: String,
    /// Whether the slot is logical.
    pub logical: bool,
    /// Whether the slot is in use.
    pub active: bool,
    /// WAL retained for the slot.
    pub retained_bytes: u64,
    /// `reserved`, `extended`, `unreserved` or `lost`; empty before PostgreSQL 13.
    pub wal_status: String,
}

/// A per-role or per-database value of `synchronous_commit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CommitOverride {
    /// Name of the role; empty for all roles.
    pub role: String,
    /// Name of the database; empty for all databases.
    pub database: String,
    /// The configured value.
    pub value: String,
}

/// One member's part of a support bundle.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct BundleFiles {
    /// The text of each file, by its name.
    pub files: BTreeMap<String, String>,
}

/// A subscription of logical replication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Subscription {
    /// Name of the subscription.
    pub name: String,
    /// Name of its database.
    pub database: String,
    /// The value of `synchronous_commit` with which it applies changes.
    pub synchronous_commit: String,
}

/// A prepared transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PreparedTransaction {
    /// Global transaction identifier.
    pub gid: String,
    /// Name of the database.
    pub database: String,
    /// Time since the transaction was prepared, in milliseconds.
    pub age_ms: u64,
}

/// An open transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OpenTransaction {
    /// Process ID of the backend.
    pub pid: u32,
    /// Role of the session.
    pub role: String,
    /// Whether the session is idle in the transaction.
    pub idle: bool,
    /// Age of the transaction, in milliseconds.
    pub age_ms: u64,
}

/// The state of WAL archiving, from the configuration and `pg_stat_archiver`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Archiver {
    /// Whether an archive command or library is configured.
    pub has_command: bool,
    /// Whether the last attempt failed.
    pub failing: bool,
    /// The WAL file of the last failed attempt.
    pub failed_file: String,
}

/// Diagnostics for one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DatabaseDiagnostics {
    /// Name of the database.
    pub name: String,
    /// Up to 20 unlogged tables, largest first.
    pub unlogged: Vec<String>,
    /// Extensions in the database whose files are missing on this host.
    pub missing_extensions: Vec<String>,
    /// Collations with a version mismatch on this host.
    pub collations: Vec<Collation>,
    /// Up to 10 of the indexes that use these collations.
    pub indexes: Vec<String>,
    /// Number of indexes that use these collations; null if it is unknown.
    pub index_count: Option<usize>,
}

/// A collation whose actual version differs from the recorded one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Collation {
    /// SQL name of the collation; empty for the database's default collation.
    pub name: String,
    /// Version recorded in the catalog, which is the same on every member.
    pub recorded: String,
    /// Version provided by the library on this host.
    pub actual: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_passes_through_the_shell_unchanged() {
        for text in ["", "plain/path", "it's", "$(reboot) `x` \\ \"y\"", "a b; c", "~x"] {
            let echo = format!("printf %s {}", shell_word(text));
            let said = std::process::Command::new("sh").args(["-c", &echo]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&said.stdout), text);
        }
    }
}
