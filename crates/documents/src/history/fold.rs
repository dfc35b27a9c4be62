//! Folds the history into one line for each thing that happened.
//!
//! An event is shown unless it is known to be a routine step. The start of an operation is shown until
//! the line for its completion replaces it, so a failed or unfinished operation stays visible. Later
//! events only ever remove lines: a client that polls for new events misses none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cluster::command::Trigger;
use cluster::election_state::RebuildMethod;
use cluster::epoch::Purpose;
use cluster::rds::step::FleetChange;
use cluster::reason::{CATCHING_UP, CAUGHT_UP, REBUILDING, after_rebuild, sync_standbys};
use cluster::state::HistoryEvent;
use cluster::{MemberId, NodeId, Reason, SyncRule, Term};
use itertools::Itertools;

use crate::units::span;

/// An operation that takes longer than this keeps its start line in the short history, to show when the
/// disruption began.
const BRIEF_MS: u64 = 10_000;

/// For each event, its line in the short history.
pub(super) fn summaries(history: &VecDeque<HistoryEvent>) -> Vec<Option<String>> {
    let mut fold = Fold::default();
    for event in history {
        fold.now_ms = event.at_ms;
        let line = fold.line(event);
        fold.lines.push(line);
    }
    fold.lines
}

/// The event that started an operation.
#[derive(Clone, Copy)]
struct Start {
    index: usize,
    at_ms: u64,
}

/// A failover or switchover whose new primary does not accept writes yet.
struct PrimaryChange<'a> {
    start: Start,
    term: Term,
    from: &'a NodeId,
    trigger: &'a Trigger,
    sync_before: Option<&'a SyncRule>,
}

struct SwitchoverRequest<'a> {
    /// `None` for a scheduled switchover, whose request stays a separate line in the short history.
    start: Option<Start>,
    to: Option<&'a NodeId>,
}

/// A member that is joining or being rebuilt.
struct Join {
    start: Start,
    is_first: bool,
    method: Option<RebuildMethod>,
}

/// The lines so far, and the operations in progress.
#[derive(Default)]
struct Fold<'a> {
    lines: Vec<Option<String>>,
    now_ms: u64,
    change: Option<PrimaryChange<'a>>,
    /// The major upgrade or restore in place that has caused `change`.
    epoch: Option<(Start, &'a Purpose)>,
    switchover: Option<SwitchoverRequest<'a>>,
    /// The latest synchronous standbys; `None` until an event names them.
    sync: Option<&'a SyncRule>,
    /// Whether the current change of synchronous standbys is routine, so that its completion gets no summary
    /// line.
    sync_is_routine: bool,
    /// Members about to become synchronous as the last step of an operation. The history already shows that
    /// operation, so this step needs no line.
    returning: BTreeSet<&'a NodeId>,
    restarting: BTreeSet<&'a NodeId>,
    added: BTreeMap<&'a NodeId, Start>,
    joining: BTreeMap<&'a NodeId, Join>,
    leaving: BTreeMap<&'a NodeId, Start>,
}

