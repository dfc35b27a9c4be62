//! What can go wrong between agents.

use std::path::{Path, PathBuf};

use rustls::{AlertDescription, CertificateError as Bad, Error as Tls};

/// Why a word could not be sent or believed.
#[derive(Debug, thiserror::Error)]
pub enum PeersError {
    /// A certificate or key file.
    #[error(
        "TAN0301: could not load file '{path}': {why}. Check that it exists, is readable by this \
         user and is in PEM format"
    )]
    File {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The TLS library refused the material.
    #[error(
        "TAN0302: invalid TLS certificate or key on this host: {0}. Issue new ones from the cluster's CA"
    )]
    Material(String),
    /// The address can't be listened on.
    #[error(
        "TAN0303: could not listen for other agents on {address}: {why}. Check that no other agent \
         is running and that the address belongs to this host"
    )]
    Listen {
        /// Where.
        address: String,
        /// What the system said.
        why: String,
    },
    /// Nobody there, or not one of us.
    #[error("TAN0304: the agent at {address} is unreachable: {why}")]
    Unreachable {
        /// Where.
        address: String,
        /// Why.
        why: String,
    },
    /// Bytes that are no frame.
    #[error("TAN0305: rejected a message from a peer: {0}")]
    BadFrame(&'static str),
    /// It did not answer in time.
    #[error("TAN0306: timed out waiting for the agent at {0}")]
    Timeout(String),
    /// A certificate has expired: ours, or that of who is there.
    #[error(
        "TAN0307: the certificate of {whose} has expired. An agent that has the CA key renews its \
         certificate automatically; otherwise run 'tanist member add NAME', then 'tanist join \
         --renew' on that host"
    )]
    Expired {
        /// Whose.
        whose: String,
    },
    /// Signed by nobody whom we believe, or the other way round.
    #[error(
        "TAN0308: {who} has a certificate from an untrusted CA: it belongs to another cluster, or \
         was unreachable during a CA rotation. In the latter case, run 'tanist member add NAME', \
         then 'tanist join --renew' on that host"
    )]
    OtherAuthority {
        /// Who.
        who: String,
    },
}

/// What a handshake with `peer` failed of. Both ends notice: one sees the certificate, the
/// other is told by an alert.
pub(crate) fn of_handshake(peer: &str, why: std::io::Error) -> PeersError {
    let tls = why.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>());
    let (theirs, ours) = (|| format!("the host at {peer}"), || format!("this host, according to {peer},"));
    match tls {
        Some(Tls::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. })) => {
            PeersError::Expired { whose: theirs() }
        }
        Some(Tls::AlertReceived(AlertDescription::CertificateExpired)) => {
            PeersError::Expired { whose: ours() }
        }
        Some(Tls::InvalidCertificate(Bad::UnknownIssuer | Bad::BadSignature)) => {
            PeersError::OtherAuthority { who: theirs() }
        }
        Some(Tls::AlertReceived(AlertDescription::UnknownCA)) => PeersError::OtherAuthority { who: ours() },
        // Not ours to list: it is the library's.
        _ => unreachable_at(peer, why),
    }
}

pub(crate) fn unreachable_at(address: &str, why: impl ToString) -> PeersError {
    PeersError::Unreachable { address: address.to_string(), why: why.to_string() }
}

pub(crate) fn file_error(path: &Path, why: impl ToString) -> PeersError {
    PeersError::File { path: path.to_owned(), why: why.to_string() }
}

pub(crate) fn material_error(why: impl ToString) -> PeersError {
    PeersError::Material(why.to_string())
}
