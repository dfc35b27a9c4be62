//! Requests to seeds, and the mutual proof of a shared secret that authenticates them.
//!
//! A message is an HMAC-SHA-256 followed by JSON. The MAC covers the direction, the TLS session and the JSON, so
//! a message cannot be replayed, relayed or reflected. The secret is never sent, and a request contains nothing
//! confidential. A request with a wrong MAC gets an empty response.

use std::path::{Path, PathBuf};

use api::settings::proxy::ProxySettings;
use bytes::Bytes;
use cluster::state::StoreId;
use cluster::{NodeId, Term};
use failover::founding::{Applicant, Declaration, PledgeRequest};
use hmac::{Hmac, KeyInit as _, Mac};
use host_config::HostConfig;
use peers::enrollment::ChannelBinding;
use peers::{PeersError, unverified};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::AdmitRequest;

const SECRET_BYTES_MIN: usize = 16;
const MAC_BYTES: usize = 32;
const REQUEST: &[u8] = b"tanist request\0";
const RESPONSE: &[u8] = b"tanist response\0";

/// A request to a seed host. Each response is a `Result` whose error is a message.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SeedRequest {
    /// Asks for the seed's state, and optionally for its pledge to let only the requester create the cluster.
    /// Returns an `Applicant`, or `None` if the seed is already a member.
    Query(Option<PledgeRequest>),
    /// Tells a seed not to create a cluster, because a non-seed member already has data. The response is the
    /// same as for `Query`.
    Objection { cluster: String, name: NodeId },
    /// Requests admission as a member. Returns an `AdmitGrant`.
    Admit {
        applicant: Box<Applicant>,
        request: Box<AdmitRequest>,
        /// All major versions of PostgreSQL that the host has.
        #[serde(default)]
        majors: Vec<u32>,
    },
    /// Enrolls a standalone proxy with this certificate request. Returns a `ProxyGrant`.
    Proxy { cluster: String, name: NodeId, request: String },
    /// Asks for what a client of the HTTP API needs. Returns an `ApiGrant`.
    Api { cluster: String },
}

/// The credentials for the HTTP API. The member secret gives access to them in any case, by admission.
#[derive(Serialize, Deserialize)]
pub struct ApiGrant {
    pub token: String,
    pub authorities: String,
}

/// The credentials and settings that a proxy receives when it enrolls. The proxy secret gives access to
/// nothing else.
#[derive(Serialize, Deserialize)]
pub struct ProxyGrant {
    pub certificate: String,
    pub authorities: String,
    pub settings: ProxySettings,
    /// False if the answering member has no quorum, in which case `settings` may be stale.
    pub is_current: bool,
    /// The cluster's state store and term. Earlier releases do not send them.
    #[serde(default)]
    pub position: Option<(StoreId, Term)>,
}

#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("{0}")]
    Unreachable(String),
    #[error("it has a different secret, or none")]
    WrongSecret,
    /// A message with an error code.
    #[error("{0}")]
    Refused(String),
}

#[derive(PartialEq, Eq)]
pub struct SharedSecret(Vec<u8>);

impl SharedSecret {
    /// Reads the secret from `file`. Callers do so at each use, so that it can be replaced without a restart.
    pub fn read(file: &Path) -> Result<Self, String> {
        let unusable = |why: String| {
            format!(
                "TAN0061: could not use secret file '{}': {why}. Create it with 'openssl rand -hex 32' and copy \
                 it to every host",
                file.display()
            )
        };
        let bytes = text_file::read_bytes(file, text_file::BYTES_MAX).map_err(|e| unusable(e.to_string()))?;
        let secret = bytes.trim_ascii();
        if secret.len() < SECRET_BYTES_MIN {
            return Err(unusable(format!("it is shorter than {SECRET_BYTES_MIN} bytes")));
        }
        Ok(Self(secret.to_vec()))
    }