impl<'a> Fold<'a> {
    fn line(&mut self, event: &'a HistoryEvent) -> Option<String> {
        let start = self.start();
        match &event.reason {
            Reason::TermBegan { trigger, old_leader: Some(from) } => {
                self.change =
                    Some(PrimaryChange { start, term: event.term, from, trigger, sync_before: self.sync });
                self.epoch = None;
                self.returning.clear();
            }
            Reason::EpochBegan(purpose) => self.epoch = Some((start, purpose)),
            Reason::Elected { rule, .. } => {
                self.sync = Some(rule);
                if self.change.as_ref().is_some_and(|change| change.term == event.term) {
                    return None;
                }
            }
            Reason::Opened { leader, .. } => return Some(self.opened(event, leader)),
            Reason::SwitchoverAsked { to, at_ms } => {
                return self.requested(event, to.as_ref(), at_ms.is_some());
            }
            Reason::SwitchoverCancelled(why) => return Some(self.canceled(why)),
            Reason::RuleBegan { from, to, .. } => return self.sync_changing(from, to),
            Reason::RuleInForce { rule, .. } => return self.sync_changed(rule),
            Reason::RestartAsked { nodes, .. } => self.restarting.extend(nodes),
            Reason::Restarted(node) => return Some(self.restarted(node)),
            Reason::RestartCancelled { .. } => {
                self.restarting.clear();
                self.returning.clear();
            }
            Reason::MemberAdded(node) => _ = self.added.insert(node, start),
            Reason::Invited(node) if self.was_just_added(node) => return None,
            Reason::Redeemed(node) if self.added.contains_key(node) => return None,
            Reason::MemberJoined(member) => return Some(self.joined(member)),
            Reason::MemberStateChanged { member, state, rebuilt } => {
                return self.member_state(event, &member.node, state, *rebuilt);
            }
            Reason::MemberLeaving(node) => _ = self.leaving.insert(node, start),
            Reason::MemberRemoved(node) => self.removed(node),
            // The operation that was carried out has recorded its own event.
            Reason::Unplanned { outcome: Some(outcome), .. } if outcome == "done" => return None,
            Reason::Rds(step) if matches!(**step, FleetChange::Try) => return None,
            Reason::Claimed { .. }
            | Reason::TermBegan { old_leader: None, .. }
            | Reason::ReinitAsked(_)
            | Reason::Paused
            | Reason::Resumed
            | Reason::Rds(_)
            | Reason::SettingsChanged { .. }
            | Reason::TagsChanged { .. }
            | Reason::Maintenance { .. }
            | Reason::ReloadAsked
            | Reason::Planned(_)
            | Reason::Unplanned { .. }
            | Reason::Standby(_)
            | Reason::TokenCreated { .. }
            | Reason::TokenRevoked(_)
            | Reason::ClientsDisconnected { .. }
            | Reason::Invited(_)
            | Reason::Redeemed(_)
            | Reason::Operation(..)
            | Reason::Raised { .. }
            | Reason::NewStoreForced { .. }
            | Reason::Contested { .. }
            | Reason::MayBeLost { .. }
            | Reason::Incident(_)
            | Reason::Backup(_) => {}
        }
        Some(event.reason.to_string())
    }

    fn was_just_added(&self, node: &NodeId) -> bool {
        self.added.get(node).is_some_and(|added| added.index + 1 == self.start().index)
    }

    /// The current event, as the start of an operation.
    fn start(&self) -> Start {
        Start { index: self.lines.len(), at_ms: self.now_ms }
    }

    /// Ends an operation with the current event, and returns its duration in milliseconds.
    fn finish(&mut self, start: Start) -> u64 {
        let elapsed_ms = self.now_ms.saturating_sub(start.at_ms);
        if elapsed_ms <= BRIEF_MS {
            self.lines[start.index] = None;
        }
        elapsed_ms
    }

    fn requested(&mut self, event: &HistoryEvent, to: Option<&'a NodeId>, scheduled: bool) -> Option<String> {
        // The primary records a second request when it chooses the target.
        if let Some(request) = self.switchover.as_mut().filter(|r| r.to.is_none() && to.is_some()) {
            request.to = to;
            return None;
        }
        self.switchover = Some(SwitchoverRequest { start: (!scheduled).then(|| self.start()), to });
        Some(format!("{}{}", event.reason, if scheduled { " for a scheduled time" } else { "" }))
    }

    fn canceled(&mut self, why: &str) -> String {
        let request = self.switchover.take();
        if let Some(start) = request.as_ref().and_then(|r| r.start) {
            self.finish(start);
        }
        let target = request.and_then(|r| r.to).map_or(String::new(), |to| format!(" to {to}"));
        format!("switchover{target} canceled: {why}")
    }

    fn opened(&mut self, event: &HistoryEvent, to: &NodeId) -> String {
        let request = self.switchover.take();
        let Some(change) = self.change.take().filter(|change| change.term == event.term) else {
            return event.reason.to_string();
        };
        let PrimaryChange { start, from, trigger, sync_before, .. } = change;
        let planned = matches!(trigger, Trigger::HandedOver { .. });
        let mut elapsed_ms = self.finish(start);
        if planned {
            if let Some(requested) = request.as_ref().and_then(|r| r.start) {
                elapsed_ms = self.finish(requested);
            }
            self.returning.insert(from);
            self.returning.extend(sync_before.into_iter().flat_map(SyncRule::standbys).map(|m| &m.node));
        }
        let took = span(elapsed_ms);
        let mut parts = vec![match (self.epoch.take(), planned, from == to) {
            (Some((began, purpose)), ..) => {
                self.finish(began);
                format!("the {purpose} took effect, with {to} as the primary")
            }
            (None, true, false) => format!("switchover from {from} to {to} completed in {took}"),
            (None, true, true) => format!("primary {to} restarted in place in {took}"),
            (None, false, false) => format!("failover from {from} to {to} completed in {took}: {trigger}"),
            (None, false, true) => format!("primary {to} re-elected in {took}: {trigger}"),
        }];
        if request.is_some() && !planned {
            parts.push("the requested switchover did not complete".to_string());
        }
        if let Some(sync) = self.sync {
            let is_kept = |m: &MemberId| planned || m.node == *to || sync.names(m);
            if !sync_before.is_some_and(|old| old.acks() == sync.acks() && old.standbys().iter().all(is_kept))
            {
                parts.push(format!("synchronous standbys: {}", sync_standbys(sync)));
            }
        }
        parts.join("; ")
    }

