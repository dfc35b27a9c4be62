//! Errors from managing the local server.
//!
//! There is one enum because callers treat all errors alike: they report the message, change nothing, and
//! decide again in the next round. Commands and connection strings are never quoted, as they may hold
//! passwords.

use std::path::PathBuf;
use std::time::Duration;

use cluster::postgres_version::{NEWEST_MAJOR, OLDEST_MAJOR};
use cluster::{Lsn, Timeline};

use wal::WalError;
use wal::control_file::ControlError;
use wal::history::HistoryError;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be used, or the server's system user does not exist.
    #[error(transparent)]
    Os(#[from] os::Error),
    #[error("TAN0402: could not find PostgreSQL binaries in {}: {why}. Set [postgres] bin_dir", bin_dir.display())]
    NoPrograms { bin_dir: PathBuf, why: String },
    #[error(
        "TAN0403: PostgreSQL {0} is not supported: Tanist supports versions {OLDEST_MAJOR} to {NEWEST_MAJOR}"
    )]
    UnsupportedVersion(u32),
    #[error("TAN0404: data directory {} was initialized by PostgreSQL {found}, but the binaries are \
         PostgreSQL {programs}. Nothing was changed; set [postgres] bin_dir to the binaries of \
         PostgreSQL {found}", pgdata.display())]
    WrongMajor { pgdata: PathBuf, found: String, programs: u32 },
    #[error("TAN0405: data directory {} has system identifier {found}, but the cluster has {expected}", pgdata.display())]
    WrongSystem { pgdata: PathBuf, found: u64, expected: u64 },
    #[error("TAN0406: could not initialize data directory {}: it already exists", .0.display())]
    DirectoryExists(PathBuf),
    #[error("TAN0075: could not create the database: {0}. Check [first_start] and restart Tanist")]
    FirstStart(String),
    #[error("TAN0407: {program} failed: {why}")]
    ProgramFailed {
        program: &'static str,
        /// The last lines of the program's output.
        why: String,
    },
    #[error(
        "TAN0490: the base backup is not usable: {0}. Take a new backup, or add \"basebackup\" to \
         replica.methods"
    )]
    BadCopy(String),
    #[error(
        "TAN0490: the backup lacks pages of {0} that this member has, so it is not used. Take a full backup"
    )]
    BackupLacksPages(String),
    #[error("TAN0491: could not restore {file} from the WAL archive: {why}")]
    Archive { file: String, why: String },
    #[error("TAN0492: tablespace {name} would overwrite {}, which may belong to another server. Remove it, \
         or set another directory in replica.tablespaces", path.display())]
    TablespaceTaken { name: String, path: PathBuf },
    #[error("TAN0461: the base backup needs {needed_mb} MB in {}, which has {free_mb} MB free. Free up \
         space or enlarge the volume", path.display())]
    NoRoom { path: PathBuf, needed_mb: u64, free_mb: u64 },
    #[error("TAN0466: the base backup was stopped, because the {collected_mb} MB of WAL written meanwhile nearly \
         fill the volume of {}. Enlarge the volume, or reduce the writes", path.display())]
    TooMuchWal { path: PathBuf, collected_mb: u64 },
    #[error("TAN0462: cannot store the base backup in {}: {why}. Mount the volume or correct the path, and \
         make the PostgreSQL user its owner", path.display())]
    BadVolume { path: PathBuf, why: String },
    #[error("TAN0465: the data directory must be re-cloned instead of rewound: {0}")]
    UnsafeRewind(&'static str),
    #[error(
        "TAN1202: the data of {me} is kept instead of replaced, because primary {primary} {why}. Run 'tanist \
         verify' and switch over to an intact member; 'tanist reinit {me}' gives the data up"
    )]
    PrimaryMayBeDamaged { me: String, primary: String, why: String },
    #[error("TAN0408: socket directory path {} is too long: a Unix socket path is limited to {max} bytes. \
         Set a shorter [postgres] socket_dir", path.display())]
    SocketPathTooLong { path: PathBuf, max: usize },
    #[error("TAN0409: cannot set parameter '{name}': {why}")]
    BadParameter { name: String, why: String },
    #[error("TAN0627: invalid {file} line '{line}': {why}")]
    BadRule { file: &'static str, line: String, why: String },
    #[error(
        "TAN0410: PostgreSQL could not listen on port {port}, which is in use ({said}). Stop the \
         other process, or change [postgres] port"
    )]
    PortTaken { port: u16, said: String },
    #[error("TAN0411: PostgreSQL did not start: {0}")]
    StartFailed(String),
    #[error("TAN0412: {count} process(es) of a previous server still use {}; PostgreSQL cannot start until \
         they are killed", pgdata.display())]
    Orphans { pgdata: PathBuf, count: usize },
    #[error("TAN0413: PostgreSQL is still running {0:?} after it was killed")]
    WontStop(Duration),
    #[error("{}", guard::client::Error { request, why: why.clone() })]
    Guard { request: &'static str, why: String },
    #[error("TAN0415: PostgreSQL is unreachable: {0}")]
    Unreachable(String),
    /// SQLSTATE 57P03: the server is starting, shutting down, or not yet consistent.
    #[error("TAN0416: PostgreSQL is not ready: {0}")]
    NotReady(String),
    #[error("TAN0417: timed out after {limit:?} waiting for PostgreSQL to {what}")]
    Hung { what: &'static str, limit: Duration },
    #[error("TAN0418: PostgreSQL could not {what}: {message} ({sqlstate})")]
    Sql { what: &'static str, message: String, sqlstate: String },
    /// A response or file has an unexpected format.
    #[error("{}", wal::Error::Invalid(.0.clone()))]
    BadAnswer(String),
    #[error("TAN0420: parameter '{name}' is overridden: its value '{found}' is not the one that Tanist set")]
    Overridden { name: &'static str, found: String },
    #[error(
        "TAN0421: the WAL receiver (pid {pid}) is still running {limit:?} after replication was disabled"
    )]
    WalReceiverStillRunning { pid: u32, limit: Duration },
    #[error("TAN0422: WAL replay has stalled at {replayed} for {limit:?} and has not reached {needed}")]
    ReplayBehind { replayed: Lsn, needed: Lsn, limit: Duration },
    #[error("TAN0423: cannot promote PostgreSQL: the server is not in recovery")]
    NotInRecovery,
    #[error("TAN0424: the operation was canceled: {0}")]
    Canceled(String),
    #[error("TAN0425: promotion timed out after {0:?}: PostgreSQL is still in recovery")]
    PromotionTimeout(Duration),
    #[error(
        "TAN0426: PostgreSQL selected timeline {found}, but timeline {expected} is reserved for this term"
    )]
    WrongTimeline { found: Timeline, expected: Timeline },
    #[error("TAN0427: the history file of timeline {0} does not match the expected history")]
    WrongHistory(Timeline),
    #[error(
        "TAN0428: could not confirm the synchronous standbys: the WAL sender for {name} (pid {pid}) \
         neither passed {lsn} nor terminated within {limit:?}"
    )]
    BarrierStuck { name: String, pid: u32, lsn: Lsn, limit: Duration },
    #[error("TAN0429: only {have} of {need} required standbys flushed WAL up to {lsn} within {limit:?}")]
    BarrierShort { have: usize, need: usize, lsn: Lsn, limit: Duration },
    /// A step of a major upgrade or a restore in place has failed.
    #[error("{code}: {why}")]
    Cutover { code: &'static str, why: String },
}