    fn mac(&self, direction: &[u8], binding: &ChannelBinding, body: &[u8]) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC accepts a key of any length");
        mac.chain_update(direction).chain_update(binding).chain_update(body)
    }

    fn sign(&self, direction: &[u8], binding: &ChannelBinding, value: &impl Serialize) -> Vec<u8> {
        let body = serde_json::to_vec(value).unwrap_or_default();
        self.mac(direction, binding, &body).finalize().into_bytes().into_iter().chain(body).collect()
    }

    fn verify<'a>(&self, direction: &[u8], binding: &ChannelBinding, message: &'a [u8]) -> Option<&'a [u8]> {
        let (mac, body) = message.split_at_checked(MAC_BYTES)?;
        self.mac(direction, binding, body).verify_slice(mac).is_ok().then_some(body)
    }
}

impl SeedRequest {
    fn secret_file<'a>(&self, config: &'a HostConfig) -> Option<&'a PathBuf> {
        match self {
            Self::Query(_) | Self::Objection { .. } | Self::Admit { .. } | Self::Api { .. } => {
                config.secret_file.as_ref()
            }
            Self::Proxy { .. } => config.proxy_secret_file.as_ref(),
        }
    }

    pub async fn send<T: DeserializeOwned>(&self, config: &HostConfig, seed: &str) -> Result<T, AskError> {
        let file = self.secret_file(config).ok_or(AskError::WrongSecret)?;
        let secret = SharedSecret::read(file).map_err(AskError::Refused)?;
        let (binding, response) =
            match unverified::ask(seed, |binding| secret.sign(REQUEST, binding, self)).await {
                Ok(answered) => answered,
                Err(PeersError::Unreachable { why, .. }) => return Err(AskError::Unreachable(why)),
                Err(PeersError::Timeout(_)) => return Err(AskError::Unreachable("timed out".into())),
                Err(why) => return Err(AskError::Unreachable(why.to_string())),
            };
        let body = secret.verify(RESPONSE, &binding, &response).ok_or(AskError::WrongSecret)?;
        // The parser's message might quote a credential.
        let unreadable = |_| AskError::Unreachable("this version cannot parse its response".into());
        serde_json::from_slice::<Result<T, String>>(body).map_err(unreadable)?.map_err(AskError::Refused)
    }
}

/// A request that was authenticated with the shared secret required for its kind.
pub struct ProvenRequest {
    pub request: SeedRequest,
    secret: SharedSecret,
    binding: ChannelBinding,
}

impl ProvenRequest {
    pub fn verify(config: &HostConfig, binding: ChannelBinding, message: &[u8]) -> Option<Self> {
        let request: SeedRequest = serde_json::from_slice(message.get(MAC_BYTES..)?).ok()?;
        let secret = SharedSecret::read(request.secret_file(config)?).ok()?;
        secret.verify(REQUEST, &binding, message)?;
        Some(Self { request, secret, binding })
    }

    pub fn respond<T: Serialize>(&self, response: &Result<T, String>) -> Bytes {
        self.secret.sign(RESPONSE, &self.binding, response).into()
    }
}

/// The configuration on which all hosts must agree. `major` is this host's PostgreSQL major version.
pub fn declaration(config: &HostConfig, major: Option<u32>) -> Declaration {
    let (cluster, seeds) = (config.cluster.clone(), config.seeds.clone());
    Declaration { cluster, seeds, uses_etcd: config.etcd().is_some(), major }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_is_bound_to_secret_direction_session_and_body() {
        let secret = SharedSecret(b"one".to_vec());
        let mut message = secret.sign(REQUEST, &[1; 32], &7);
        assert_eq!(secret.verify(REQUEST, &[1; 32], &message), Some(b"7".as_slice()));
        assert_eq!(SharedSecret(b"two".to_vec()).verify(REQUEST, &[1; 32], &message), None);
        assert_eq!(secret.verify(RESPONSE, &[1; 32], &message), None);
        assert_eq!(secret.verify(REQUEST, &[2; 32], &message), None);
        assert_eq!(secret.verify(REQUEST, &[1; 32], b""), None);
        message.push(b'0');
        assert_eq!(secret.verify(REQUEST, &[1; 32], &message), None);
    }
}
