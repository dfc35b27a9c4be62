//! What balancers ask for by a path: 200 is yes, 503 is no, and the body says how things are.

use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::Desk;
use super::documents::{document, tags};
use super::node::{Here, Waits};

/// `maximum_lag_on_failover`, Patroni's limit for `/readiness` where none is given, in bytes.
const READY_LAG_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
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

pub(super) const PATHS: &[(&str, Check)] = &[
    ("/primary", Check::Primary),
    ("/master", Check::Primary),
    ("/leader", Check::Primary),
    ("/read-write", Check::Primary),
    ("/standby-leader", Check::StandbyLeader),
    ("/standby_leader", Check::StandbyLeader),
    ("/replica", Check::Replica),
    ("/read-only", Check::ReadOnly),
    ("/sync", Check::Sync),
    ("/synchronous", Check::Sync),
    ("/read-only-sync", Check::ReadOnlySync),
    ("/read-only-synchronous", Check::ReadOnlySync),
    ("/quorum", Check::Quorum),
    ("/read-only-quorum", Check::ReadOnlyQuorum),
    ("/async", Check::Async),
    ("/asynchronous", Check::Async),
    ("/health", Check::Health),
    ("/liveness", Check::Liveness),
    ("/readiness", Check::Readiness),
];

/// What is asked for besides; names that nobody knows are passed over, as Patroni does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Asked {
    /// `lag`: bytes of WAL that it may lack.
    lag: Option<u64>,
    /// `mode=write`: what counts is what it has received, not what it has replayed.
    received: bool,
    /// `replication_state=streaming`.
    streaming: bool,
    /// `tag_NAME=VALUE`.
    tags: BTreeMap<String, String>,
}

impl Asked {
    fn of(query: Option<&str>) -> Asked {
        let mut asked = Asked::default();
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

pub(super) async fn answer(desk: Desk, check: Check, query: Option<String>) -> Response {
    let here = Here::of(&desk);
    let well = passes(&here, check, &Asked::of(query.as_deref()));
    let status = if well { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(document(&desk, &here))).into_response()
}

fn passes(here: &Here, check: Check, asked: &Asked) -> bool {
    let near = || asked.lag.is_none_or(|most| here.lag(asked.received).is_some_and(|lag| lag <= most));
    let replica = || here.is_replica() && near() && (!asked.streaming || here.streams());
    let acknowledges = |all: &[Waits]| all.contains(&here.waits());
    let well = match check {
        // Which of its tags a leader has matters to nobody who writes.
        Check::Primary => return here.is_primary(),
        Check::StandbyLeader => return false,
        Check::Liveness => return here.is_live(),
        Check::Readiness => {
            let most = asked.lag.unwrap_or(READY_LAG_MAX);
            let ready =
                || here.runs() && here.streams() && here.lag(asked.received).is_some_and(|l| l <= most);
            return here.is_primary() || ready();
        }
        Check::Replica => replica(),
        Check::ReadOnly => here.is_primary() || replica(),
        Check::Sync => acknowledges(&[Waits::Always]) && replica(),
        Check::ReadOnlySync => here.is_primary() || acknowledges(&[Waits::Always]) && replica(),
        Check::Quorum => acknowledges(&[Waits::Among, Waits::Always]) && replica(),
        Check::ReadOnlyQuorum => {
            here.is_primary() || acknowledges(&[Waits::Among, Waits::Always]) && replica()
        }
        Check::Async => acknowledges(&[Waits::Never]) && replica(),
        Check::Health => here.runs(),
    };
    well && has_tags(here, &asked.tags)
}

fn has_tags(here: &Here, asked: &BTreeMap<String, String>) -> bool {
    let own = here.member().map(tags).unwrap_or_default();
    let text =
        |name: &String| own.get(name).map(|v| v.as_str().map_or_else(|| v.to_string(), str::to_string));
    asked.iter().all(|(name, value)| text(name).as_ref() == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_besides_is_read_as_patroni_reads_it() {
        let asked = Asked::of(Some("lag=16MB&mode=write&tag_zone=west&other=1"));
        let tags = BTreeMap::from([("zone".to_string(), "west".to_string())]);
        assert_eq!(asked, Asked { lag: Some(16 << 20), received: true, streaming: false, tags });
        assert_eq!(Asked::of(Some("lag=much")), Asked::default());
        assert_eq!(Asked::of(None), Asked::default());
        assert_eq!((bytes("1048576"), bytes("99999999999TB")), (Some(1 << 20), None));
    }
}
