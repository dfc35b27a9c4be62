//! Why a local cluster could not be created, started or changed.

use std::path::Path;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub enum PlaygroundError {
    #[error(
        "TAN0701: could not find a PostgreSQL installation. Install PostgreSQL ('make demo' does so), or \
         specify its bin directory with --pg-bin DIR"
    )]
    NoPostgres,
    #[error("TAN0702: invalid number of members {0}: a local cluster must have 1 to 9")]
    Nodes(u16),
    #[error("TAN0703: could not use directory '{path}': {why}. Specify another with --dir DIR")]
    Directory { path: String, why: String },
    #[error("TAN0704: no local cluster exists in '{0}'. Create one with 'tanist playground up --dir DIR'")]
    None(String),
    #[error(
        "TAN0705: the cluster did not become healthy within {waited:?}: {why}. See the logs in \
         {dir}/NODE/tanist.log"
    )]
    Unhealthy { waited: Duration, why: String, dir: String },
    /// Certificates, passwords or other prerequisites could not be prepared.
    #[error("TAN0706: could not provision the local cluster: {0}")]
    Material(String),
    #[error(
        "TAN0712: could not set up network namespaces: {0}. Run as root with iproute2 installed, or omit \
         --isolate"
    )]
    Network(String),
    #[error(
        "TAN0717: could not create a member's test disk or inject a disk fault: {0}. This requires root, \
         mkfs.ext4, mount and fsfreeze"
    )]
    Disk(String),
    #[error("TAN0719: {0}. Nothing was written. Start etcd, or specify another with --store etcd=URL")]
    Etcd(String),
    #[error(
        "TAN0713: directory '{0}' is not empty and contains no local cluster. Nothing was written. Specify \
         an empty or new directory with --dir DIR"
    )]
    NotEmpty(String),
    #[error(
        "TAN0714: could not allocate a port: {0}. Nothing was written. Choose other ports with --base-port \
         (0 selects free ports)"
    )]
    Port(String),
    #[error(
        "TAN0715: the local cluster in '{dir}' does not match the given options: {how}. Nothing was \
         started. Omit the option to start the existing cluster, or create another with --dir DIR"
    )]
    Differs { dir: String, how: String },
    #[error("TAN0707: member '{0}' does not exist in this local cluster")]
    NoNode(String),
}

/// Wraps an I/O error with the path that it concerns.
pub fn dir_error(path: &Path) -> impl FnOnce(std::io::Error) -> PlaygroundError {
    let path = path.display().to_string();
    move |e| PlaygroundError::Directory { path, why: e.to_string() }
}

pub(crate) fn material(why: impl std::fmt::Display) -> PlaygroundError {
    PlaygroundError::Material(why.to_string())
}
