//! History for the dashboard's timeline: each entry of `/v1/history`, with the kind of marker to draw.

use std::collections::VecDeque;

use api::history::HistoryEntry;
use cluster::command::Trigger;
use cluster::incident::{Incident, IncidentSubject};
use cluster::rds::step::FleetChange;
use cluster::state::HistoryEvent;
use cluster::{NodeId, Reason};
use serde::Serialize;

/// The maximum number of entries that a new subscriber receives.
pub const ENTRIES_MAX: usize = 400;

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TimelineEntry {
    #[serde(flatten)]
    pub entry: HistoryEntry,
    pub mark: &'static str,
    /// The member that the entry concerns.
    pub node: Option<String>,
    /// How long the primary had been unreachable before the failover.
    #[serde(skip_serializing_if = "is_zero")]
    pub silent_ms: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde requires a reference
fn is_zero(ms: &u64) -> bool {
    *ms == 0
}

/// The newest entries after `revision`, oldest first.
pub(crate) fn entries(
    history: &VecDeque<HistoryEvent>,
    revision: u64,
) -> impl Iterator<Item = TimelineEntry> {
    let new = history.iter().filter(|e| e.revision > revision).count();
    api::history::entries(history, revision).skip(new.saturating_sub(ENTRIES_MAX)).map(|(e, entry)| {
        let (mark, node) = mark(&e.reason);
        TimelineEntry { entry, mark, node, silent_ms: silent_ms(&e.reason) }
    })
}

fn silent_ms(reason: &Reason) -> u64 {
    if let Reason::TermBegan { trigger: Trigger::Missed { silent_ms, .. }, .. } = reason {
        return *silent_ms;
    }
    if let Reason::Rds(step) = reason
        && let FleetChange::Revoke { silent_ms, .. } = **step
    {
        return silent_ms;
    }
    0
}

fn mark(reason: &Reason) -> (&'static str, Option<String>) {
    use Reason as R;
    let (mark, node) = match reason {
        R::Claimed { leader, .. } => ("claimed", Some(leader)),
        R::TermBegan { trigger, old_leader } => (began(trigger), old_leader.as_ref()),
        R::Elected { leader, .. } => ("elected", Some(leader)),
        R::Opened { leader, .. } => ("opened", Some(leader)),
        R::RuleBegan { .. } => ("rule-began", None),
        R::RuleInForce { .. } => ("rule", None),
        R::MemberAdded(n) | R::MemberLeaving(n) | R::MemberRemoved(n) | R::ReinitAsked(n) => {
            ("member", Some(n))
        }
        R::MemberJoined(m) | R::MemberStateChanged { member: m, .. } => ("member", Some(&m.node)),
        R::SwitchoverAsked { to, .. } => ("asked", to.as_ref()),
        R::SwitchoverCancelled(_) => ("called-off", None),
        R::Rds(step) => rds_mark(step),
        R::Standby(_) => ("asked", None),
        R::Paused => ("paused", None),
        R::Resumed => ("resumed", None),
        R::SettingsChanged { .. } | R::ReloadAsked | R::TokenCreated { .. } | R::TokenRevoked(_) => {
            ("settings", None)
        }
        R::ClientsDisconnected { .. } => ("settings", None),
        R::TagsChanged { node, .. } => ("member", Some(node)),
        R::Invited(n) | R::Redeemed(n) => ("member", Some(n)),
        R::Maintenance { node, .. } => ("maintenance", Some(node)),
        R::RestartAsked { .. } | R::RestartCancelled { .. } | R::EpochBegan(_) => ("restart", None),
        R::Restarted(n) => ("restart", Some(n)),
        R::Planned(_) | R::Unplanned { .. } => ("plan", None),
        R::Incident(Incident { subject: IncidentSubject::Standby(n), .. }) => ("member", Some(n)),
        R::Incident(_) => ("outage", None),
        R::Backup(_) => ("backup", None),
        R::Operation(..) => ("settings", None),
        R::Raised { .. } => ("level", None),
        R::MayBeLost { leader, .. } => ("loss", Some(leader)),
        R::NewStoreForced { .. } | R::Contested { .. } => ("loss", None),
    };
    (mark, node.map(ToString::to_string))
}

fn rds_mark(step: &FleetChange) -> (&'static str, Option<&NodeId>) {
    match step {
        FleetChange::Revoke { .. } | FleetChange::Abandon(_) => ("failure", None),
        FleetChange::Ask { .. } | FleetChange::Reinstate => ("forced", None),
        FleetChange::Elect { candidate, .. } => ("elected", Some(candidate)),
        FleetChange::Open(primary) => ("opened", Some(primary)),
        FleetChange::Set(_) => ("settings", None),
        FleetChange::Try | FleetChange::Depose | FleetChange::Survey(_) | FleetChange::Ordered(_) => {
            ("member", None)
        }
    }
}

/// The marker for the start of a term.
fn began(trigger: &Trigger) -> &'static str {
    match trigger {
        Trigger::HandedOver { .. } => "switchover",
        Trigger::Resigned { .. } | Trigger::Missed { .. } | Trigger::Stuck { .. } => "failure",
        Trigger::Operator { .. } => "forced",
    }
}
