//! Exports one OpenTelemetry trace for each change of primary, with a span for each phase.
//!
//! The new primary builds the trace from the history, and sends it to the configured collector as OTLP/HTTP
//! JSON. The IDs derive from the cluster and the term, so a retry creates no duplicate. Failures are only
//! logged.

use std::time::Duration;

use api::Client;
use cluster::command::Trigger;
use cluster::state::{HistoryEvent, Phase};
use cluster::{ClusterState, NodeId, Reason, Term};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use store::Store;

const TRIES_MAX: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// `SPAN_KIND_INTERNAL`.
const INTERNAL: u32 = 1;

/// Exports a trace each time this member becomes the primary of a new term.
pub async fn send(collector: String, me: NodeId, store: Store) {
    let collector = Client { trust: api::TlsTrust::Plain, ..Client::of(collector) };
    let mut state = store.watch();
    let mut exported = state.borrow_and_update().leadership.term;
    while state.changed().await.is_ok() {
        let now = state.borrow_and_update().clone();
        let leads = now.is_led_by(&me);
        if now.leadership.phase == Phase::Open && now.leadership.term > exported {
            exported = now.leadership.term;
            if let Some(trace) = trace(&now, exported).filter(|_| leads) {
                deliver(&collector, exported, &trace).await;
            }
        }
    }
}

