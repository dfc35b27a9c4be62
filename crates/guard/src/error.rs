//! Errors that keep the guard from starting.

use std::path::PathBuf;

/// Why there is no guard.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// There is one already.
    #[error(
        "TAN0502: another guard (pid {pid}) is already running in {}. Nothing was started or \
         stopped; use only one 'tanist run' per member", dir.display()
    )]
    Taken {
        /// Of which directory.
        dir: PathBuf,
        /// Who.
        pid: String,
    },
    /// A file of its own.
    #[error("TAN0504: the guard could not access {}: {why}. Nothing was started", path.display())]
    Unusable {
        /// Which.
        path: PathBuf,
        /// What the system said.
        why: String,
    },
    /// The virtual address.
    #[error("TAN0520: cannot use the virtual IP on this host: {0}. Nothing was started")]
    Address(String),
}
