//! PostgreSQL's MD5 authentication, for servers and user lists that do not use SCRAM yet.
//!
//! ```text
//!   stored   = "md5" + hex(md5(password + user))
//!   response = "md5" + hex(md5(the stored hex + salt))
//! ```
//!
//! The stored hash is enough to log in, and the salt has only 4 bytes, so prefer SCRAM.

use alloc::string::String;

use ::md5::{Digest, Md5};
use subtle::ConstantTimeEq;

/// Bytes of the salt in AuthenticationMD5Password.
pub const SALT_BYTES: usize = 4;
const PREFIX: &str = "md5";
const HEX_CHARS: usize = 32;

/// The MD5 hash that PostgreSQL stores for `user`. It is as secret as the password.
pub fn stored(user: &[u8], password: &[u8]) -> String {
    encrypt(password, user)
}

/// A client's response to `salt`, from the password.
pub fn response(user: &[u8], password: &[u8], salt: [u8; SALT_BYTES]) -> String {
    let stored = stored(user, password);
    encrypt(&stored.as_bytes()[PREFIX.len()..], &salt)
}

/// A client's response to `salt`, from the stored hash; `None` if `stored` is not "md5" and 32 hex digits.
pub fn response_from_stored(stored: &str, salt: [u8; SALT_BYTES]) -> Option<String> {
    let hex = stored.strip_prefix(PREFIX)?;
    let is_hex = hex.len() == HEX_CHARS && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    is_hex.then(|| encrypt(hex.as_bytes(), &salt))
}

/// Checks a client's `answer`, without its zero terminator, in constant time. Always false if `stored` is not
/// an MD5 hash.
pub fn verify(stored: &str, salt: [u8; SALT_BYTES], answer: &[u8]) -> bool {
    response_from_stored(stored, salt).is_some_and(|right| right.as_bytes().ct_eq(answer).into())
}

/// PostgreSQL's `pg_md5_encrypt`.
fn encrypt(secret: &[u8], salt: &[u8]) -> String {
    let digest = Md5::new().chain_update(secret).chain_update(salt).finalize();
    alloc::format!("{PREFIX}{:032x}", u128::from_be_bytes(digest.into()))
}
