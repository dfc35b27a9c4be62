//! The transport between agents: framed messages over mutual TLS.
//!
//! Each agent sends on one outgoing connection to each other agent, and receives on its incoming connections.
//! Requests and subscriptions use separate connections, so bulk data never delays a heartbeat. A sender is
//! always identified by its certificate, never by a message. A host without a certificate may send one join
//! request, with a token or, through [`unverified`], a shared secret.
//!
//! [`Peers`] owns the listeners and the outgoing connections: it sends [`Frame`]s and delivers each received
//! one as an [`IncomingMessage`]. It passes subscriptions to [`Subscribers`] (whose client is [`subscribe`])
//! and joining hosts to [`enrollment`]. All of them take their TLS settings from an [`Identity`], which is
//! built from [`certs`] and the [`TrustStore`].
#![forbid(unsafe_code)]

mod admission;
pub mod certs;
pub mod clock;
mod connection;
mod dial;
pub mod dns;
pub mod enrollment;
mod error;
pub mod frame;
pub mod identity;
pub mod metered;
mod resolver;
mod server_ca;
mod signatures;
pub mod subscribers;
pub mod subscription;
mod throttled_log;
mod transport;
mod trust_store;
pub mod unverified;

pub use admission::{Admission, ConnectionPermit};
pub use dial::TlsStream;
pub use enrollment::PendingJoin;
pub use error::PeersError;
pub use frame::{Frame, FrameKind};
pub use identity::client_ca::ClientAuthorities;
pub use identity::expiry::{Contents, Expiry};
pub use identity::{Identity, Principal};
pub use signatures::signature_algorithms;
pub use subscribers::{Subscriber, Subscribers};
pub use subscription::subscribe;
pub use transport::bulk::BulkConnection;
pub use transport::{IncomingMessage, Peers, PeersConfig, VerifierConnection, ask_verifier, relay};
pub use trust_store::{CaFingerprint, TrustStore, TrustStoreEntry};
