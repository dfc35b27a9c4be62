//! Metrics of primary changes: their number, their causes, and the phases of the last one.
//!
//! They come from the replicated history, so all agents agree. The history keeps only 1,000 events, so counts
//! derived from it are gauges.

use api::exposition::MetricsPage;
use cluster::command::Trigger;
use cluster::state::HistoryEvent;
use cluster::{ClusterState, NodeId, Reason, Term};

use super::seconds;

const RECENT_MS: u64 = 30 * 60_000;
/// Every reason for which a term begins.
const REASONS: [&str; 5] = ["planned", "resigned", "missed", "operator", "stuck"];

fn reason(trigger: &Trigger) -> &'static str {
    match trigger {
        Trigger::HandedOver { .. } => "planned",
        Trigger::Resigned { .. } => "resigned",
        Trigger::Missed { .. } => "missed",
        Trigger::Operator { .. } => "operator",
        Trigger::Stuck { .. } => "stuck",
    }
}

/// A completed failover or switchover. Times are in Unix milliseconds.
struct CompletedLeaderChange<'a> {
    trigger: &'a Trigger,
    from: String,
    to: String,
    /// The requested start time of a switchover.
    requested: Option<u64>,
    began: u64,
    elected: u64,
    opened: u64,
}

pub(super) fn write(page: &mut MetricsPage, state: &ClusterState, now_ms: u64) {
    let elections = state.trimmed.elections + state.elections.len();
    page.one(
        "elections_total",
        "counter",
        "Elections since the cluster was created. Use this to count primary changes over time.",
        elections,
    );
    let recent =
        state.history.iter().filter(|event| now_ms.abs_diff(event.at_ms) < RECENT_MS).filter_map(began);
    let failovers = recent
        .filter(|(trigger, _)| !matches!(trigger, Trigger::HandedOver { .. } | Trigger::Operator { .. }));
    page.one(
        "recent_failovers",
        "gauge",
        "Automatic failovers that began in the last 30 minutes.",
        failovers.count(),
    );
    let triggers: Vec<&str> = state.history.iter().filter_map(began).map(|(t, _)| reason(t)).collect();
    let help = "Primary changes in the retained history: `planned` (switchover), `resigned` (PostgreSQL \
         stopped), `missed` (heartbeat timeout), `operator` (manual failover) or `stuck` (promotion \
         did not finish).";
    page.family("leader_changes", "gauge", help);
    for name in REASONS {
        let count = triggers.iter().filter(|t| **t == name).count();
        page.value("leader_changes", &[("reason", name)], count);
    }
    let last = last(state);
    let help = "Completion time of the last primary change, in Unix seconds.";
    page.family("last_change_time_seconds", "gauge", help);
    if let Some(c) = &last {
        let labels = [("reason", reason(c.trigger)), ("from", &c.from), ("to", &c.to)];
        page.value("last_change_time_seconds", &labels, seconds(c.opened));
    }
    page.family(
        "last_change_phase_seconds",
        "gauge",
        "Duration of each phase of the last primary change: `silence` (failure detection), `handover` \
         (shutdown in a switchover), `election` and `opening` (promotion). Clock skew between hosts \
         affects the values.",
    );
    for (phase, ms) in last.iter().flat_map(phases) {
        page.value("last_change_phase_seconds", &[("phase", phase)], seconds(ms));
    }
}

/// The duration of each phase in milliseconds. Clock skew between hosts can make one appear as 0.
fn phases(c: &CompletedLeaderChange<'_>) -> [(&'static str, u64); 4] {
    let silence = if let Trigger::Missed { silent_ms, .. } = c.trigger { *silent_ms } else { 0 };
    let handover = c.requested.filter(|_| matches!(c.trigger, Trigger::HandedOver { .. }));
    [
        ("silence", silence),
        ("handover", handover.map_or(0, |requested| c.began.saturating_sub(requested))),
        ("election", c.elected.saturating_sub(c.began)),
        ("opening", c.opened.saturating_sub(c.elected)),
    ]
}

fn began(e: &HistoryEvent) -> Option<(&Trigger, Option<&NodeId>)> {
    let Reason::TermBegan { trigger, old_leader } = &e.reason else { return None };
    Some((trigger, old_leader.as_ref()))
}

/// The requested start time, if the event is a switchover request.
fn requested(e: &HistoryEvent) -> Option<u64> {
    let Reason::SwitchoverAsked { at_ms, .. } = &e.reason else { return None };
    Some(at_ms.unwrap_or(0).max(e.at_ms))
}

/// The latest primary change that completed.
fn last(state: &ClusterState) -> Option<CompletedLeaderChange<'_>> {
    let opened = state.history.iter().rfind(|e| matches!(e.reason, Reason::Opened { .. }))?;
    let of = |term: Term| state.history.iter().filter(move |e| e.term == term);
    let elected = of(opened.term).find(|e| matches!(e.reason, Reason::Elected { .. }))?;
    let Reason::Elected { leader, .. } = &elected.reason else { return None };
    let (first, (trigger, old)) = of(opened.term).find_map(|e| began(e).map(|b| (e, b)))?;
    // A switchover request is recorded again when the primary chooses the target. Use the earliest request
    // since the last cancellation.
    let called_off = |e: &HistoryEvent| matches!(e.reason, Reason::SwitchoverCancelled(_));
    let before = state.history.iter().rev().filter(|e| e.revision < first.revision);
    let before = before.take_while(|e| e.term.next() == opened.term && !called_off(e));
    Some(CompletedLeaderChange {
        trigger,
        from: old.map(ToString::to_string).unwrap_or_default(),
        to: leader.to_string(),
        requested: before.filter_map(requested).last(),
        began: first.at_ms,
        elected: elected.at_ms,
        opened: opened.at_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::metrics::tests::{id, leader_change};

    /// The phase durations for a history with these events, one second apart.
    fn durations(events: Vec<(u64, Reason)>) -> Vec<(&'static str, u64)> {
        let event = |(i, (term, reason)): (usize, (u64, Reason))| {
            let (by, i) = (NodeId::new("n1").unwrap(), i as u64 + 1);
            HistoryEvent { requester: None, at_ms: 1_000 * i, revision: i, term: Term(term), by, reason }
        };
        let history = events.into_iter().enumerate().map(event).collect();
        let state = ClusterState { history, ..ClusterState::default() };
        last(&state).iter().flat_map(phases).collect()
    }

    #[test]
    fn switchover_duration_starts_at_the_request() {
        let requested =
            |to: Option<&str>| Reason::SwitchoverAsked { to: to.map(|n| id(n).node), at_ms: None };
        let [began, elected, opened] = leader_change(Trigger::HandedOver { leader: id("n1"), term: Term(1) });
        let events = vec![
            (1, requested(None)),
            (1, Reason::SwitchoverCancelled("not now".to_string())),
            (1, requested(None)),
            (1, requested(Some("n2"))),
            (2, began),
            (2, elected),
            (2, opened),
        ];
        let parts = [("silence", 0), ("handover", 2_000), ("election", 1_000), ("opening", 1_000)];
        assert_eq!(durations(events.clone()), parts);
        assert!(durations(events[..5].to_vec()).is_empty(), "it has not ended yet");
    }
}
