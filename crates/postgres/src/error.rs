//! What can go wrong with a server we run ourselves, each with its code and page.
//!
//! One enum for the whole of running a server, because a caller treats them
//! alike: it reports the sentence, changes nothing, and judges again next round.
//!
//! Never carries a password: commands and conninfo strings are not quoted here.

use std::path::PathBuf;
use std::time::Duration;

use cluster::{Lsn, Timeline};

use wal::WalError;
use wal::control_file::ControlError;
use wal::history::HistoryError;

/// The result of everything that touches the server.
pub type Result<T> = std::result::Result<T, Error>;

/// Why something could not be done to the server.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be used, or the server's system user does not exist.
    #[error(transparent)]
    Os(#[from] os::Error),
    /// `bin_dir` holds no PostgreSQL.
    #[error("TAN0402: could not find PostgreSQL binaries in {}: {why}. Set [postgres] bin_dir", bin_dir.display())]
    NoPrograms {
        /// Where they were looked for.
        bin_dir: PathBuf,
        /// What was missing or not understood.
        why: String,
    },
    /// A major version this build does not know.
    #[error("TAN0403: PostgreSQL {0} is not supported: Tanist supports versions 11 to 18")]
    UnsupportedVersion(u32),
    /// The directory was made by another major version than the programs are.
    #[error("TAN0404: data directory {} was initialized by PostgreSQL {found}, but the binaries are \
         PostgreSQL {programs}. Nothing was changed; set [postgres] bin_dir to the binaries of \
         PostgreSQL {found}", pgdata.display())]
    WrongMajor {
        /// Which directory.
        pgdata: PathBuf,
        /// Its `PG_VERSION`.
        found: String,
        /// Ours.
        programs: u32,
    },
    /// Another cluster's data.
    #[error("TAN0405: data directory {} has system identifier {found}, but the cluster has {expected}", pgdata.display())]
    WrongSystem {
        /// Which directory.
        pgdata: PathBuf,
        /// Its identifier.
        found: u64,
        /// The cluster's.
        expected: u64,
    },
    /// `initdb` on a directory that is there already.
    #[error("TAN0406: could not initialize data directory {}: it already exists", .0.display())]
    DirectoryExists(PathBuf),
    /// The database of a new cluster cannot be created as declared.
    #[error("TAN0075: could not create the database: {0}. Check [first_start] and restart Tanist")]
    FirstStart(String),
    /// A program ended badly.
    #[error("TAN0407: {program} failed: {why}")]
    ProgramFailed {
        /// Which.
        program: &'static str,
        /// Its last words.
        why: String,
    },
    /// A method made nothing that can follow the leader.
    #[error(
        "TAN0490: the base backup is not usable: {0}. Take a new backup, or add \"basebackup\" to \
         replica.methods"
    )]
    BadCopy(String),
    /// The WAL archive does not give a file.
    #[error("TAN0491: could not restore {file} from the WAL archive: {why}")]
    Archive {
        /// Which.
        file: String,
        /// What happened.
        why: String,
    },
    /// Where a tablespace is to go, there are files that may be another server's.
    #[error("TAN0492: tablespace {name} would overwrite {}, which may belong to another server. Remove it, \
         or set another directory in replica.tablespaces", path.display())]
    TablespaceTaken {
        /// Its name.
        name: String,
        /// What is in the way.
        path: PathBuf,
    },
    /// A file system is too small for its part of a new copy.
    #[error("TAN0461: the base backup needs {needed_mb} MB in {}, which has {free_mb} MB free. Free up \
         space or enlarge the volume", path.display())]
    NoRoom {
        /// A directory on that file system.
        path: PathBuf,
        /// The size of the parts that go there.
        needed_mb: u64,
        /// The space available to the server's user.
        free_mb: u64,
    },
    /// The data directory, `pg_wal` or a tablespace cannot receive a new copy.
    #[error("TAN0462: cannot store the base backup in {}: {why}. Mount the volume or correct the path, and \
         make the PostgreSQL user its owner", path.display())]
    BadVolume {
        /// Which directory.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The directory for unix sockets is too deep for the kernel's 107 bytes.
    #[error("TAN0408: socket directory path {} is too long: a Unix socket path is limited to {max} bytes. \
         Set a shorter [postgres] socket_dir", path.display())]
    SocketPathTooLong {
        /// Which directory.
        path: PathBuf,
        /// The kernel's limit.
        max: usize,
    },
    /// A cluster-wide parameter that may not be set.
    #[error("TAN0409: cannot set parameter '{name}': {why}")]
    BadParameter {
        /// Which.
        name: String,
        /// Why not.
        why: String,
    },
    /// A line of `pg_hba.conf` or `pg_ident.conf` that is not taken.
    #[error("TAN0627: invalid {file} line '{line}': {why}")]
    BadRule {
        /// Of which file.
        file: &'static str,
        /// The line.
        line: String,
        /// Why not.
        why: String,
    },
    /// Another process listens there.
    #[error(
        "TAN0410: PostgreSQL could not listen on port {port}, which is in use ({said}). Stop the \
         other process, or change [postgres] port"
    )]
    PortTaken {
        /// Which port.
        port: u16,
        /// What PostgreSQL logged.
        said: String,
    },
    /// The postmaster ended before it took connections.
    #[error("TAN0411: PostgreSQL did not start: {0}")]
    StartFailed(String),
    /// Processes of an earlier run are still there.
    #[error("TAN0412: {count} process(es) of a previous server still use {}; PostgreSQL cannot start until \
         they are killed", pgdata.display())]
    Orphans {
        /// Whose.
        pgdata: PathBuf,
        /// How many.
        count: usize,
    },
    /// It would not stop.
    #[error("TAN0413: PostgreSQL is still running {0:?} after it was killed")]
    WontStop(Duration),
    /// The guard did not do what it was asked.
    #[error("{}", guard::client::Error { request: deed, why: why.clone() })]
    Guard {
        /// What was asked.
        deed: &'static str,
        /// Its answer.
        why: String,
    },
    /// Nobody takes connections.
    #[error("TAN0415: PostgreSQL is unreachable: {0}")]
    Unreachable(String),
    /// 57P03: it is starting, shutting down, or not yet consistent.
    #[error("TAN0416: PostgreSQL is not ready: {0}")]
    NotReady(String),
    /// No answer in time, though a connection may exist.
    #[error("TAN0417: timed out after {limit:?} waiting for PostgreSQL to {what}")]
    Hung {
        /// What was asked.
        what: &'static str,
        /// How long we waited.
        limit: Duration,
    },
    /// It refused a statement.
    #[error("TAN0418: PostgreSQL could not {what}: {message} ({sqlstate})")]
    Sql {
        /// What was asked, in words.
        what: &'static str,
        /// Its message.
        message: String,
        /// Its five-letter code.
        sqlstate: String,
    },
    /// It answered something that we can't read.
    #[error("{}", wal::Error::Invalid(.0.clone()))]
    BadAnswer(String),
    /// A setting we wrote is not the one in force.
    #[error("TAN0420: parameter '{name}' is overridden: its value '{found}' is not the one that Tanist set")]
    Overridden {
        /// Which setting.
        name: &'static str,
        /// What is in force.
        found: String,
    },
    /// C-5: a walreceiver that does not go away.
    #[error(
        "TAN0421: the WAL receiver (pid {pid}) is still running {limit:?} after replication was disabled"
    )]
    AckPathStays {
        /// Which.
        pid: u32,
        /// How long we tried.
        limit: Duration,
    },
    /// C5: replay does not get there.
    #[error("TAN0422: WAL replay has stalled at {replayed} for {limit:?} and has not reached {needed}")]
    ReplayBehind {
        /// Where it is.
        replayed: Lsn,
        /// Where it must be.
        needed: Lsn,
        /// How long we waited.
        limit: Duration,
    },
    /// It is not a standby, so it can't be promoted.
    #[error("TAN0423: cannot promote PostgreSQL: the server is not in recovery")]
    NotInRecovery,
    /// The agent withdrew its permission in the last moment.
    #[error("TAN0424: the operation was canceled: {0}")]
    CalledOff(String),
    /// It stays in recovery.
    #[error("TAN0425: promotion timed out after {0:?}: PostgreSQL is still in recovery")]
    PromotionLate(Duration),
    /// C6: it opened another timeline than the one reserved.
    #[error(
        "TAN0426: PostgreSQL selected timeline {found}, but timeline {expected} is reserved for this term"
    )]
    WrongTimeline {
        /// What it opened.
        found: Timeline,
        /// What was reserved.
        expected: Timeline,
    },
    /// C6: its history file has no legal form.
    #[error("TAN0427: the history file of timeline {0} does not match the expected history")]
    WrongHistory(Timeline),
    /// A walsender that neither flushed L nor could be ended.
    #[error(
        "TAN0428: could not confirm the synchronous standbys: the WAL sender for {name} (pid {pid}) \
         neither passed {lsn} nor terminated within {limit:?}"
    )]
    BarrierStuck {
        /// Its `application_name`.
        name: String,
        /// Which process.
        pid: u32,
        /// L.
        lsn: Lsn,
        /// How long we waited.
        limit: Duration,
    },
    /// Too few standbys have flushed L.
    #[error("TAN0429: only {have} of {need} required standbys flushed WAL up to {lsn} within {limit:?}")]
    BarrierShort {
        /// How many did.
        have: usize,
        /// How many must.
        need: usize,
        /// L.
        lsn: Lsn,
        /// How long we waited.
        limit: Duration,
    },
}

