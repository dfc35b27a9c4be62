//! Random identifiers.

use super::clock;

/// A number that distinguishes boots, requests and stores.
pub(crate) fn random_number() -> u64 {
    let mut bytes = [0u8; 8];
    // Without randomness the time will do.
    let random = getrandom::fill(&mut bytes).map(|()| u64::from_le_bytes(bytes));
    random.unwrap_or_else(|_| clock::unix_ms())
}
