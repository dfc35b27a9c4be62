//! Why a local cluster could not be created, started or changed.

use std::path::Path;
use std::time::Duration;

/// Why a local cluster could not be had.
#[derive(Debug, thiserror::Error)]
pub enum PlaygroundError {
    /// No PostgreSQL.
    #[error(
        "TAN0701: no PostgreSQL was found in the usual places. Install it ('make demo' does), or say where it is with --pg-bin DIR"
    )]
    NoPostgres,
    /// A wrong number.
    #[error("TAN0702: a local cluster has 1 to 7 nodes, not {0}")]
    Nodes(u16),
    /// The file system.
    #[error("TAN0703: the folder '{path}' can't be used: {why}. Name another with --dir DIR")]
    Folder {
        /// Which.
        path: String,
        /// Why.
        why: String,
    },
    /// No such cluster here.
    #[error("TAN0704: there is no local cluster in '{0}'. 'tanist playground up --dir DIR' makes one")]
    None(String),
    /// It did not become whole.
    #[error(
        "TAN0705: the cluster was not whole after {waited:?}: {why}. Its logs are in {dir}/NODE/tanist.log"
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
    #[error("TAN0706: what the nodes need could not be made: {0}")]
    Material(String),
    /// No network of its own for each node.
    #[error(
        "TAN0712: the nodes can't be put into network namespaces of their own: {0}. Run it as root with iproute2 installed, or leave --isolate away"
    )]
    Network(String),
    /// No disk of its own for a node.
    #[error(
        "TAN0717: a disk for one node alone could not be made or broken: {0}. It takes root, mkfs.ext4, mount and fsfreeze"
    )]
    Disk(String),
    /// Nobody there to keep its state.
    #[error("TAN0719: {0}. Nothing was written; start that etcd, or name another with --store etcd=URL")]
    Etcd(String),
    /// Somebody else's folder.
    #[error(
        "TAN0713: the folder '{0}' is not empty and holds no local cluster. Nothing was written; name an empty or a new one with --dir DIR"
    )]
    NotEmpty(String),
    /// A port that somebody listens on, or that is none.
    #[error(
        "TAN0714: a port can't be had: {0}. Nothing was written; name others with --base-port, 0 takes free ones"
    )]
    Port(String),
    /// It is there, and is not what was asked for.
    #[error(
        "TAN0715: the local cluster in '{dir}' is another than was asked for: {how}. Nothing was started; leave the flag away to start it as it is, or make another with --dir DIR"
    )]
    Differs {
        /// Which.
        dir: String,
        /// In what.
        how: String,
    },
    /// No such node.
    #[error("TAN0707: there is no node '{0}' in this local cluster")]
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