async fn deliver(collector: &Client, term: Term, trace: &Value) {
    for _ in 0..TRIES_MAX {
        match collector.send::<Value>("POST", "/v1/traces", trace).await {
            Ok(_) => return,
            Err(why) => tracing::warn!(%term, %why, "could not export the trace of this term"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

struct Span {
    name: &'static str,
    from_ms: u64,
    to_ms: u64,
    why: String,
}

/// The trace of an open term. `None` for the first term, or if the term's history has expired.
fn trace(state: &ClusterState, term: Term) -> Option<Value> {
    let mine = || state.history.iter().filter(|e| e.term == term);
    let began = mine().find(|e| matches!(e.reason, Reason::TermBegan { .. }))?;
    let elected = mine().find(|e| matches!(e.reason, Reason::Elected { .. }))?;
    let opened = mine().find(|e| matches!(e.reason, Reason::Opened { .. }))?;
    let Reason::TermBegan { trigger, .. } = &began.reason else { return None };
    let (name, before) = before(state, began, trigger);
    let from = before.as_ref().map_or(began.at_ms, |s| s.from_ms);
    let phase = |name, from: &HistoryEvent, to: &HistoryEvent| Span {
        name,
        from_ms: from.at_ms,
        to_ms: to.at_ms,
        why: to.reason.to_string(),
    };
    let whole = Span { name, from_ms: from, to_ms: opened.at_ms, why: began.reason.to_string() };
    let phases = [phase("choose a leader", began, elected), phase("open its server", elected, opened)];
    let id = Sha256::digest(format!("{}/{}/{term}", state.cluster, state.sysid));
    let spans = [whole].into_iter().chain(before).chain(phases).enumerate();
    let spans: Vec<Value> = spans.map(|(i, span)| otlp_span(&span, &id, i, state, term)).collect();
    let service = json!([
        { "key": "service.name", "value": { "stringValue": "tanist" } },
        { "key": "service.version", "value": { "stringValue": env!("CARGO_PKG_VERSION") } },
    ]);
    Some(json!({ "resourceSpans": [{
        "resource": { "attributes": service },
        "scopeSpans": [{ "scope": { "name": "tanist" }, "spans": spans }],
    }] }))
}

/// Returns "failover" or "switchover", and the trace span for the time before the new term began.
fn before(state: &ClusterState, began: &HistoryEvent, trigger: &Trigger) -> (&'static str, Option<Span>) {
    let span = |name, from_ms| Span { name, from_ms, to_ms: began.at_ms, why: trigger.to_string() };
    match trigger {
        Trigger::Missed { silent_ms, .. } => {
            ("failover", Some(span("miss the leader", began.at_ms.saturating_sub(*silent_ms))))
        }
        Trigger::HandedOver { .. } => {
            let asked = |e: &&HistoryEvent| matches!(e.reason, Reason::SwitchoverAsked { .. });
            let asked = state.history.iter().filter(|e| e.revision < began.revision).rfind(asked);
            ("switchover", asked.map(|e| span("prepare and hand over", e.at_ms)))
        }
        Trigger::Resigned { .. } | Trigger::Operator { .. } | Trigger::Stuck { .. } => ("failover", None),
    }
}

/// Encodes a span in OTLP. Span 0 is the parent of all others.
fn otlp_span(span: &Span, id: &[u8], number: usize, state: &ClusterState, term: Term) -> Value {
    let span_id = |number: usize| format!("{}{:02x}", hex::encode(&id[16..23]), number + 1);
    let leader = state.leadership.leader.as_ref().map_or(String::new(), |l| l.node.to_string());
    // The times come from different hosts, so clock skew could make a span end before it begins.
    let to_ms = span.to_ms.max(span.from_ms);
    let mut otlp_span = json!({
        "traceId": hex::encode(&id[..16]),
        "spanId": span_id(number),
        "name": span.name,
        "kind": INTERNAL,
        "startTimeUnixNano": format!("{}000000", span.from_ms),
        "endTimeUnixNano": format!("{to_ms}000000"),
        "attributes": [
            { "key": "tanist.cluster", "value": { "stringValue": state.cluster } },
            { "key": "tanist.term", "value": { "intValue": term.0.to_string() } },
            { "key": "tanist.leader", "value": { "stringValue": leader } },
            { "key": "tanist.reason", "value": { "stringValue": span.why } },
        ],
    });
    if number > 0 {
        otlp_span["parentSpanId"] = span_id(0).into();
    }
    otlp_span
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::telemetry::metrics::tests::{id, leader_change};

    /// A history in which n2 takes over from n1 in term 2.
    fn history(trigger: Trigger) -> ClusterState {
        let (n2, asked) = (id("n2"), Reason::SwitchoverAsked { to: None, at_ms: None });
        let [began, elected, opened] = leader_change(trigger);
        // The last event comes from a host whose clock is behind.
        let reasons = [(900, asked), (1000, began), (1040, elected), (1030, opened)];
        let mut state = ClusterState { cluster: "shop".into(), ..ClusterState::default() };
        (state.leadership.term, state.leadership.phase, state.leadership.leader) =
            (Term(2), Phase::Open, Some(n2.clone()));
        state.history = (1..)
            .zip(reasons)
            .map(|(revision, (at_ms, reason))| HistoryEvent {
                requester: None,
                at_ms,
                revision,
                term: Term(if revision == 1 { 1 } else { 2 }),
                by: n2.node.clone(),
                reason,
            })
            .collect();
        state
    }

    fn spans(trigger: Trigger) -> Vec<(String, String, String)> {
        let said = trace(&history(trigger), Term(2)).expect("its history is there");
        let spans = said["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().unwrap().clone();
        let parents = spans.iter().filter(|s| s["parentSpanId"] == spans[0]["spanId"]).count();
        assert_eq!((parents, spans[0]["traceId"].as_str().unwrap().len()), (spans.len() - 1, 32));
        let text = |s: &Value, key: &str| s[key].as_str().unwrap().to_string();
        let ms = |s: &Value, key: &str| text(s, key).strip_suffix("000000").unwrap().to_string();
        spans
            .iter()
            .map(|s| (text(s, "name"), ms(s, "startTimeUnixNano"), ms(s, "endTimeUnixNano")))
            .collect()
    }

    #[test]
    fn a_failover_is_one_trace_with_its_phases() {
        let said = spans(Trigger::Missed { by: BTreeSet::new(), silent_ms: 500 });
        let wanted = [
            ("failover", 500, 1030),
            ("miss the leader", 500, 1000),
            ("choose a leader", 1000, 1040),
            ("open its server", 1040, 1040),
        ];
        assert_eq!(said, wanted.map(|(name, from, to)| (name.into(), from.to_string(), to.to_string())));
    }

    #[test]
    fn switchover_trace_starts_at_the_request() {
        let said = spans(Trigger::HandedOver { leader: id("n1"), term: Term(1) });
        assert_eq!((said[0].0.as_str(), said[0].1.as_str()), ("switchover", "900"));
        assert_eq!(said[1].0, "prepare and hand over");
    }
}