    /// The line for the start of a change of synchronous standbys. A removal is shown now, because it may
    /// take effect at once. An addition is shown when it is confirmed.
    fn sync_changing(&mut self, from: &'a SyncRule, to: &'a SyncRule) -> Option<String> {
        (self.sync, self.sync_is_routine) = (Some(to), to.acks() <= from.acks());
        for added in to.standbys().difference(from.standbys()) {
            self.sync_is_routine &= self.returning.remove(&added.node);
        }
        let dropped: Vec<&NodeId> = from.standbys().difference(to.standbys()).map(|m| &m.node).collect();
        let is_weaker = to.acks() < from.acks();
        if !is_weaker && dropped.iter().all(|node| self.restarting.contains(node)) {
            self.returning.extend(dropped);
            return None;
        }
        self.returning.retain(|node| !dropped.contains(node));
        let (old, new) = (sync_standbys(from), sync_standbys(to));
        Some(if is_weaker {
            format!("durability reduced: synchronous standbys changed from {old} to {new}")
        } else {
            format!("{} removed from the synchronous standbys, leaving {new}", dropped.iter().join(", "))
        })
    }

    fn sync_changed(&mut self, rule: &'a SyncRule) -> Option<String> {
        self.sync = Some(rule);
        let is_routine = std::mem::take(&mut self.sync_is_routine);
        (!is_routine).then(|| format!("synchronous standbys: {}", sync_standbys(rule)))
    }

    fn restarted(&mut self, node: &NodeId) -> String {
        self.restarting.remove(node);
        match self.restarting.len() {
            0 => format!("PostgreSQL restarted on {node}"),
            remaining => format!("PostgreSQL restarted on {node} ({remaining} remaining)"),
        }
    }

    fn joined(&mut self, member: &'a MemberId) -> String {
        let (node, is_first) = (&member.node, member.incarnation == 1);
        if let Some(added) = self.added.remove(node) {
            self.finish(added);
        }
        self.restarting.remove(node);
        if !is_first {
            // The member has lost its data or was declared lost, so this line is never replaced.
            self.joining.remove(node);
            return format!("{node} rejoined as a new member (incarnation {})", member.incarnation);
        }
        self.joining.insert(node, Join { start: self.start(), is_first, method: None });
        format!("member {node} joined")
    }

    fn member_state(
        &mut self,
        event: &HistoryEvent,
        node: &'a NodeId,
        state: &str,
        method: Option<RebuildMethod>,
    ) -> Option<String> {
        match (state, self.joining.remove(node)) {
            (REBUILDING, _) => {
                self.joining.insert(node, Join { start: self.start(), is_first: false, method: None });
            }
            (CATCHING_UP, Some(join)) => {
                self.joining.insert(node, Join { method, ..join });
                return None;
            }
            // An epoch begins a rebuild without an event of its own.
            (CATCHING_UP, None) if method.is_some() => {
                self.joining.insert(node, Join { start: self.start(), is_first: false, method });
            }
            (CAUGHT_UP, Some(join)) => {
                self.returning.insert(node);
                let (took, how) = (span(self.finish(join.start)), after_rebuild(join.method));
                let verb = if join.is_first { "joined" } else { "rejoined" };
                // Older agents do not record the method.
                let how = if how.is_empty() && !join.is_first { " after a rewind or full copy" } else { how };
                return Some(format!("member {node} {verb}{how} and caught up in {took}"));
            }
            _ => {}
        }
        Some(event.reason.to_string())
    }

    fn removed(&mut self, node: &NodeId) {
        if let Some(start) = self.leaving.remove(node) {
            self.finish(start);
        }
        self.added.remove(node);
        self.restarting.remove(node);
    }
}
