//! The digest by which the cluster state refers to a secret.

use sha2::{Digest, Sha256};

/// SHA-256 in lower-case hexadecimal.
#[must_use]
pub fn sha256(secret: &[u8]) -> String {
    hex::encode(Sha256::digest(secret))
}
