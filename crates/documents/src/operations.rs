//! Requests and responses for restarts, maintenance and scheduled operations.

use std::collections::BTreeSet;

use cluster::operation::{OperationKind, Outcome, RestoredCopy};
use cluster::{ClusterState, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/members/{name}/maintenance`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MaintenanceBody {
    /// True to begin maintenance, false to end it.
    pub on: bool,
    /// Schedule the operation for this time, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// End maintenance automatically after this many milliseconds.
    pub for_ms: Option<u64>,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
}

/// Request body of `POST /v1/restart`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestartBody {
    /// Members on which to restart PostgreSQL; all if empty.
    pub nodes: BTreeSet<NodeId>,
    /// Restart the primary first, as required when lowering a setting such as `max_connections`.
    pub leader_first: bool,
    /// Restart a standby even if commits block while it is down.
    pub anyway: bool,
    /// Schedule the operation for this time, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
}

/// Request body of `POST /v1/pause`, `/v1/resume` and `/v1/reload`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ScheduleBody {
    /// Schedule the operation for this time, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// For a pause, resume automatic failover after this many milliseconds.
    pub for_ms: Option<u64>,
}

/// Running and recently ended cluster-wide operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationList {
    /// Revision of the cluster state that the agent knows.
    pub revision: u64,
    /// The latest operation of each kind.
    pub operations: Vec<OperationStatus>,
}

/// The progress of a cluster-wide operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationStatus {
    /// The kind, which also identifies a running operation.
    pub kind: OperationKind,
    /// The revision that started a rotation, a major upgrade or a restore in place; null for other kinds.
    pub id: Option<u64>,
    /// Description of the current step; null once the operation has ended.
    pub step: Option<String>,
    /// What the members are doing in this step.
    pub detail: Option<String>,
    /// Null while the operation is running.
    pub outcome: Option<Outcome>,
    /// Why the operation is held up, or why it did not complete.
    pub error: Option<String>,
    /// When the operation ended, in Unix milliseconds.
    pub at_ms: Option<u64>,
    /// The copy of a restore in place, once it has reached its target.
    pub restored: Option<RestoredCopy>,
}

/// A running operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RunningOperation {
    /// The kind, as in `/v1/operations`.
    pub kind: String,
    /// Description of the current step.
    pub step: String,
    /// What the members are doing in this step; null if unknown.
    pub detail: Option<String>,
    /// How much of that work is done; null if unknown.
    pub percent: Option<u8>,
}

/// A scheduled operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanStatus {
    /// ID with which to cancel the operation; null for a scheduled switchover.
    pub id: Option<u64>,
    /// Scheduled time, in Unix milliseconds.
    pub at_ms: u64,
    /// Description of the operation.
    pub what: String,
}

/// All scheduled operations, earliest first.
pub fn planned(state: &ClusterState) -> Vec<PlanStatus> {
    let all = state.plans.iter();
    let mut all: Vec<PlanStatus> =
        all.map(|p| PlanStatus { id: Some(p.id), at_ms: p.at_ms, what: p.task.to_string() }).collect();
    let target = state.leadership.target.as_ref();
    all.extend(target.and_then(|t| {
        let to = t.to.as_ref().map_or("the best standby", |n| n.as_str());
        Some(PlanStatus { id: None, at_ms: t.at_ms?, what: format!("switch over to {to}") })
    }));
    all.sort_by_key(|p| p.at_ms);
    all
}
