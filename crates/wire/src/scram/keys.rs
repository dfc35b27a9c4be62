//! Derives the keys of SCRAM.
//!
//! ```text
//!   password, salt, iterations ──PBKDF2──▶ SaltedPassword
//!     ──HMAC "Client Key"──▶ ClientKey ──SHA-256──▶ StoredKey
//!     ──HMAC "Server Key"──▶ ServerKey
//! ```
//!
//! The ClientKey allows logging in, the ServerKey allows impersonating the server, and the StoredKey allows
//! neither. Keys are compared in constant time and hidden from `Debug`.

use hmac::{Hmac, KeyInit as _, Mac};
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

/// Bytes of each key, and of each signature and proof.
pub const KEY_BYTES: usize = 32;

/// A key, signature or proof.
#[derive(Clone, derive_more::Debug)]
#[debug("Key(hidden)")]
pub struct Key([u8; KEY_BYTES]);

/// The ClientKey and ServerKey, which allow logging in without the password while the salt and iteration
/// count are unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The ClientKey: proves the client to the server.
    pub client: Key,
    /// The ServerKey: proves the server to the client.
    pub server: Key,
}

impl Keys {
    /// `password` must already be normalized with SASLprep.
    pub(super) fn derive(password: &[u8], salt: &[u8], iterations: u32) -> Self {
        let salted = salted_password(password, salt, iterations);
        Self { client: salted.sign(&[b"Client Key"]), server: salted.sign(&[b"Server Key"]) }
    }
}

impl Key {
    pub fn from_bytes(bytes: [u8; KEY_BYTES]) -> Self {
        Self(bytes)
    }

    /// The key's bytes, to be kept as a secret.
    pub fn as_bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    /// The StoredKey, if this is the ClientKey.
    pub(super) fn stored(&self) -> Self {
        Self(Sha256::digest(self.0).into())
    }

    /// The HMAC of the concatenated `parts` under this key.
    pub(super) fn sign(&self, parts: &[&[u8]]) -> Self {
        hmac(&self.0, parts)
    }

    /// XOR with `mask`.
    pub(super) fn masked(&self, mask: &Self) -> Self {
        Self(core::array::from_fn(|i| self.0[i] ^ mask.0[i]))
    }
}

/// HMAC-SHA-256 of the concatenated `parts`.
pub(super) fn hmac(key: &[u8], parts: &[&[u8]]) -> Key {
    let mac = keyed(key);
    Key(parts.iter().fold(mac, |mac, part| mac.chain_update(part)).finalize().into_bytes().into())
}

/// PBKDF2 for a result as long as one hash, which is all that SCRAM needs. The keyed state is cloned for each round,
/// which halves the work.
fn salted_password(password: &[u8], salt: &[u8], iterations: u32) -> Key {
    assert!(iterations > 0, "PBKDF2 without a round");
    let mac = keyed(password);
    let mut round = mac.clone().chain_update(salt).chain_update(1u32.to_be_bytes()).finalize().into_bytes();
    let mut sum = Key(round.into());
    for _ in 1..iterations {
        round = mac.clone().chain_update(round).finalize().into_bytes();
        sum = sum.masked(&Key(round.into()));
    }
    sum
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

impl ConstantTimeEq for Key {
    fn ct_eq(&self, other: &Self) -> Choice {
        self.0.ct_eq(&other.0)
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.ct_eq(other).into()
    }
}

impl Eq for Key {}
