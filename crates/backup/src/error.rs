//! Backup and restore errors. No message contains a credential.

use std::path::PathBuf;

use failover::backup::PlanError;

/// Phrases of pgBackRest's TLS and HTTP errors, as a pattern for `grep -E`. The spaces keep paths from matching.
pub(crate) const CONNECTION_ERRORS: &str =
    " certificate | CA file | HTTP | TLS |invalid xml |' in node '|header '|response status '";

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Os(#[from] os::Error),
    #[error(transparent)]
    Postgres(#[from] postgres::Error),
    #[error("{}: {}", .0.code(), .0)]
    Plan(PlanError),
    #[error("TAN1010: pgBackRest 2.41 or later is required: {0}. Install the package pgbackrest")]
    NotInstalled(String),
    #[error(
        "TAN1010: the installed pgBackRest does not support PostgreSQL {0}. Upgrade pgBackRest on every data \
         member, for example from the package repository that provides PostgreSQL"
    )]
    UnsupportedMajor(String),
    #[error("TAN1011: could not use the credentials file {0}: {1}")]
    Credentials(PathBuf, String),
    #[error(
        "TAN1012: invalid value for the pgBackRest option {0}: it must not be empty, contain control \
         characters, or begin or end with a space"
    )]
    BadValue(&'static str),
    #[error(
        "TAN1013: could not use the backup repository: {0}. Check its address, permissions and \
         credentials"
    )]
    Repository(String),
    #[error(
        "TAN1014: the repository holds the backups of another cluster ({0}). Use an empty directory or \
         another prefix, or name this server's own stanza in backup.stanza"
    )]
    OtherCluster(String),
    #[error("TAN1015: {0} has {1} MB free, but needs at least {2} MB. Free up space or enlarge the volume")]
    NoRoom(PathBuf, u64, u64),
    #[error(
        "TAN1016: the directory {0} is not shared: a file written by another member is not visible \
         here. Mount the same file system on every data member, or use an object store"
    )]
    NotShared(PathBuf),
    #[error("TAN1017: pgBackRest command '{0}' failed: {1}")]
    Failed(&'static str, String),
    #[error("TAN1018: could not choose a cluster in the repository: {0}")]
    Stanza(String),
    #[error(
        "TAN1019: could not restore into {0}: it is not an empty directory. Nothing was changed; use \
         another directory"
    )]
    NotEmpty(PathBuf),
    #[error(
        "TAN1020: the backup is of PostgreSQL {0}, but the binaries are PostgreSQL {1}. Use the \
         binaries of PostgreSQL {0}"
    )]
    WrongMajor(String, u32),
    #[error("TAN1021: recovery of the backup failed: {0}")]
    Recovery(String),
    #[error(
        "TAN1022: the archived WAL ended before the restore target. Check the target against 'tanist \
         backup list'"
    )]
    TargetNotReached,
    /// Recovery would write into a tablespace of another server.
    #[error(
        "TAN1023: the WAL creates a tablespace in {0}, which another server on this host may use. Use a \
         backup taken after CREATE TABLESPACE"
    )]
    ReplayedTablespace(String),
    /// The WAL segment with a restore test's restore point was not archived.
    #[error(
        "TAN1024: WAL segment {0} was not archived in time. Look for errors of archive_command in the \
         log of the primary"
    )]
    NotArchived(String),
    #[error("TAN1025: the restored database failed its checks: {0}")]
    TestFailed(String),
    #[error(
        "TAN1008: the manifest of backup {0} is damaged or missing. A restore can start from another with --backup"
    )]
    Manifest(String),
    /// pgBackRest would write a manifest that it cannot read.
    #[error(
        "TAN1033: pgBackRest cannot back up the database or tablespace {0:?}, whose name has a line break. Rename it"
    )]
    DatabaseName(String),
    #[error("TAN1027: could not use the key file {0}: {1}")]
    KeyFile(PathBuf, String),
    #[error(
        "TAN1028: {0}. Use the key file with which the repository was created (backup.key_file or --key-file)"
    )]
    Key(&'static str),
    #[error("TAN1029: could not use the options file {0}: {1}")]
    Options(PathBuf, String),
    #[error(
        "TAN1030: the repository lacks stanza {0}, which holds this cluster's backups. Mount its file system; if the \
         backups are lost, reset backup.repository and set it again"
    )]
    StanzaMissing(String),
}

// A derived conversion would make the cause a source, which is printed again.
impl From<PlanError> for Error {
    fn from(why: PlanError) -> Self {
        Self::Plan(why)
    }
}

impl Error {
    /// Whether the stanza refused a WAL segment because it belongs to the database with identifier `sysid`.
    #[must_use]
    pub fn refuses_wal_of(&self, sysid: u64) -> bool {
        matches!(self, Self::Repository(why) if why.contains(&format!("system-id {sysid} do not match stanza")))
    }

    /// Whether a restore that failed in this way can continue once the cause is removed.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        if let Self::Failed(_, why) | Self::Recovery(why) = self {
            return !reports_damage(why);
        }
        matches!(
            self,
            Self::Repository(_)
                | Self::Postgres(_)
                | Self::Os(_)
                | Self::Credentials(..)
                | Self::KeyFile(..)
                | Self::Options(..)
                | Self::Key(_)
                | Self::Stanza(_)
                | Self::StanzaMissing(_)
        )
    }
}

/// Whether an error of pgBackRest or PostgreSQL means that a file was read and is invalid.
pub(crate) fn reports_damage(message: &str) -> bool {
    // Rule out connection errors first, because pgBackRest also uses the codes below for an invalid
    // certificate or response. The exception is HTTP 416, which indicates a truncated file.
    if concerns_connection(message) {
        return message.contains("failed with 416");
    }
    [
        "[026]",
        "[029]",
        "[095]",
        "[29]",
        "[95]",
        "[FormatError]",
        "[ChecksumError]",
        "[JsonFormatError]",
        "[CryptoError]",
        "resource manager data checksum",
        "has wrong size",
    ]
    .iter()
    .any(|sign| message.contains(sign))
}

pub(crate) fn concerns_connection(message: &str) -> bool {
    CONNECTION_ERRORS.split('|').any(|words| message.contains(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_errors_are_distinguished_from_damaged_files() {
        assert!(!reports_damage("[095]: unable to verify certificate presented by 'host:443'"));
        assert!(!reports_damage("[FormatError] HTTP response status 'x' should be CR-terminated"));
        assert!(reports_damage("/TLS-certificates/archive/1.zst [FormatError] unexpected eof"));
    }
}
