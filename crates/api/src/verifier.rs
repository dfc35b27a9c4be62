//! The agent's response when a proxy looks up a role's SCRAM verifier.
//!
//! The request is the role's name. A verifier cannot be used to log in, but it allows offline password
//! guessing.

use serde::{Deserialize, Serialize};

/// The result of looking up a role's SCRAM verifier. `Debug` hides the verifier.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
pub enum VerifierLookup {
    /// This host has no running server, so the proxy should try another agent.
    #[serde(rename = "NotNow")]
    Unavailable,
    /// No role of that name can log in with SCRAM.
    #[serde(rename = "Nobody")]
    NoVerifier,
    /// `pg_authid.rolpassword`.
    #[debug("Scram")]
    Scram(String),
}

impl VerifierLookup {
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// What the catalogs say about a role's logins. An unknown role has the default.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(default)]
#[debug("RoleLogin")]
pub struct RoleLogin {
    /// `pg_authid.rolpassword`, unless it has expired or is withheld.
    pub password: Option<String>,
    /// An MD5 hash suffices to log in, so only a trusted proxy gets it.
    pub is_md5_withheld: bool,
    pub can_log_in: bool,
    /// The role has a connection limit of 0.
    pub is_closed: bool,
    /// The databases whose connection limit of 0 applies to the role.
    pub closed_databases: Vec<String>,
}
