//! Identifies the sender of a request by its token or its dashboard session.

use std::sync::Arc;

use api::endpoints::AccessRole;
use axum::http::{HeaderMap, header};
use cluster::ClusterState;
use cluster::policy::token::{ApiToken, TokenRole};
use sha2::{Digest, Sha256};
use store::Store;
use subtle::ConstantTimeEq;

use super::cookie;
use agent::base::clock;
use agent::base::digest::sha256;
use agent::security::secrets::SecretStore;

/// The holder of a token that can open a dashboard session.
#[derive(Clone, derive_more::Display)]
pub enum Caller {
    #[display("the cluster's token")]
    Cluster,
    #[display("token {_0}")]
    Named(String, ApiToken),
}

impl Caller {
    pub fn role(&self) -> AccessRole {
        let Self::Named(_, token) = self else { return AccessRole::Admin };
        match token.role {
            TokenRole::Read => AccessRole::Reader,
            TokenRole::Operate => AccessRole::Operator,
            TokenRole::Admin => AccessRole::Admin,
        }
    }

    /// Whether the token has neither expired nor been revoked in `state`.
    pub fn is_valid_in(&self, state: &ClusterState) -> bool {
        let Self::Named(name, token) = self else { return true };
        state.tokens.get(name) == Some(token) && !token.has_expired(clock::unix_ms())
    }
}

pub struct Session {
    pub caller: Caller,
    pub until_ms: u64,
    pub key: [u8; 32],
}

/// The tokens that this agent knows.
#[derive(Clone)]
pub struct Tokens {
    pub secrets: Arc<SecretStore>,
    pub store: Store,
}

impl Tokens {
    pub fn identify(&self, given: &str) -> Option<Caller> {
        if is_token(&self.secrets.tokens(), given) {
            return Some(Caller::Cluster);
        }
        let (state, hash) = (self.store.state(), sha256(given.trim().as_bytes()));
        let (name, token) = state.tokens.iter().find(|(_, token)| token.sha256 == hash)?;
        Some(Caller::Named(name.clone(), token.clone())).filter(|caller| caller.is_valid_in(&state))
    }

    /// The keys that sign the caller's cookies. During a rotation there are two, and the active one comes first.
    ///
    /// That of a named token also depends on the cluster's token, so that a copy of the state cannot forge a session.
    pub fn session_keys(&self, caller: &Caller) -> Vec<[u8; 32]> {
        let keys = self.secrets.tokens().into_iter();
        let Caller::Named(_, token) = caller else { return keys.collect() };
        keys.map(|key| Sha256::new().chain_update(key).chain_update(&token.sha256).finalize().into())
            .collect()
    }

    /// The valid sessions among the cookies in `headers`.
    pub fn sessions(&self, headers: &HeaderMap) -> Vec<Session> {
        if !headers.contains_key(header::COOKIE) {
            return Vec::new();
        }
        let (state, mut found) = (self.store.state(), Vec::new());
        let named = state.tokens.iter().map(|(name, token)| Caller::Named(name.clone(), token.clone()));
        for caller in [Caller::Cluster].into_iter().chain(named).filter(|caller| caller.is_valid_in(&state)) {
            for key in self.session_keys(&caller) {
                if let Some(until_ms) = cookie::until(&key, headers) {
                    found.push(Session { caller: caller.clone(), until_ms, key });
                }
            }
        }
        found
    }
}

/// Whether `given` has one of these digests.
pub fn is_token(digests: &[[u8; 32]], given: &str) -> bool {
    let given = Sha256::digest(given.trim());
    digests.iter().any(|digest| given[..].ct_eq(&digest[..]).into())
}
