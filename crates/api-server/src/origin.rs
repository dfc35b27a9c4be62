//! Cross-origin rules for browsers.
//!
//! Other members' dashboards are allowed to read from this agent, so that they keep working when their own
//! agent fails. Only this agent's dashboard is allowed to make changes with the session cookie. To prevent
//! request forgery, a change needs a matching `Origin` and a custom header, which CORS never allows another
//! origin to set.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use cluster::ClusterState;

use super::reply::problem;

/// The dashboard sends this header with every mutating request.
pub const CSRF_HEADER: &str = "x-tanist";

/// Whether the client is a browser that wants a page.
pub(super) fn wants_page(headers: &HeaderMap) -> bool {
    let accepts = headers.get_all(header::ACCEPT).iter().filter_map(|v| v.to_str().ok());
    accepts.flat_map(|v| v.split(',')).any(|kind| kind.trim().starts_with("text/html"))
}

/// Adds the CORS headers that let another member's dashboard read `answer`.
pub(super) fn allow_member_origins(
    state: &ClusterState,
    headers: &HeaderMap,
    mut answer: Response,
) -> Response {
    let origin = headers.get(header::ORIGIN);
    let known = |address: &str| state.members.values().any(|m| matches_address(address, &m.addresses.api));
    let asked = origin
        .and_then(|o| o.to_str().ok())
        .and_then(|o| o.strip_prefix("http://").or(o.strip_prefix("https://")));
    if let Some(origin) = origin.filter(|_| asked.is_some_and(known)) {
        answer.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    }
    answer.headers_mut().insert(header::VARY, header::HeaderValue::from_static("origin"));
    answer
}

/// Treats `localhost` in a browser as equal to a member's `127.0.0.1`.
fn matches_address(asked: &str, address: &str) -> bool {
    let by_name = address.strip_prefix("127.0.0.1:").zip(asked.strip_prefix("localhost:"));
    !address.is_empty() && (asked == address || by_name.is_some_and(|(a, b)| a == b))
}

/// Rejects cross-site requests.
pub(super) fn require_same_origin(headers: &HeaderMap) -> Result<(), Response> {
    let text = |name: header::HeaderName| headers.get(name).and_then(|v| v.to_str().ok());
    let origin = text(header::ORIGIN).map(|o| o.split_once("://").map_or(o, |(_, host)| host));
    if headers.contains_key(CSRF_HEADER) && origin.is_none_or(|o| Some(o) == text(header::HOST)) {
        return Ok(());
    }
    let what = "cross-origin request rejected";
    let advice = "Use this agent's own dashboard, or send the cluster's token";
    Err(problem(StatusCode::FORBIDDEN, "TAN0653", what, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_origin_check_requires_the_header_and_a_matching_origin() {
        let cases: [(&[(&str, &str)], bool); 5] = [
            (&[("host", "a:8008"), (CSRF_HEADER, "1")], true),
            (&[("host", "a:8008"), (CSRF_HEADER, "1"), ("origin", "http://a:8008")], true),
            (&[("host", "a:8008"), (CSRF_HEADER, "1"), ("origin", "http://a:3000")], false),
            (&[("host", "a:8008"), (CSRF_HEADER, "1"), ("origin", "null")], false),
            (&[("host", "a:8008"), ("origin", "http://a:8008")], false),
        ];
        for (given, fine) in cases {
            let headers = given.iter().map(|(n, v)| (n.parse().unwrap(), v.parse().unwrap()));
            assert_eq!(require_same_origin(&headers.collect()).is_ok(), fine, "{given:?}");
        }
    }

    #[test]
    fn origin_must_match_the_member_host_and_port() {
        assert!(
            matches_address("127.0.0.1:8018", "127.0.0.1:8018")
                && matches_address("localhost:8018", "127.0.0.1:8018")
        );
        assert!(!matches_address("localhost:8019", "127.0.0.1:8018") && !matches_address("", ""));
        assert!(!matches_address("127.0.0.1:80180", "127.0.0.1:8018"));
    }
}
