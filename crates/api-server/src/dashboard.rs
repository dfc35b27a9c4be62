//! Serves the dashboard, whose files are embedded in the binary.
//!
//! The Content-Security-Policy allows only these scripts and styles, restricts connections to the cluster's
//! agents, and forbids framing.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::ApiState;
use super::reply::problem;

struct Asset {
    name: &'static str,
    kind: &'static str,
    bytes: &'static [u8],
}

macro_rules! file {
    ($name:literal, $kind:expr) => {
        Asset { name: $name, kind: $kind, bytes: include_bytes!(concat!("../../agent/ui/", $name)) }
    };
}

const SCRIPT: &str = "text/javascript; charset=utf-8";

const PAGE: Asset = file!("index.html", "text/html; charset=utf-8");
const FILES: &[Asset] = &[
    file!("style.css", "text/css; charset=utf-8"),
    file!("mark.svg", "image/svg+xml"),
    file!("app.js", SCRIPT),
    file!("actions.js", SCRIPT),
    file!("activity.js", SCRIPT),
    file!("answers.js", SCRIPT),
    file!("charts.js", SCRIPT),
    file!("dom.js", SCRIPT),
    file!("lanes.js", SCRIPT),
    file!("proxies.js", SCRIPT),
    file!("ribbon.js", SCRIPT),
    file!("samples.js", SCRIPT),
    file!("servers.js", SCRIPT),
    file!("sheet.js", SCRIPT),
    file!("story.js", SCRIPT),
    file!("stream.js", SCRIPT),
    file!("upkeep.js", SCRIPT),
    file!("view.js", SCRIPT),
    file!("words.js", SCRIPT),
];

/// A checksum of the dashboard's files. An open page reloads when it changes.
pub(super) fn version() -> u32 {
    FILES.iter().chain([&PAGE]).fold(0, |all, f| crc32c::crc32c_append(all, f.bytes))
}

/// The dashboard's HTML page. Its Content-Security-Policy allows connections to the other members, so that
/// the page keeps working if this agent fails.
pub(super) fn page(api: &ApiState) -> Response {
    let state = &api.shared.snapshot().state;
    let members: Vec<&str> = state.members.values().map(|m| m.addresses.api.as_str()).collect();
    let headers = [
        (header::CONTENT_TYPE, PAGE.kind.to_string()),
        (header::CACHE_CONTROL, "no-cache".to_string()),
        (header::VARY, "accept".to_string()),
        (header::CONTENT_SECURITY_POLICY, policy(&members)),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_string()),
        (header::REFERRER_POLICY, "no-referrer".to_string()),
    ];
    (headers, PAGE.bytes).into_response()
}

fn policy(members: &[&str]) -> String {
    // Skip addresses that could inject a Content-Security-Policy directive. This is a second defense: the
    // cluster state already validates them.
    let plain =
        |a: &&&str| !a.is_empty() && a.chars().all(|c| c.is_ascii_alphanumeric() || ".:-[]_".contains(c));
    let others: String = members.iter().filter(plain).map(|a| format!(" http://{a} https://{a}")).collect();
    format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
         connect-src 'self'{others}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
}

pub(super) async fn file(Path(name): Path<String>, headers: HeaderMap) -> Response {
    let Some(file) = FILES.iter().find(|f| f.name == name) else {
        return problem(
            StatusCode::NOT_FOUND,
            "TAN0614",
            "this path does not exist",
            "The dashboard is at /",
        );
    };
    // Browsers revalidate on every load, but download a file again only after an upgrade.
    let tag = format!("\"{:08x}\"", crc32c::crc32c(file.bytes));
    let known = headers.get(header::IF_NONE_MATCH).is_some_and(|t| t.as_bytes() == tag.as_bytes());
    let about = [
        (header::ETAG, tag),
        (header::CACHE_CONTROL, "no-cache".to_string()),
        (header::CONTENT_TYPE, file.kind.to_string()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_string()),
    ];
    if known {
        return (StatusCode::NOT_MODIFIED, about).into_response();
    }
    (about, Bytes::from_static(file.bytes)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::origin;

    #[test]
    fn dashboard_is_served_only_to_clients_that_accept_html() {
        let wanted = |accept: &str| {
            origin::wants_page(&HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]))
        };
        assert!(wanted("text/html,application/xhtml+xml,*/*;q=0.8"));
        assert!(!wanted("*/*") && !wanted("application/json") && !origin::wants_page(&HeaderMap::new()));
    }

    #[test]
    fn the_dashboard_stays_small() {
        let all: usize = FILES.iter().chain([&PAGE]).map(|f| f.bytes.len()).sum();
        assert!(all < 200_000, "{all} bytes");
    }

    #[test]
    fn every_referenced_asset_is_embedded() {
        let page = std::str::from_utf8(PAGE.bytes).unwrap();
        let text = |f: &Asset| String::from_utf8_lossy(f.bytes).into_owned();
        let scripts: String = FILES.iter().filter(|f| f.kind == SCRIPT).map(text).collect();
        let named = page.split("\"ui/").skip(1).chain(scripts.split("from \"./").skip(1));
        for name in named.filter_map(|rest| rest.split('"').next()) {
            assert!(FILES.iter().any(|f| f.name == name), "{name} is not in the binary");
        }
    }

    #[test]
    fn member_address_cannot_inject_a_csp_directive() {
        let said = policy(&["10.0.0.1:8008", "x; script-src *", ""]);
        assert!(
            said.contains("connect-src 'self' http://10.0.0.1:8008 https://10.0.0.1:8008; base-uri"),
            "{said}"
        );
    }
}
