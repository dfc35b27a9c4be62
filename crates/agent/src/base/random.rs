//! Random identifiers.

use super::clock;

/// A number that distinguishes boots, requests and stores.
pub fn random_number() -> u64 {
    // Fall back to the current time if the system provides no random numbers.
    getrandom::u64().unwrap_or_else(|_| clock::unix_ms())
}
