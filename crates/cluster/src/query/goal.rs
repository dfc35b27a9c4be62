//! Checks whether the cluster is already in the state that an operator asks for.
//!
//! The result of `ClusterState::apply` does not show this. It accepts some repeated requests, and rejects
//! others with the same error code as a real conflict.

use alloc::format;
use alloc::string::{String, ToString};

use crate::fleet::Policy;
use crate::history::reason::Reason;
use crate::member::{Member, MemberState, Registration, Tags};
use crate::plan::Task;
use crate::policy::Settings;
use crate::standby_cluster::{Source, StandbyPhase};
use crate::state::{ClusterState, Phase};
use crate::types::NodeId;

/// The tolerance when comparing a requested duration with a scheduled one. They can differ, because an agent
/// reads its clock once to schedule the end and again to date the history entry.
const DURATION_TOLERANCE_MS: u64 = 500;

/// The state that a request asks for.
#[derive(Clone, Copy)]
pub enum Goal<'a> {
    /// A task is in effect, or is scheduled.
    Task {
        task: &'a Task,
        /// The task's scheduled time, in Unix milliseconds.
        at_ms: Option<u64>,
        /// The duration of a pause or of maintenance.
        for_ms: Option<u64>,
    },
    /// This switchover is pending, or its target is the primary.
    Switchover {
        to: Option<&'a NodeId>,
        /// The switchover's scheduled time, in Unix milliseconds.
        at_ms: Option<u64>,
        /// Whether the current primary accepts writes.
        is_writable: bool,
    },
    /// No switchover is pending.
    NoSwitchover,
    /// No restart is in progress or scheduled.
    NoRestart,
    /// The scheduled operation with this ID was canceled.
    Canceled(u64),
    /// The member exists with this registration. Empty addresses and default tags act as wildcards.
    Member(&'a NodeId, &'a Registration),
    /// The member was removed, or its removal is in progress.
    Removed(&'a NodeId),
    /// The member has these tags.
    Tags(&'a NodeId, &'a Tags),
    /// These settings are in force.
    Settings(&'a Settings),
    /// This RDS policy is in force.
    RdsPolicy(&'a Policy),
    /// The cluster is a standby cluster of this source.
    Follows(&'a Source),
    /// The cluster is a former standby cluster.
    Promoted,
}

impl Goal<'_> {
    /// If `state` already meets the goal, returns a message that tells the operator so.
    #[must_use]
    pub fn met_by(self, state: &ClusterState) -> Option<String> {
        if !state.exists() || state.contested.is_some() {
            return None;
        }
        match self {
            Self::Task { task, at_ms: Some(at_ms), for_ms } => scheduled(state, task, at_ms, for_ms),
            Self::Task { task, at_ms: None, for_ms } => in_effect(state, task, for_ms),
            Self::Switchover { to, at_ms, is_writable } => switched(state, to, at_ms, is_writable),
            Self::NoSwitchover => when(state.leadership.target.is_none(), "no switchover is scheduled"),
            Self::NoRestart => {
                let is_pending = state.members.values().any(|member| member.restart.is_some())
                    || state.plans.iter().any(|plan| matches!(plan.task, Task::Restart { .. }));
                when(!is_pending, "no restart is in progress or scheduled")
            }
            Self::Canceled(id) => {
                was_canceled(state, id).then(|| format!("operation {id} is no longer scheduled"))
            }
            Self::Member(node, wanted) => is_registered(state, member(state, node)?, wanted)
                .then(|| format!("{node} is already a member")),
            Self::Removed(node) => removed(state, node),
            Self::Tags(node, tags) => {
                (member(state, node)?.tags == *tags).then(|| format!("{node} already has these tags: {tags}"))
            }
            Self::Settings(settings) => {
                when(state.settings == *settings, "these settings are already stored")
            }
            Self::RdsPolicy(policy) => {
                when(state.rds.as_ref()?.policy == *policy, "this policy is already in force")
            }
            Self::Follows(source) => {
                let follows = state.follows.as_ref()?;
                (follows.stage == StandbyPhase::Following && follows.source == *source)
                    .then(|| format!("'{}' already follows '{}'", state.cluster, source.cluster))
            }
            Self::Promoted => {
                when(state.follows.is_none() && state.promoted.is_some(), "this cluster is already promoted")
            }
        }
    }
}

fn when(is_met: bool, message: &str) -> Option<String> {
    is_met.then(|| message.to_string())
}

fn member<'a>(state: &'a ClusterState, node: &NodeId) -> Option<&'a Member> {
    state.members.get(node).filter(|member| member.state != MemberState::Removed)
}

