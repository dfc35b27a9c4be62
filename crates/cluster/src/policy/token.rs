//! Named API tokens. The state holds only their hashes.

use alloc::string::String;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The compatibility level that introduced named tokens, and the requesters in the history.
pub const TOKEN_LEVEL: u32 = 6;
pub(crate) const TOKENS_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 48;

/// What a named token permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "kebab-case")]
#[display(rename_all = "kebab-case")]
pub enum TokenRole {
    /// Reads, without secrets.
    Read,
    /// Also routine operations that run no commands, discard no data and reveal no secrets.
    Operate,
    /// Everything.
    Admin,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiToken {
    pub role: TokenRole,
    /// In hexadecimal. A token is random, so its hash needs no salt.
    pub sha256: String,
    pub created_ms: u64,
    pub expires_ms: Option<u64>,
}

impl ApiToken {
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|end| end <= now_ms)
    }
}

/// A name appears in paths and logs. A token is too long to pass for one.
pub fn check_name(name: &str) -> Result<(), &'static str> {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c));
    if is_plain && name.len() <= NAME_BYTES_MAX && name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(
        "a token's name has up to 48 letters, digits and the characters - _ . @, and begins with a letter or digit",
    )
}
