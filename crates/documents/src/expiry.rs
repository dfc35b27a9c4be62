//! The expiry of a certificate file.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// When a configured certificate or revocation list expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileExpiry {
    /// The setting that names the file, such as `api.cert`.
    pub setting: String,
    /// Expiry time in Unix milliseconds.
    pub ends_ms: u64,
    /// The time from which the expiry is reported as a problem.
    pub warn_from_ms: u64,
}

impl FileExpiry {
    /// A phrase such as "the file in api.cert expires in 9 d", once that is to be reported.
    #[must_use]
    pub fn warning(&self, now_ms: u64) -> Option<String> {
        if now_ms < self.warn_from_ms {
            return None;
        }
        Some(match self.ends_ms.saturating_sub(now_ms) {
            0 => format!("the file in {} has expired", self.setting),
            left => format!("the file in {} expires in {}", self.setting, crate::units::span(left)),
        })
    }
}
