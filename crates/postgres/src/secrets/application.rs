//! Hashes the passwords of an application's roles, which may be any text.

use wire::md5;
use wire::scram::{ITERATIONS_MAX, Verifier};

/// A SCRAM-SHA-256 verifier with a random salt. Computes thousands of hashes.
#[must_use]
pub fn verifier(password: &str) -> String {
    postgres_protocol::password::scram_sha_256(password.as_bytes())
}

/// Whether `stored`, the `rolpassword` of `role`, was made from `password`. May compute thousands of hashes.
#[must_use]
pub fn is_stored(role: &str, password: &str, stored: &str) -> bool {
    let Ok(verifier) = Verifier::parse(stored) else {
        return stored == md5::stored(role.as_bytes(), password.as_bytes());
    };
    // As in PostgreSQL, a password that SASLprep rejects is used unchanged.
    let prepared = stringprep::saslprep(password).unwrap_or(password.into());
    verifier.iterations() <= ITERATIONS_MAX && verifier.matches_password(prepared.as_bytes())
}
