//! The dashboard's session cookie.
//!
//! The cookie does not contain the API token, and scripts cannot read it. It holds its expiry time, signed
//! with the token's digest. Every agent can therefore verify it without storing sessions, and changing the
//! token ends all sessions.

use std::time::Duration;

use axum::http::{HeaderMap, header};
use hmac::{Hmac, KeyInit as _, Mac};
use sha2::Sha256;
use subtle::ConstantTimeEq;

use agent::base::clock;

/// A `Set-Cookie` value for a session that ends at `until_ms`. A `lifetime` of zero removes the cookie.
pub fn issue(key: &[u8; 32], until_ms: u64, lifetime: Duration, is_tls: bool) -> String {
    let value = format!("{until_ms}.{}", sign(key, &until_ms.to_string()));
    let secure = if is_tls { "; Secure" } else { "" };
    // Browsers send a cookie to every port of a host. Without `Path`, this one applies to the directory of the
    // login request, which is `/v1` below any prefix, and so stays out of requests to other services at `/`.
    format!("{}={value}; Max-Age={}; HttpOnly; SameSite=Strict{secure}", name(key), lifetime.as_secs())
}

/// The expiry time of the session cookie in `headers`, if there is a valid one.
pub fn until(key: &[u8; 32], headers: &HeaderMap) -> Option<u64> {
    let name = name(key);
    let all = headers.get_all(header::COOKIE).iter().filter_map(|v| v.to_str().ok());
    let mut mine =
        all.flat_map(|v| v.split(';')).filter_map(|c| c.trim().split_once('=')).filter(|(n, _)| *n == name);
    mine.find_map(|(_, value)| valid_until(key, value, clock::unix_ms()))
}

fn valid_until(key: &[u8; 32], value: &str, now_ms: u64) -> Option<u64> {
    let (until, signature) = value.split_once('.')?;
    let genuine = bool::from(sign(key, until).as_bytes().ct_eq(signature.as_bytes()));
    until.parse().ok().filter(|until| genuine && *until > now_ms)
}

/// The name depends on the token, because two clusters on one host share the browser's cookies.
fn name(key: &[u8; 32]) -> String {
    format!("tanist-{}", &sign(key, "name")[..8])
}

fn sign(key: &[u8; 32], what: &str) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length will do");
    mac.update(b"dashboard session ");
    mac.update(what.as_bytes());
    hex::encode(mac.finalize().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forged_or_expired_cookie_is_rejected() {
        let (key, other) = ([7; 32], [8; 32]);
        let value = format!("2000.{}", sign(&key, "2000"));
        assert_eq!(valid_until(&key, &value, 1999), Some(2000));
        assert_eq!(valid_until(&key, &value, 2000), None, "expired");
        assert_eq!(valid_until(&other, &value, 1999), None, "another token");
        assert_eq!(valid_until(&key, &value.replacen('2', "9", 1), 1999), None, "forged expiry");
        assert_eq!(valid_until(&key, "2000.", 1999), None);
        assert_ne!(name(&key), name(&other));
    }
}
