//! Random identifiers.

use super::clock;

/// A number that distinguishes boots, requests and stores.
pub(crate) fn random_number() -> u64 {
    // Without randomness the time will do.
    getrandom::u64().unwrap_or_else(|_| clock::unix_ms())
}
