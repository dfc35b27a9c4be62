//! Restarts, maintenance and what is planned: bodies and answers.

use std::collections::BTreeSet;

use cluster::{ClusterState, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/members/{name}/maintenance`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MaintenanceBody {
    /// Whether it begins.
    pub on: bool,
    /// Not before, Unix milliseconds.
    pub at_ms: Option<u64>,
    /// It ends by itself so long after it began, in milliseconds.
    pub for_ms: Option<u64>,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// `POST /v1/restart`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestartBody {
    /// Whose servers; empty: all.
    pub nodes: BTreeSet<NodeId>,
    /// The leader's first: where a limit falls that a standby must not have below its leader's.
    pub leader_first: bool,
    /// Also where commits would have to wait for a server that is down.
    pub anyway: bool,
    /// Not before, Unix milliseconds.
    pub at_ms: Option<u64>,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// `POST /v1/pause`, `/v1/resume` and `/v1/reload`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ScheduleBody {
    /// Not before, Unix milliseconds.
    pub at_ms: Option<u64>,
    /// Of a pause: it ends by itself so long after it began, in milliseconds.
    pub for_ms: Option<u64>,
}

/// Something that is to be done later, as `status` tells it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlanStatus {
    /// By which it is called off; a planned switchover has none.
    pub id: Option<u64>,
    /// When, Unix milliseconds.
    pub at_ms: u64,
    /// What, in words.
    pub what: String,
}

/// All that is planned, the next first.
pub(crate) fn planned(state: &ClusterState) -> Vec<PlanStatus> {
    let all = state.plans.iter();
    let mut all: Vec<PlanStatus> =
        all.map(|p| PlanStatus { id: Some(p.id), at_ms: p.at_ms, what: p.task.to_string() }).collect();
    let target = state.ctl.target.as_ref();
    all.extend(target.and_then(|t| {
        let to = t.to.as_ref().map_or("the best standby", |n| n.as_str());
        Some(PlanStatus { id: None, at_ms: t.at_ms?, what: format!("switch over to {to}") })
    }));
    all.sort_by_key(|p| p.at_ms);
    all
}
