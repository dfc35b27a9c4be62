//! The one-time join token: one line with the agents' addresses, the CA fingerprint and a secret.
//!
//! The secret is never logged or shown by `Debug`, and the cluster state stores only its hash.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use cluster::NodeId;
use serde::{Deserialize, Serialize};

use crate::base::digest::sha256;

/// Identifies a join token and the version of its format.
const PREFIX: &str = "tanist1-";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    pub cluster: String,
    /// The member name under which the host may join.
    pub name: NodeId,
    /// Agents to ask, `host:port`.
    pub ask: Vec<String>,
    /// The SHA-256 fingerprint of the CA that issued the certificates of the agents in `ask`.
    pub authority: [u8; 32],
    /// 160 random bits.
    pub secret: [u8; 20],
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "(a token for {})", self.name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "TAN0035: invalid or incomplete join token. A token starts with 'tanist1-' and contains no \
     spaces; copy the whole line that 'tanist member add' printed"
)]
pub struct InvalidToken;

impl JoinToken {
    /// Encodes the token, including its secret.
    #[must_use]
    pub fn reveal(&self) -> String {
        let mut bytes = postcard::to_vec(self).unwrap_or_default();
        // The checksum distinguishes a truncated token from a wrong one.
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }

    /// The hash of the secret, as the cluster state stores it.
    #[must_use]
    pub fn sha256(&self) -> String {
        sha256(&self.secret)
    }
}

impl FromStr for JoinToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text.trim_start_matches('\u{feff}').trim().strip_prefix(PREFIX).ok_or(InvalidToken)?;
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| InvalidToken)?;
        let (bytes, sum) = bytes.split_last_chunk::<4>().ok_or(InvalidToken)?;
        if crc32c::crc32c(bytes).to_be_bytes() != *sum {
            return Err(InvalidToken);
        }
        postcard::from_bytes(bytes).map_err(|_| InvalidToken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_a_truncated_one_is_rejected() {
        let token = JoinToken {
            cluster: "shop".into(),
            name: NodeId::new("db2").unwrap(),
            ask: vec!["[fd00::1]:8009".into(), "db3:8009".into()],
            authority: [7; 32],
            secret: [9; 20],
        };
        let line = token.reveal();
        assert!(line.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)), "{line}");
        assert_eq!(line.parse(), Ok(token.clone()));
        assert_eq!(format!(" {line}\n").parse(), Ok(token.clone()));
        assert_eq!(format!("\u{feff}{line}\r\n").parse(), Ok(token.clone()));
        for bad in [&line[..line.len() - 3], &line[8..], "", "tanist1-", "tanist1-AAAA"] {
            assert_eq!(bad.parse::<JoinToken>(), Err(InvalidToken), "{bad}");
        }
        assert_eq!(format!("{token:?}"), "(a token for db2)");
    }
}
