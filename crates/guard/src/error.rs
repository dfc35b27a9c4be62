//! Errors that keep the guard from starting.

use std::path::PathBuf;

/// Why there is no guard.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// There is one already.
    #[error(
        "TAN0502: another guard (pid {pid}) runs on {}. Nothing was started or stopped; one 'tanist run' is enough for a node", dir.display()
    )]
    Taken {
        /// Of which directory.
        dir: PathBuf,
        /// Who.
        pid: String,
    },
    /// A file of its own.
    #[error("TAN0504: the guard can't use {}: {why}. Nothing was started", path.display())]
    Unusable {
        /// Which.
        path: PathBuf,
        /// What the system said.
        why: String,
    },
    /// The virtual address.
    #[error("TAN0520: this host can't hold the virtual address: {0}. Nothing was started")]
    Address(String),
}
