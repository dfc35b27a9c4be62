//! Why a local cluster could not be created, started or changed.

use std::path::Path;
use std::time::Duration;

/// Why a local cluster could not be had.
#[derive(Debug, thiserror::Error)]
pub enum PlaygroundError {
    /// No PostgreSQL.
    #[error(
        "TAN0701: could not find a PostgreSQL installation. Install PostgreSQL ('make demo' does so), or \
         specify its bin directory with --pg-bin DIR"
    )]
    NoPostgres,
    /// A wrong number.
    #[error("TAN0702: invalid number of members {0}: a local cluster must have 1 to 7")]
    Nodes(u16),
    /// The file system.
    #[error("TAN0703: could not use directory '{path}': {why}. Specify another with --dir DIR")]
    Folder {
        /// Which.
        path: String,
        /// Why.
        why: String,
    },
    /// No such cluster here.
    #[error("TAN0704: no local cluster exists in '{0}'. Create one with 'tanist playground up --dir DIR'")]
    None(String),
    /// It did not become whole.
    #[error(
        "TAN0705: the cluster did not become healthy within {waited:?}: {why}. See the logs in \
         {dir}/NODE/tanist.log"
    )]
    Unhealthy {
        /// How long.
        waited: Duration,
        /// What was missing.
        why: String,
        /// Where.
        dir: String,
    },
    /// Certificates, passwords.
    #[error("TAN0706: could not provision the local cluster: {0}")]
    Material(String),
    /// No network of its own for each node.
    #[error(
        "TAN0712: could not set up network namespaces: {0}. Run as root with iproute2 installed, or omit \
         --isolate"
    )]
    Network(String),
    /// No disk of its own for a node.
    #[error(
        "TAN0717: could not create a member's test disk or inject a disk fault: {0}. This requires root, \
         mkfs.ext4, mount and fsfreeze"
    )]
    Disk(String),
    /// Nobody there to keep its state.
    #[error("TAN0719: {0}. Nothing was written. Start etcd, or specify another with --store etcd=URL")]
    Etcd(String),
    /// Somebody else's folder.
    #[error(
        "TAN0713: directory '{0}' is not empty and contains no local cluster. Nothing was written. Specify \
         an empty or new directory with --dir DIR"
    )]
    NotEmpty(String),
    /// A port that somebody listens on, or that is none.
    #[error(
        "TAN0714: could not allocate a port: {0}. Nothing was written. Choose other ports with --base-port \
         (0 selects free ports)"
    )]
    Port(String),
    /// It is there, and is not what was asked for.
    #[error(
        "TAN0715: the local cluster in '{dir}' does not match the given options: {how}. Nothing was \
         started. Omit the option to start the existing cluster, or create another with --dir DIR"
    )]
    Differs {
        /// Which.
        dir: String,
        /// In what.
        how: String,
    },
    /// No such node.
    #[error("TAN0707: member '{0}' does not exist in this local cluster")]
    NoNode(String),
}

/// Wraps an I/O error with the path that it concerns.
pub fn dir_error(path: &Path) -> impl FnOnce(std::io::Error) -> PlaygroundError {
    let path = path.display().to_string();
    move |e| PlaygroundError::Folder { path, why: e.to_string() }
}

pub(crate) fn material(why: impl std::fmt::Display) -> PlaygroundError {
    PlaygroundError::Material(why.to_string())
}
