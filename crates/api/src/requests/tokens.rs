//! The bodies of `/v1/tokens`.

use cluster::policy::token::TokenRole;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for a named API token.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenBody {
    /// What the token permits.
    pub role: TokenRole,
    /// Expiry time in Unix milliseconds; null for none.
    pub expires_ms: Option<u64>,
}

/// A new API token.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct IssuedToken {
    /// The name under which the log and the history show its requests.
    pub name: String,
    /// The token, which cannot be shown again.
    pub token: String,
}

/// A named API token, without its secret.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenSummary {
    /// Name of the token.
    pub name: String,
    /// What the token permits.
    pub role: TokenRole,
    /// Creation time in Unix milliseconds.
    pub created_ms: u64,
    /// Expiry time in Unix milliseconds; null for none.
    pub expires_ms: Option<u64>,
}