impl Error {
    /// Whether the server refused to assign a transaction ID, to prevent wraparound.
    #[must_use]
    pub fn is_wraparound(&self) -> bool {
        matches!(self, Self::Sql { sqlstate, message, .. } if sqlstate == "54000" && message.contains("wraparound"))
    }

    /// Whether the data directory may be at fault, so that a re-clone could help. Failures of the server and
    /// of `pg_rewind` are classified by their English text; an unknown message counts as a data fault.
    #[must_use]
    pub fn is_data_fault(&self) -> bool {
        match self {
            Self::StartFailed(said) => !HOST_FAULTS.iter().any(|word| said.contains(word)),
            // `pg_rewind` connects before it changes anything. Any later failure leaves the directory
            // inconsistent.
            Self::ProgramFailed { program: "pg_rewind", why } => {
                !NOT_CONNECTED.iter().any(|w| why.contains(w))
            }
            Self::BadAnswer(_) | Self::UnsafeRewind(_) | Self::ReplayBehind { .. } => true,
            Self::Os(_)
            | Self::NoPrograms { .. }
            | Self::UnsupportedVersion(_)
            | Self::WrongMajor { .. }
            | Self::WrongSystem { .. }
            | Self::DirectoryExists(_)
            | Self::FirstStart(_)
            | Self::ProgramFailed { .. }
            | Self::BadCopy(_)
            | Self::BackupLacksPages(_)
            | Self::PrimaryMayBeDamaged { .. }
            | Self::Archive { .. }
            | Self::TablespaceTaken { .. }
            | Self::NoRoom { .. }
            | Self::TooMuchWal { .. }
            | Self::BadVolume { .. }
            | Self::SocketPathTooLong { .. }
            | Self::BadParameter { .. }
            | Self::BadRule { .. }
            | Self::PortTaken { .. }
            | Self::Orphans { .. }
            | Self::WontStop(_)
            | Self::Guard { .. }
            | Self::Unreachable(_)
            | Self::NotReady(_)
            | Self::Hung { .. }
            | Self::Sql { .. }
            | Self::Overridden { .. }
            | Self::WalReceiverStillRunning { .. }
            | Self::NotInRecovery
            | Self::Canceled(_)
            | Self::PromotionTimeout(_)
            | Self::WrongTimeline { .. }
            | Self::WrongHistory(_)
            | Self::BarrierStuck { .. }
            | Self::Cutover { .. }
            | Self::BarrierShort { .. } => false,
        }
    }

