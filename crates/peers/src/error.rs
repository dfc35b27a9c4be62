//! What can go wrong between agents.

use std::path::{Path, PathBuf};

use rustls::{AlertDescription, CertificateError as Bad, Error as Tls};

/// Why a word could not be sent or believed.
#[derive(Debug, thiserror::Error)]
pub enum PeersError {
    /// A certificate or key file.
    #[error(
        "TAN0301: the file '{path}' can't be used: {why}. Check that it exists, is readable by this user and is a PEM file"
    )]
    File {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The TLS library refused the material.
    #[error(
        "TAN0302: the certificates of this node can't be used together: {0}. Make new ones from the cluster's CA"
    )]
    Material(String),
    /// The address can't be listened on.
    #[error(
        "TAN0303: can't listen for other agents on {address}: {why}. Is another agent running, or is the address not this host's?"
    )]
    Listen {
        /// Where.
        address: String,
        /// What the system said.
        why: String,
    },
    /// Nobody there, or not one of us.
    #[error("TAN0304: the agent at {address} can't be reached: {why}")]
    Unreachable {
        /// Where.
        address: String,
        /// Why.
        why: String,
    },
    /// Bytes that are no frame.
    #[error("TAN0305: an agent sent something that is no message: {0}")]
    BadFrame(&'static str),
    /// It did not answer in time.
    #[error("TAN0306: the agent at {0} did not answer in time")]
    Timeout(String),
    /// A certificate has expired: ours, or that of who is there.
    #[error(
        "TAN0307: the certificate of {whose} has expired, so nobody believes it. Its agent renews it by itself where it can sign; else give that host a new one: 'tanist member add NAME', then 'tanist join --renew' there"
    )]
    Expired {
        /// Whose.
        whose: String,
    },
    /// Signed by nobody whom we believe, or the other way round.
    #[error(
        "TAN0308: {who} has a certificate of another authority: it belongs to another cluster, or was away while the authority was replaced. In the latter case 'tanist member add NAME' and 'tanist join --renew' give it a new one"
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
    let (theirs, ours) = (|| format!("the host at {peer}"), || format!("this host, as {peer} says,"));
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