fn scheduled(state: &ClusterState, task: &Task, at_ms: u64, for_ms: Option<u64>) -> Option<String> {
    let find = |task: &Task, at_ms: u64| {
        state.plans.iter().find(|plan| plan.task == *task && plan.at_ms == at_ms).map(|plan| plan.id)
    };
    if let Some((end, for_ms)) = task.end().zip(for_ms) {
        find(&end, at_ms.saturating_add(for_ms))?;
    }
    find(task, at_ms).map(|id| format!("already scheduled: {task} (ID {id})"))
}

fn in_effect(state: &ClusterState, task: &Task, for_ms: Option<u64>) -> Option<String> {
    let is_scheduled = |task: &Task| state.plans.iter().any(|plan| plan.task == *task);
    let message = match task {
        Task::Restart { .. } | Task::Reload => None,
        Task::Pause => when(state.leadership.paused, "automatic failover is already paused"),
        Task::Resume => when(!state.leadership.paused, "automatic failover is already enabled"),
        Task::Maintain { node, on: true } => (member(state, node)?.maintenance && !state.is_led_by(node))
            .then(|| format!("{node} is already in maintenance")),
        Task::Maintain { node, on: false } => {
            // Ending maintenance also cancels a scheduled start.
            let will_start = is_scheduled(&Task::Maintain { node: node.clone(), on: true });
            (!member(state, node)?.maintenance && !will_start)
                .then(|| format!("{node} is not in maintenance"))
        }
    }?;
    let Some(end) = task.end() else { return Some(message) };
    // A request without a duration is met only if no end is scheduled.
    let Some(for_ms) = for_ms else { return (!is_scheduled(&end)).then_some(message) };
    let next = state.plans.iter().filter(|plan| plan.task == end).min_by_key(|plan| plan.at_ms)?;
    let planned = state
        .history
        .iter()
        .find(|event| matches!(&event.reason, Reason::Planned(plan) if plan.id == next.id))?;
    (planned.at_ms.saturating_add(for_ms).abs_diff(next.at_ms) <= DURATION_TOLERANCE_MS)
        .then(|| format!("{message}; the scheduled end (ID {}) was not postponed", next.id))
}

fn switched(
    state: &ClusterState,
    to: Option<&NodeId>,
    at_ms: Option<u64>,
    is_writable: bool,
) -> Option<String> {
    if let Some(pending) = &state.leadership.target {
        let is_same = pending.to.as_ref() == to && pending.at_ms == at_ms;
        return when(is_same, "this switchover is already scheduled or in progress");
    }
    let is_settled = is_writable && state.leadership.phase == Phase::Open && state.follows.is_none();
    let to = to?;
    (is_settled && at_ms.is_none() && state.is_led_by(to)).then(|| format!("{to} is already the primary"))
}

fn was_canceled(state: &ClusterState, id: u64) -> bool {
    let has_run = state
        .history
        .iter()
        .any(|event| matches!(&event.reason, Reason::Unplanned { plan, outcome: Some(_) } if plan.id == id));
    (1..=state.plan_next).contains(&id) && !has_run && state.plans.iter().all(|plan| plan.id != id)
}

fn is_registered(state: &ClusterState, member: &Member, wanted: &Registration) -> bool {
    let (new, old) = (&wanted.addresses, &member.addresses);
    let addresses = [(&new.peers, &old.peers), (&new.api, &old.api), (&new.postgres, &old.postgres)];
    // Every member of an RDS cluster becomes a witness.
    (member.kind == wanted.kind || state.rds.is_some())
        && !member.leaving
        && (wanted.tags == member.tags || wanted.tags == Tags::default())
        && addresses.iter().all(|(new, old)| new.is_empty() || new == old)
}

fn removed(state: &ClusterState, node: &NodeId) -> Option<String> {
    let id = state.member_id(node)?;
    let Some(member) = member(state, node) else { return Some(format!("member {node} was already removed")) };
    (member.leaving && state.is_needed(&id) && !state.is_led_by(node))
        .then(|| format!("member {node} is already being removed"))
}
