//! What balancers ask for by a path: 200 is yes, 503 is no, and the body says how things are.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::ApiState;
use super::documents::{document, tags};
use super::node::{LocalNode, SyncRole};

/// `maximum_lag_on_failover`, Patroni's limit for `/readiness` where none is given, in bytes.
const READY_LAG_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HealthCheck {
    Primary,
    /// We have no leader that is a standby itself: in a standby cluster each member follows the source.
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

/// What is asked for besides; names that nobody knows are passed over, as Patroni does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct HealthQuery {
    /// `lag`: bytes of WAL that it may lack.
    lag: Option<u64>,
    /// `mode=write`: what counts is what it has received, not what it has replayed.
    received: bool,
    /// `replication_state=streaming`.
    streaming: bool,
    /// `tag_NAME=VALUE`.
    tags: BTreeMap<String, String>,
}

impl HealthQuery {
    fn of(query: Option<&str>) -> HealthQuery {
        let mut asked = HealthQuery::default();
        for pair in query.unwrap_or_default().split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            match name {
                "lag" => asked.lag = bytes(value),
                "mode" => asked.received = value == "write",
                "replication_state" => asked.streaming = value == "streaming",
                _ => {
                    let tag = name.strip_prefix("tag_").map(|tag| (tag.to_string(), value.to_string()));
                    asked.tags.extend(tag);
                }
            }
        }
        asked
    }
}

/// `1048576`, `16MB`, `1GB`. What is no size is no limit, as with Patroni.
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
    let local_node = LocalNode::of(&api);
    let well = passes(&local_node, check, &HealthQuery::of(query.as_deref()));
    let status = if well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(document(&api, &local_node))).into_response()
}

fn passes(local_node: &LocalNode, check: HealthCheck, asked: &HealthQuery) -> bool {
    let near = || asked.lag.is_none_or(|most| local_node.lag(asked.received).is_some_and(|lag| lag <= most));
    let replica = || local_node.is_replica() && near() && (!asked.streaming || local_node.streams());
    let acknowledges = |all: &[SyncRole]| all.contains(&local_node.waits_for(&local_node.name));
    let well = match check {
        // Which of its tags a leader has matters to nobody who writes.
        HealthCheck::Primary => return local_node.is_primary(),
        HealthCheck::StandbyLeader => return false,
        HealthCheck::Liveness => return local_node.snapshot.is_live(),
        HealthCheck::Readiness => {
            let most = asked.lag.unwrap_or(READY_LAG_MAX);
            let ready = || {
                local_node.runs()
                    && local_node.streams()
                    && local_node.lag(asked.received).is_some_and(|l| l <= most)
            };
            return local_node.is_primary() || ready();
        }
        HealthCheck::Replica => replica(),
        HealthCheck::ReadOnly => local_node.is_primary() || replica(),
        HealthCheck::Sync => acknowledges(&[SyncRole::Always]) && replica(),
        HealthCheck::ReadOnlySync => {
            local_node.is_primary() || acknowledges(&[SyncRole::Always]) && replica()
        }
        HealthCheck::Quorum => acknowledges(&[SyncRole::Among, SyncRole::Always]) && replica(),
        HealthCheck::ReadOnlyQuorum => {
            local_node.is_primary() || acknowledges(&[SyncRole::Among, SyncRole::Always]) && replica()
        }
        HealthCheck::Async => acknowledges(&[SyncRole::Never]) && replica(),
        HealthCheck::Health => local_node.runs(),
    };
    well && has_tags(local_node, &asked.tags)
}

fn has_tags(local_node: &LocalNode, asked: &BTreeMap<String, String>) -> bool {
    let own = local_node.member().map(tags).unwrap_or_default();
    let text =
        |name: &String| own.get(name).map(|v| v.as_str().map_or_else(|| v.to_string(), str::to_string));
    asked.iter().all(|(name, value)| text(name).as_ref() == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_besides_is_read_as_patroni_reads_it() {
        let asked = HealthQuery::of(Some("lag=16MB&mode=write&tag_zone=west&other=1"));
        let tags = BTreeMap::from([("zone".to_string(), "west".to_string())]);
        assert_eq!(asked, HealthQuery { lag: Some(16 << 20), received: true, streaming: false, tags });
        assert_eq!(HealthQuery::of(Some("lag=much")), HealthQuery::default());
        assert_eq!(HealthQuery::of(None), HealthQuery::default());
        assert_eq!((bytes("1048576"), bytes("99999999999TB")), (Some(1 << 20), None));
    }
}
