//! The errors that keep an agent from starting.

use std::path::PathBuf;

use cluster::NodeId;
use peers::Principal;

use super::durable_state;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] host_config::ConfigError),
    #[error(transparent)]
    Peers(#[from] peers::PeersError),
    #[error(transparent)]
    Postgres(#[from] postgres::Error),
    #[error(transparent)]
    ElectionState(#[from] durable_state::DurableStateError),
    #[error(
        "TAN0608: could not listen on API address {address}: {why}. Check listen.api, and that no \
         other agent is using the port"
    )]
    Listen { address: String, why: String },
    #[error(
        "TAN0609: could not use token file '{path}': {why}. The file must contain the cluster's API \
         token and have mode 0600"
    )]
    Token { path: String, why: String },
    #[error("{0}")]
    Store(String),
    #[error(
        "TAN0605: certificate '{path}' was issued to {found}, but this host is configured as \
         '{name}'. Nothing was started"
    )]
    OtherNode { path: String, found: Principal, name: NodeId },
    #[error(
        "TAN0606: the cluster's passwords are missing from '{0}'. Copy that directory from another \
         member, with file mode 0600"
    )]
    NoSecrets(PathBuf),
    #[error(
        "TAN0607: this host is not a cluster member and has neither a bootstrap file nor a join \
         address. Set 'join' to the address of another agent"
    )]
    NoJoinAddress,
}

impl From<os::Error> for StartError {
    fn from(e: os::Error) -> Self {
        Self::Postgres(e.into())
    }
}

impl From<guard::client::Error> for StartError {
    fn from(e: guard::client::Error) -> Self {
        Self::Postgres(e.into())
    }
}
