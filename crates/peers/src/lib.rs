//! Bytes between agents: mutual TLS, identity by certificate, framing.
//!
//! Each agent keeps one outgoing connection to every other one and says all it
//! has to say on it; what it hears comes in on the connections of the others.
//! Requests that want an answer use a connection of their own, so bulk bytes
//! never delay a heartbeat.
//!
//! Who watches where clients may go has a connection of its own as well, and a
//! proxy may do nothing else.
//!
//! A host that has no certificate yet may ask one question, with a token or, through [`unverified`], a
//! shared secret.
//!
//! Who speaks is read from the certificate, never from what is said.
//!
//! [`Peers`] owns the listeners and the outgoing connections: it sends [`Frame`]s and delivers each received one
//! as an [`IncomingMessage`]. It hands watchers to [`Subscribers`] (whose client is [`subscribe`]) and joining hosts to
//! [`enrollment`]. All of them take their TLS settings from an [`Identity`], which is built from [`certs`] and the
//! trusted [`TrustStore`].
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
pub use identity::{Identity, Principal};
pub use signatures::signature_algorithms;
pub use subscribers::{Subscriber, Subscribers};
pub use subscription::subscribe;
pub use transport::{IncomingMessage, Peers, PeersConfig, VerifierConnection, ask_verifier, relay};
pub use trust_store::{CaFingerprint, TrustStore, TrustStoreEntry};