    /// Whether this host's storage cannot hold a new clone. These errors occur before the old data is
    /// touched.
    #[must_use]
    pub fn is_storage_fault(&self) -> bool {
        matches!(
            self,
            Self::NoRoom { .. }
                | Self::TooMuchWal { .. }
                | Self::BadVolume { .. }
                | Self::TablespaceTaken { .. }
        )
    }

    /// Whether a base backup has met a page with a wrong checksum.
    #[must_use]
    pub fn is_checksum_failure(&self) -> bool {
        matches!(self, Self::ProgramFailed { program: "pg_basebackup", why } if why.contains("checksum error"))
    }

    /// Returns a function that adds the failed operation and its path to an I/O error.
    pub fn file(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let wrap = os::Error::file(operation, path);
        move |source| wrap(source).into()
    }
}

impl From<guard::client::Error> for Error {
    fn from(e: guard::client::Error) -> Self {
        Self::Guard { request: e.request, why: e.why }
    }
}

impl From<wal::Error> for Error {
    fn from(e: wal::Error) -> Self {
        match e {
            wal::Error::Os(e) => e.into(),
            wal::Error::Invalid(why) => Self::BadAnswer(why),
        }
    }
}

impl From<WalError> for Error {
    fn from(e: WalError) -> Self {
        wal::Error::from(e).into()
    }
}

impl From<ControlError> for Error {
    fn from(e: ControlError) -> Self {
        wal::Error::from(e).into()
    }
}

impl From<HistoryError> for Error {
    fn from(e: HistoryError) -> Self {
        wal::Error::from(e).into()
    }
}

/// Fragments of PostgreSQL messages that point to the host (disk, permissions, memory, configuration).
const HOST_FAULTS: [&str; 13] = [
    "No space left on device",
    "Permission denied",
    "Input/output error",
    "Read-only file system",
    "Too many open files",
    "Cannot allocate memory",
    "could not create shared memory segment",
    "could not load",
    "configuration file",
    "could not access file",
    "could not open log file",
    "could not create any",
    "could not set the cipher",
];

/// libpq's messages for a failed connection, since and before version 14.
const NOT_CONNECTED: [&str; 2] = ["connection to server at", "could not connect to server"];

#[cfg(test)]
mod tests;
