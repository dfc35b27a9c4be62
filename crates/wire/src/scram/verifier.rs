//! The stored form of a SCRAM password, as in PostgreSQL's `rolpassword`.
//!
//! ```text
//!   SCRAM-SHA-256$4096:<salt>$<StoredKey>:<ServerKey>
//! ```
//!
//! A verifier is secret, so it has no `Display`, and `Debug` hides its keys.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::keys::hmac;
use super::{ITERATIONS_MAX, KEY_BYTES, Key, Keys, Mechanism, SALT_BYTES_MAX};

/// PostgreSQL's default number of iterations.
pub const ITERATIONS_DEFAULT: u32 = 4_096;
/// PostgreSQL's default salt length in bytes.
pub const SALT_BYTES_DEFAULT: usize = 16;

/// Salt, iterations and the two keys by which a server checks a client.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Verifier {{ iterations: {iterations}, hidden }}")]
pub struct Verifier {
    pub(super) iterations: u32,
    pub(super) salt: Vec<u8>,
    pub(super) stored: Key,
    pub(super) server: Key,
    /// False for the mock verifier of an unknown user, which rejects every proof.
    pub(super) is_genuine: bool,
}

/// Why a verifier is invalid. The message never quotes the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifierError {
    /// The text does not start with `SCRAM-SHA-256$`. It may be a cleartext or MD5 password.
    #[error("not a SCRAM-SHA-256 verifier")]
    Scheme,
    #[error("invalid SCRAM verifier: iteration count is out of range")]
    Iterations,
    #[error("invalid SCRAM verifier: salt must be 1 to {SALT_BYTES_MAX} bytes in base64")]
    Salt,
    #[error("invalid SCRAM verifier: keys must be {KEY_BYTES} bytes in base64")]
    Keys,
}

impl Verifier {
    /// Parses PostgreSQL's format. Up to `i32::MAX` iterations are allowed, because the client computes them.
    pub fn parse(text: &str) -> Result<Self, VerifierError> {
        let rest = text.strip_prefix(Mechanism::Plain.name()).and_then(|rest| rest.strip_prefix('$'));
        let (iterations, rest) = rest.and_then(|rest| rest.split_once(':')).ok_or(VerifierError::Scheme)?;
        let (salt, keys) = rest.split_once('$').ok_or(VerifierError::Salt)?;
        let (stored, server) = keys.split_once(':').ok_or(VerifierError::Keys)?;
        let iterations = number(iterations).filter(|n| (1..=i32::MAX as u32).contains(n));
        Ok(Self {
            iterations: iterations.ok_or(VerifierError::Iterations)?,
            salt: STANDARD.decode(salt).map_err(|_| VerifierError::Salt).and_then(checked_salt)?,
            stored: decode_key(stored).ok_or(VerifierError::Keys)?,
            server: decode_key(server).ok_or(VerifierError::Keys)?,
            is_genuine: true,
        })
    }

    /// `password` must already be normalized with SASLprep. The salt must be 1 to 256 random bytes, and
    /// `iterations` from 1 to 1,000,000.
    pub fn from_password(password: &[u8], salt: Vec<u8>, iterations: u32) -> Result<Self, VerifierError> {
        if !(1..=ITERATIONS_MAX).contains(&iterations) {
            return Err(VerifierError::Iterations);
        }
        let salt = checked_salt(salt)?;
        let Keys { client, server } = Keys::derive(password, &salt, iterations);
        Ok(Self { iterations, salt, stored: client.stored(), server, is_genuine: true })
    }

    pub fn iterations(&self) -> u32 {
        self.iterations
    }

    /// Whether this verifier matches `password` (after SASLprep). This runs the full key derivation.
    pub fn matches_password(&self, password: &[u8]) -> bool {
        self.fits(&Keys::derive(password, &self.salt, self.iterations))
    }

    /// A mock verifier for an unknown `user`, with PostgreSQL's default iterations and salt length. It
    /// depends only on `user` and the cluster's `secret`, so repeated logins do not reveal that it is a mock.
    pub fn mock(user: &[u8], secret: &[u8]) -> Self {
        let derived = |purpose: &[u8]| hmac(secret, &[purpose, b"\0", user]);
        Self {
            iterations: ITERATIONS_DEFAULT,
            salt: derived(b"mock salt").as_bytes()[..SALT_BYTES_DEFAULT].to_vec(),
            stored: derived(b"mock stored key"),
            server: derived(b"mock server key"),
            is_genuine: false,
        }
    }

    /// The verifier in PostgreSQL's format. Keep it secret, because it allows impersonating the server.
    /// Panics for a mock.
    pub fn to_text(&self) -> String {
        assert!(self.is_genuine, "a fake must not become a user's verifier");
        let text = |bytes: &[u8]| STANDARD.encode(bytes);
        let (salt, stored, server) =
            (text(&self.salt), text(self.stored.as_bytes()), text(self.server.as_bytes()));
        format!("{}${}:{salt}${stored}:{server}", Mechanism::Plain.name(), self.iterations)
    }

    /// Whether `keys`, which may be cached from an earlier login, match this verifier.
    pub fn fits(&self, keys: &Keys) -> bool {
        self.is_genuine && keys.client.stored() == self.stored && keys.server == self.server
    }
}

/// Parses a decimal number, allowing neither a sign nor spaces.
pub(super) fn number(text: &str) -> Option<u32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten()
}

/// A key in base64.
pub(super) fn decode_key(text: &str) -> Option<Key> {
    let bytes = STANDARD.decode(text).ok()?;
    bytes.try_into().ok().map(Key::from_bytes)
}

fn checked_salt(salt: Vec<u8>) -> Result<Vec<u8>, VerifierError> {
    if (1..=SALT_BYTES_MAX).contains(&salt.len()) { Ok(salt) } else { Err(VerifierError::Salt) }
}
