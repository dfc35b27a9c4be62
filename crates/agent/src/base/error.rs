//! The errors that keep an agent from starting.

use std::path::PathBuf;

use cluster::NodeId;
use peers::Principal;

use super::durable_state;

/// Why an agent can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Certificates, addresses.
    #[error(transparent)]
    Peers(#[from] peers::PeersError),
    /// The server's side.
    #[error(transparent)]
    Postgres(#[from] postgres::Error),
    /// The promises.
    #[error(transparent)]
    Vows(#[from] durable_state::DurableStateError),
    /// The API cannot listen.
    #[error("TAN0608: the API can't listen on {address}: {why}. Is another agent running there?")]
    Listen {
        /// Where.
        address: String,
        /// What the system said.
        why: String,
    },
    /// The API's token file is unusable.
    #[error(
        "TAN0609: the token file '{path}' can't be used: {why}. It must hold the token for changing verbs, mode 0600"
    )]
    Token {
        /// Which file.
        path: String,
        /// What is wrong.
        why: String,
    },
    /// The store.
    #[error("{0}")]
    Store(String),
    /// The certificate is another node's.
    #[error(
        "TAN0605: the certificate in '{path}' is of {found}, and this host is configured as '{name}'. Nothing was started"
    )]
    OtherNode {
        /// The certificate.
        path: String,
        /// Whose it is.
        found: Principal,
        /// Ours.
        name: NodeId,
    },
    /// The passwords are missing.
    #[error(
        "TAN0606: the cluster's passwords are not in '{0}'. Copy that folder from another member, mode 0600"
    )]
    NoSecrets(PathBuf),
    /// Nobody to ask for a seat.
    #[error(
        "TAN0607: this node has no seat yet, no bootstrap file and nobody to ask: set 'join' to another agent's address"
    )]
    NobodyToAsk,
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
