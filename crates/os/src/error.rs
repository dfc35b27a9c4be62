//! Errors of the operating system.

use std::path::PathBuf;

/// The result of an operation on files or users.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on files or users failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read, written or made durable.
    #[error("TAN0401: could not {operation} {}: {source}", path.display())]
    File {
        /// What was tried, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The user that PostgreSQL should run as does not exist.
    #[error("TAN0407: PostgreSQL cannot run as root, and system user '{0}' does not exist")]
    NoUser(String),
}

impl Error {
    /// Wraps an I/O error with the operation and its path.
    pub fn file(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.into();
        move |source| Error::File { operation, path, source }
    }
}
