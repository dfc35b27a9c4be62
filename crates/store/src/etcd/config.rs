//! The settings of the connection to etcd.

use std::path::PathBuf;

/// Where etcd is, and as whom we come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdOptions {
    /// `http://host:port` or `https://host:port`, at least one.
    pub endpoints: Vec<String>,
    /// What the keys of all clusters begin with that share this etcd.
    pub prefix: String,
    /// Name of etcd's user, and the file with its password.
    pub user: Option<(String, PathBuf)>,
    /// The authority of etcd's certificates, PEM.
    pub ca: Option<PathBuf>,
    /// Our certificate for etcd and its key, PEM.
    pub identity: Option<(PathBuf, PathBuf)>,
}
