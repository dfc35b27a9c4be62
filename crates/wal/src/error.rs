//! Errors of reading and storing WAL.

use std::io;
use std::path::PathBuf;

use cluster::Lsn;

use crate::control_file::ControlError;
use crate::history::HistoryError;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Any error of this crate as it is reported to operators, classified by whether the host or the data is at
/// fault.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The system refused an operation, which says nothing about the data.
    #[error(transparent)]
    Os(#[from] os::Error),
    /// WAL is missing, damaged or not what was expected.
    #[error("TAN0419: invalid data from PostgreSQL: {0}")]
    Invalid(String),
}

impl Error {
    pub(crate) fn file(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let wrap = os::Error::file(operation, path);
        move |source| wrap(source).into()
    }
}

/// Why the end of the log can't be told. Whoever meets one has no position: it
/// may promise, and it discovers nothing.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A file or directory could not be read. It may hold acknowledged commits.
    #[error("could not read {}: {source}", path.display())]
    Read {
        /// Which.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// What was found could not be made durable.
    #[error("could not fsync {}: {source}", path.display())]
    Sync {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file could not be written or moved.
    #[error("could not {operation} {}: {source}", path.display())]
    Write {
        /// What was tried, as a verb.
        operation: &'static str,
        /// On which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// No control file to go by.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// No history to go by.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// There is no whole record where there must be one.
    #[error("no complete WAL record at the recovery start point {0}")]
    NoRecord(Lsn),
    /// The log ends before a place that this server is known to have reached.
    #[error("the WAL ends at {end}, but this server previously reached {known}")]
    EndsEarly {
        /// End of the last whole record.
        end: Lsn,
        /// What the control file or the server says.
        known: Lsn,
    },
    /// Asked for bytes that are not here.
    #[error("WAL at {from} has been removed or has not been received yet")]
    Gone {
        /// First byte that is missing.
        from: Lsn,
    },
    /// Handed bytes that fit nowhere.
    #[error("could not store WAL at {at}: {why}")]
    Misplaced {
        /// Where they should go.
        at: Lsn,
        /// Why they can't.
        why: &'static str,
    },
}

impl WalError {
    pub(crate) fn read(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Read { path, source }
    }

    pub(crate) fn sync(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Sync { path, source }
    }

    pub(crate) fn write(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Write { operation, path, source }
    }
}

/// What reading the log, the control file and histories can say: that the system would
/// not let us (a full or failing disk, rights, descriptors) says nothing about the data.
/// That a file is missing, or what is in it, does.
fn classify(code: &'static str, operation: &'static str, path: PathBuf, source: io::Error) -> Error {
    use std::io::ErrorKind::{InvalidData, IsADirectory, NotADirectory, NotFound, UnexpectedEof};
    if [InvalidData, IsADirectory, NotADirectory, NotFound, UnexpectedEof].contains(&source.kind()) {
        return Error::Invalid(format!("{code}: could not {operation} {}: {source}", path.display()));
    }
    Error::file(operation, path)(source)
}

impl From<WalError> for Error {
    fn from(e: WalError) -> Self {
        match e {
            WalError::Read { path, source } => classify("TAN0450", "read", path, source),
            WalError::Sync { path, source } => classify("TAN0451", "fsync", path, source),
            WalError::Write { operation, path, source } => classify("TAN0458", operation, path, source),
            WalError::Control(e) => e.into(),
            WalError::History(e) => e.into(),
            WalError::NoRecord(_) => Self::Invalid(format!("TAN0454: {e}")),
            WalError::EndsEarly { .. } => Self::Invalid(format!("TAN0455: {e}")),
            WalError::Gone { .. } => Self::Invalid(format!("TAN0459: {e}")),
            WalError::Misplaced { .. } => Self::Invalid(format!("TAN0460: {e}")),
        }
    }
}

impl From<ControlError> for Error {
    fn from(e: ControlError) -> Self {
        match e {
            ControlError::Read { path, source } => classify("TAN0450", "read", path, source),
            ControlError::Damaged(_) => Self::Invalid(format!("TAN0452: {e}")),
            ControlError::Version(_) => Self::Invalid(format!("TAN0453: {e}")),
        }
    }
}

impl From<HistoryError> for Error {
    fn from(e: HistoryError) -> Self {
        match e {
            HistoryError::File { operation, path, source } => classify("TAN0450", operation, path, source),
            HistoryError::NotDurable(e) => e.into(),
            HistoryError::Damaged { .. } => Self::Invalid(format!("TAN0456: {e}")),
            HistoryError::Unexpected { .. } => Self::Invalid(format!("TAN0457: {e}")),
        }
    }
}