impl Error {
    /// Whether the server refused to assign a transaction ID, to prevent wraparound.
    #[must_use]
    pub fn is_wraparound(&self) -> bool {
        matches!(self, Self::Sql { sqlstate, message, .. } if sqlstate == "54000" && message.contains("wraparound"))
    }

    /// Whether the data directory itself may be to blame, so that a new copy of it
    /// may be the cure. What a server or `pg_rewind` says is only known as text
    /// (always English, as we start them); in doubt the data is to blame.
    #[must_use]
    pub fn is_of_the_data(&self) -> bool {
        match self {
            Self::StartFailed(said) => !SURROUNDINGS.iter().any(|word| said.contains(word)),
            // It connects before it changes anything, and leaves a mess whatever ends it later.
            Self::ProgramFailed { program: "pg_rewind", why } => {
                !NOT_CONNECTED.iter().any(|w| why.contains(w))
            }
            Self::BadAnswer(_) | Self::ReplayBehind { .. } => true,
            Self::Os(_)
            | Self::NoPrograms { .. }
            | Self::UnsupportedVersion(_)
            | Self::WrongMajor { .. }
            | Self::WrongSystem { .. }
            | Self::DirectoryExists(_)
            | Self::FirstStart(_)
            | Self::ProgramFailed { .. }
            | Self::BadCopy(_)
            | Self::Archive { .. }
            | Self::TablespaceTaken { .. }
            | Self::NoRoom { .. }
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
            | Self::AckPathStays { .. }
            | Self::NotInRecovery
            | Self::CalledOff(_)
            | Self::PromotionLate(_)
            | Self::WrongTimeline { .. }
            | Self::WrongHistory(_)
            | Self::BarrierStuck { .. }
            | Self::BarrierShort { .. } => false,
        }
    }

    /// Whether this host's storage cannot take a new copy. That is found before the old copy is touched.
    #[must_use]
    pub fn is_of_the_storage(&self) -> bool {
        matches!(self, Self::NoRoom { .. } | Self::BadVolume { .. } | Self::TablespaceTaken { .. })
    }

    /// Wraps an I/O error with what was tried on which path.
    pub fn file(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let wrap = os::Error::file(operation, path);
        move |source| wrap(source).into()
    }
}

impl From<guard::client::Error> for Error {
    fn from(e: guard::client::Error) -> Self {
        Self::Guard { deed: e.request, why: e.why }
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

/// Words of PostgreSQL by which what surrounds the data is to blame, not the data:
/// the disk, rights, memory or the configuration.
const SURROUNDINGS: [&str; 13] = [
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

/// How libpq says that it got no connection: 14 and newer, and before.
const NOT_CONNECTED: [&str; 2] = ["connection to server at", "could not connect to server"];

#[cfg(test)]
mod tests;
