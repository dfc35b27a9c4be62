//! Patroni's health checks for load balancers. They return 200 or 503, with the member's status as the body.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::ApiState;
use super::documents::{document, tags};
use super::node::{LocalNode, SyncRole};

/// The lag limit of `/readiness` in bytes, if the request specifies none. It is Patroni's default for
/// `maximum_lag_on_failover`.
const READY_LAG_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HealthCheck {
    Primary,
    /// Always fails, because every member of a standby cluster replicates directly from the source.
    StandbyLeader,
    Replica,
    ReadOnly,
    Sync,
    ReadOnlySync,
    Quorum,
    ReadOnlyQuorum,
    Async,
    Health,
    Liveness,
    Readiness,
}

pub(super) const PATHS: &[(&str, HealthCheck)] = &[
    ("/primary", HealthCheck::Primary),
    ("/master", HealthCheck::Primary),
    ("/leader", HealthCheck::Primary),
    ("/read-write", HealthCheck::Primary),
    ("/standby-leader", HealthCheck::StandbyLeader),
    ("/standby_leader", HealthCheck::StandbyLeader),
    ("/replica", HealthCheck::Replica),
    ("/read-only", HealthCheck::ReadOnly),
    ("/sync", HealthCheck::Sync),
    ("/synchronous", HealthCheck::Sync),
    ("/read-only-sync", HealthCheck::ReadOnlySync),
    ("/read-only-synchronous", HealthCheck::ReadOnlySync),
    ("/quorum", HealthCheck::Quorum),
    ("/read-only-quorum", HealthCheck::ReadOnlyQuorum),
    ("/async", HealthCheck::Async),
    ("/asynchronous", HealthCheck::Async),
    ("/health", HealthCheck::Health),
    ("/liveness", HealthCheck::Liveness),
    ("/readiness", HealthCheck::Readiness),
];

/// The query parameters of a health check. As in Patroni, unknown ones are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct HealthQuery {
    /// `lag`: the maximum replication lag in bytes.
    lag: Option<u64>,
    /// `mode=write`: measure the lag of received WAL instead of replayed WAL.
    received: bool,
    /// `replication_state=streaming`.
    streaming: bool,
    /// `readable=true`, which Patroni does not have: the proxy would send reads to this standby.
    readable: bool,
    /// `tag_NAME=VALUE`.
    tags: BTreeMap<String, String>,
}

impl HealthQuery {
    fn of(text: Option<&str>) -> Self {
        let mut query = Self::default();
        for pair in text.unwrap_or_default().split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            match name {
                "lag" => query.lag = bytes(value),
                "mode" => query.received = value == "write",
                "replication_state" => query.streaming = value == "streaming",
                "readable" => query.readable = value == "true",
                _ => {
                    let tag = name.strip_prefix("tag_").map(|tag| (tag.to_string(), value.to_string()));
                    query.tags.extend(tag);
                }
            }
        }
        query
    }
}

/// Parses a size such as `1048576` or `16MB`. As in Patroni, an invalid size means no limit.
fn bytes(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit = match unit.trim_start_matches(['+', ' ']).to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kb" => 1 << 10,
        "mb" => 1 << 20,
        "gb" => 1 << 30,
        "tb" => 1 << 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
}

pub(super) async fn answer(api: ApiState, check: HealthCheck, query: Option<String>) -> Response {
    let node = LocalNode::of(&api);
    let query = HealthQuery::of(query.as_deref());
    let is_stale = query.readable && node.is_replica() && !node.is_readable(&mut api.staleness.lock());
    let is_healthy = passes(&node, check, &query) && !is_stale;
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(document(&api, &node))).into_response()
}

fn passes(node: &LocalNode, check: HealthCheck, query: &HealthQuery) -> bool {
    let near = || query.lag.is_none_or(|most| node.lag(query.received).is_some_and(|lag| lag <= most));
    let replica = || node.is_replica() && near() && (!query.streaming || node.streams());
    let acknowledges = |all: &[SyncRole]| all.contains(&node.sync_role(&node.name));
    let is_healthy = match check {
        // Tags do not apply to the primary check.
        HealthCheck::Primary => return node.is_primary(),
        HealthCheck::StandbyLeader => return false,
        HealthCheck::Liveness => return node.snapshot.is_live(),
        HealthCheck::Readiness => {
            let most = query.lag.unwrap_or(READY_LAG_MAX);
            let ready =
                || node.runs() && node.streams() && node.lag(query.received).is_some_and(|l| l <= most);
            return node.is_primary() || ready();
        }
        HealthCheck::Replica => replica(),
        HealthCheck::ReadOnly => node.is_primary() || replica(),
        HealthCheck::Sync => acknowledges(&[SyncRole::Always]) && replica(),
        HealthCheck::ReadOnlySync => node.is_primary() || acknowledges(&[SyncRole::Always]) && replica(),
        HealthCheck::Quorum => acknowledges(&[SyncRole::Quorum, SyncRole::Always]) && replica(),
        HealthCheck::ReadOnlyQuorum => {
            node.is_primary() || acknowledges(&[SyncRole::Quorum, SyncRole::Always]) && replica()
        }
        HealthCheck::Async => acknowledges(&[SyncRole::Never]) && replica(),
        HealthCheck::Health => node.runs(),
    };
    is_healthy && has_tags(node, &query.tags)
}

fn has_tags(node: &LocalNode, query: &BTreeMap<String, String>) -> bool {
    let own = node.member().map(tags).unwrap_or_default();
    let text =
        |name: &String| own.get(name).map(|v| v.as_str().map_or_else(|| v.to_string(), str::to_string));
    query.iter().all(|(name, value)| text(name).as_ref() == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_are_parsed_as_in_patroni() {
        let query = HealthQuery::of(Some("lag=16MB&mode=write&tag_zone=west&other=1"));
        let tags = BTreeMap::from([("zone".to_string(), "west".to_string())]);
        assert_eq!(
            query,
            HealthQuery { lag: Some(16 << 20), received: true, tags, ..HealthQuery::default() }
        );
        assert_eq!(HealthQuery::of(Some("lag=much")), HealthQuery::default());
        assert_eq!(HealthQuery::of(None), HealthQuery::default());
        assert_eq!((bytes("1048576"), bytes("99999999999TB")), (Some(1 << 20), None));
    }
}
