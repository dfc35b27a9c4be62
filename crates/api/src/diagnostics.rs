//! `/v1/checkup`: what one member finds when it examines itself, for `tanist doctor`.
//!
//! Facts, and no opinion: what of them would hurt is for the `doctor` crate to say,
//! which sees all members. Holds no password, and no value of a setting that could
//! hold one. Asked for now and then, never at rest.

use std::collections::BTreeMap;

pub use cluster::policy::LIMITS;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The document.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Diagnostics {
    /// Whose.
    pub node: String,
    /// When the question came, Unix milliseconds by this host's clock.
    pub asked_ms: u64,
    /// When the answer went, by the same clock.
    pub answered_ms: u64,
    /// The agent's version.
    pub agent: String,
    /// When its certificate, or the authority's, ends, Unix milliseconds.
    pub certificate_ends_ms: Option<u64>,
    /// The prints of the authorities that it believes, and whether it has the key of each.
    pub authorities: BTreeMap<String, bool>,
    /// Old and new passwords are good there: a rotation is not finished.
    pub replaces_secrets: bool,
    /// Its API can be reached from other hosts, and accepts tokens without TLS.
    pub plain_tokens: bool,
    /// Why a file in its `[api]` or `[postgres_tls]` table is not in use.
    pub file_problem: Option<String>,
    /// Proxies that follow this agent now.
    pub proxies: Vec<String>,
    /// Room where `pg_wal` is, in bytes.
    pub free_bytes: Option<u64>,
    /// How a shell on this host speaks to the server as the superuser; holds no password.
    pub psql: String,
    /// The folder of the node's passwords.
    pub secrets: String,
    /// Version of the server's program files, as in `server_version_num`.
    pub programs: Option<u32>,
    /// Its PostgreSQL; `None` on a witness, and while it does not answer.
    pub server: Option<ServerDiagnostics>,
    /// Logins at the other members' servers that were tried, with this member's own passwords.
    pub logins: Vec<LoginAttempt>,
    /// Lines of `pg_hba.conf` that Tanist did not write.
    pub foreign_hba: Vec<HbaFileRule>,
    /// What could not be found out, and why.
    pub unchecked: Vec<SkippedCheck>,
}

/// `text` as one word of a shell's command, whatever it holds.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:,@%=".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_string();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// What could not be found out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SkippedCheck {
    /// What.
    pub what: String,
    /// Why not.
    pub why: String,
}

/// One login that was tried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LoginAttempt {
    /// At whose server.
    pub at: String,
    /// As which role.
    pub role: String,
    /// Why it failed; `None`: it did not.
    pub refused: Option<String>,
    /// It was the password that was refused.
    pub wrong_password: bool,
}

/// A line of `pg_hba.conf`, with values of options left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HbaFileRule {
    /// The file.
    pub file: String,
    /// Its number there, from 1.
    pub line: u32,
    /// What it says.
    pub rule: String,
}

/// What a server says of itself. Each field is one of the questions in the crate `postgres`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerDiagnostics {
    /// As in `server_version_num`.
    pub version: u32,
    /// Somebody paused its replay.
    pub replay_paused: bool,
    /// WAL that it has and has not replayed.
    pub replay_backlog_bytes: u64,
    /// What `pg_wal` takes.
    pub wal_bytes: u64,
    /// Settings on which a failover rests, and all that wait for a restart.
    pub settings: BTreeMap<String, ServerSetting>,
    /// Lines of its configuration that PostgreSQL refuses.
    pub file_errors: Vec<ConfigFileError>,
    /// Libraries that it is to load at its next start and that are not on this host.
    pub missing_libraries: Vec<String>,
    /// Its replication slots, temporary ones left out.
    pub slots: Vec<SlotDiagnostics>,
    /// Roles and databases that set `synchronous_commit` for themselves.
    pub commit_overrides: Vec<CommitOverride>,
    /// Transactions that were prepared and not ended.
    pub prepared: Vec<PreparedTransaction>,
    /// Transactions of clients that have been open for a while, oldest first.
    pub transactions: Vec<OpenTransaction>,
    /// Sessions of clients that came over the network, by address.
    pub clients: BTreeMap<String, u32>,
    /// Its archiver.
    pub archiver: Archiver,
    /// Each database that could be looked into.
    pub databases: Vec<DatabaseDiagnostics>,
}

/// One setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServerSetting {
    /// Its value now, in its own unit. Of no meaning for `synchronous_commit`, which each session has its own of.
    pub running: String,
    /// The value that the configuration files give it, as written there.
    pub next: String,
    /// The file that has the last word.
    pub file: String,
    /// It waits for a restart.
    pub pending: bool,
}

/// A line of the configuration that PostgreSQL refuses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConfigFileError {
    /// The file.
    pub file: String,
    /// The line, from 1.
    pub line: u32,
    /// What PostgreSQL says.
    pub why: String,
}

/// One replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SlotDiagnostics {
    /// Its name.
    pub name: String,
    /// It is a logical one.
    pub logical: bool,
    /// Somebody uses it.
    pub active: bool,
    /// WAL that is kept for it.
    pub retained_bytes: u64,
    /// `reserved`, `extended`, `unreserved` or `lost`; empty before PostgreSQL 13.
    pub wal_status: String,
}

/// A role, a database or both that set `synchronous_commit`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CommitOverride {
    /// The role; empty: every one.
    pub role: String,
    /// The database; empty: every one.
    pub database: String,
    /// To what.
    pub value: String,
}

/// A prepared transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PreparedTransaction {
    /// Its name.
    pub gid: String,
    /// Where.
    pub database: String,
    /// Since when, in milliseconds.
    pub age_ms: u64,
}

/// An open transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct OpenTransaction {
    /// The server's process.
    pub pid: u32,
    /// Whose.
    pub role: String,
    /// Its client does nothing.
    pub idle: bool,
    /// How long it has been open, in milliseconds.
    pub age_ms: u64,
}

/// What `pg_stat_archiver` says, and whether there is anything to archive with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Archiver {
    /// The configuration names a command or a library.
    pub has_command: bool,
    /// Its last try failed.
    pub failing: bool,
    /// At which file.
    pub failed_file: String,
}

/// One database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DatabaseDiagnostics {
    /// Its name.
    pub name: String,
    /// Tables without WAL, the largest first; not more than twenty.
    pub unlogged: Vec<String>,
    /// Extensions that it has and whose files are not on this host.
    pub missing_extensions: Vec<String>,
    /// Collations that sort differently here than when indexes were built.
    pub collations: Vec<Collation>,
}

/// A collation whose version is another than the one recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Collation {
    /// Its name as in SQL; empty: the database's own.
    pub name: String,
    /// Recorded in the catalogue, which is the same on every member.
    pub recorded: String,
    /// Of the library on this host.
    pub actual: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_back_what_was_meant() {
        for text in ["", "plain/path", "it's", "$(reboot) `x` \\ \"y\"", "a b; c", "~x"] {
            let echo = format!("printf %s {}", shell_word(text));
            let said = std::process::Command::new("sh").args(["-c", &echo]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&said.stdout), text);
        }
    }
}
