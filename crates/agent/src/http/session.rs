//! `/v1/session`: the dashboard gives the token once and keeps a cookie.
//!
//! The cookie is not the token, and no page can read it. It says until when it
//! holds, signed with the token's digest: every agent of the cluster takes it,
//! none keeps a list, and a new token ends them all.

use std::time::Duration;

use api::verbs::Done;
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use hmac::{Hmac, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::verbs::{Answer, is_same, is_token};
use super::{Desk, origin, problem};
use crate::clock;

/// The token is asked for again after so long.
pub const SESSION: Duration = Duration::from_secs(12 * 3600);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Opening {
    token: String,
}

/// Whether this browser may change something, and until when.
#[derive(Serialize)]
struct Session {
    until_ms: Option<u64>,
}

pub(super) async fn show(State(desk): State<Desk>, headers: HeaderMap) -> Response {
    Json(Session { until_ms: until(&desk, &headers) }).into_response()
}

pub(super) async fn begin(State(desk): State<Desk>, headers: HeaderMap, bytes: Bytes) -> Answer {
    origin::must_be_ours(&headers)?;
    let asked: Opening = serde_json::from_slice(&bytes).map_err(|_| {
        // What can't be read may hold the token: it is not repeated.
        let advice = "Say {\"token\": \"…\"}";
        problem(StatusCode::BAD_REQUEST, "TAN0616", "the request can't be read", advice)
    })?;
    if !is_token(&desk, &asked.token) {
        let advice = "It is in the file that token_file names in every host's configuration";
        let what = "that is not this cluster's token";
        return Err(problem(StatusCode::UNAUTHORIZED, "TAN0652", what, advice));
    }
    let until = clock::unix_ms() + u64::try_from(SESSION.as_millis()).unwrap_or(0);
    // The token in use.
    let key = desk.callee.secrets.vault.tokens().first().copied().unwrap_or_default();
    let value = format!("{until}.{}", seal(&key, &until.to_string()));
    Ok(with_cookies([cookie(&key, &value, SESSION)], Session { until_ms: Some(until) }))
}

pub(super) async fn end(State(desk): State<Desk>, headers: HeaderMap) -> Answer {
    origin::must_be_ours(&headers)?;
    // While there are two tokens, a cookie of either may be there.
    let cookies = desk.callee.secrets.vault.tokens().into_iter().map(|key| cookie(&key, "", Duration::ZERO));
    Ok(with_cookies(cookies, Done { said: "read-only again".into(), ..Done::default() }))
}

/// A browser sends it to every port of this host: at least not with what others serve at `/`.
fn cookie(key: &[u8; 32], value: &str, life: Duration) -> String {
    format!("{}={value}; Max-Age={}; Path=/v1; HttpOnly; SameSite=Strict", name(key), life.as_secs())
}

fn with_cookies(cookies: impl IntoIterator<Item = String>, body: impl Serialize) -> Response {
    let cookies = AppendHeaders(cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie)));
    (cookies, Json(body)).into_response()
}

/// Until when the cookie among `headers` holds; `None` without one that does.
pub(super) fn until(desk: &Desk, headers: &HeaderMap) -> Option<u64> {
    desk.callee.secrets.vault.tokens().iter().find_map(|key| until_by(key, headers))
}

fn until_by(key: &[u8; 32], headers: &HeaderMap) -> Option<u64> {
    let name = name(key);
    let all = headers.get_all(header::COOKIE).iter().filter_map(|v| v.to_str().ok());
    let mut mine =
        all.flat_map(|v| v.split(';')).filter_map(|c| c.trim().split_once('=')).filter(|(n, _)| *n == name);
    mine.find_map(|(_, value)| holds(key, value, clock::unix_ms()))
}

fn holds(key: &[u8; 32], value: &str, now_ms: u64) -> Option<u64> {
    let (until, sealed) = value.split_once('.')?;
    let genuine = is_same(seal(key, until).as_bytes(), sealed.as_bytes());
    until.parse().ok().filter(|until| genuine && *until > now_ms)
}

/// A browser has one jar for all ports of a host, and two clusters may live there.
fn name(key: &[u8; 32]) -> String {
    format!("tanist-{}", &seal(key, "name")[..8])
}

fn seal(key: &[u8; 32], what: &str) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length will do");
    mac.update(b"dashboard session ");
    mac.update(what.as_bytes());
    mac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_sealed_holds_and_only_until_its_end() {
        let (key, other) = ([7; 32], [8; 32]);
        let value = format!("2000.{}", seal(&key, "2000"));
        assert_eq!(holds(&key, &value, 1999), Some(2000));
        assert_eq!(holds(&key, &value, 2000), None, "its time is up");
        assert_eq!(holds(&other, &value, 1999), None, "another token");
        assert_eq!(holds(&key, &value.replacen('2', "9", 1), 1999), None, "a later end than was given");
        assert_eq!(holds(&key, "2000.", 1999), None);
        assert_ne!(name(&key), name(&other));
    }
}
