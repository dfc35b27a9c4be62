//! Request and response bodies of the mutating endpoints.

pub mod hosts;
pub mod tokens;

use cluster::NodeId;
use cluster::command::Tags;
use cluster::node::BadName;
pub use os::Fault;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for a switchover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SwitchoverBody {
    /// The standby to promote. If omitted, the primary chooses one.
    pub to: Option<NodeId>,
    /// Scheduled start, in Unix milliseconds. If omitted, the switchover starts immediately.
    pub at_ms: Option<u64>,
    /// Overrides the setting `switchover_grace_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_ms: Option<u64>,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
    /// In a dry run, assume that `to` has neither `no_vote` nor `upstream`, as during a site move.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub assume_vote: bool,
}

/// A request for a manual failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct FailoverBody {
    /// The term to end. The request is rejected if a later term has started, which makes retries safe. Defaults
    /// to the term that the agent knows.
    pub term: Option<u64>,
    /// The standby to promote.
    pub to: Option<NodeId>,
    /// Members to declare lost. Commits that exist only on these members are lost.
    pub accept_loss: Vec<NodeId>,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
}

/// A request to force a new state store on the receiving agent after a loss of quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NewStoreBody {
    /// Members to declare lost. Must list exactly the members that the agent cannot reach.
    pub dead: Vec<NodeId>,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
}

/// A request to add a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberBody {
    /// Name of the member.
    pub name: NodeId,
    /// Kind and addresses of the member.
    pub registration: cluster::command::Registration,
}

/// Changes to a member's tags. Omitted tags keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TagsBody {
    /// Promote the member only if an operator names it.
    pub no_failover: Option<bool>,
    /// Failover priority. Among otherwise equal candidates, the highest is promoted.
    pub priority: Option<i32>,
    /// Zone of the member; an empty string clears it.
    pub zone: Option<String>,
    /// Never use the member as a synchronous standby.
    pub no_sync: Option<bool>,
    /// Make the member a non-voter in the state store, as in a second site.
    pub no_vote: Option<bool>,
    /// WAL replay delay, in seconds.
    pub delay_s: Option<u32>,
    /// The member to stream from; an empty string selects the primary.
    pub upstream: Option<String>,
    /// Set by `tanist site move` to record a move in progress. Cleared when `no_vote` is set to true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<Vec<NodeId>>,
}

impl TagsBody {
    /// Returns `tags` with these changes applied. Fails if the upstream's name is invalid.
    pub fn onto(&self, tags: &Tags) -> Result<Tags, BadName> {
        let upstream = match self.upstream.as_deref() {
            None => tags.upstream.clone(),
            Some("") => None,
            Some(name) => Some(NodeId::new(name)?),
        };
        let moving_to = if self.no_vote == Some(true) { Vec::new() } else { tags.moving_to.clone() };
        Ok(Tags {
            moving_to: self.moving_to.clone().unwrap_or(moving_to),
            no_failover: self.no_failover.unwrap_or(tags.no_failover),
            priority: self.priority.unwrap_or(tags.priority),
            zone: self.zone.clone().unwrap_or_else(|| tags.zone.clone()),
            no_sync: self.no_sync.unwrap_or(tags.no_sync),
            no_vote: self.no_vote.unwrap_or(tags.no_vote),
            delay_s: self.delay_s.unwrap_or(tags.delay_s),
            upstream,
        })
    }
}

/// A request to inject a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FaultBody {
    /// The fault to inject.
    pub fault: Fault,
    /// Duration in milliseconds. Ignored by faults that have no duration.
    #[serde(default)]
    pub ms: u64,
    /// Also end the fault if no `PUT /v1/drill` arrives for a few seconds.
    #[serde(default)]
    pub watched: bool,
}

/// Whether a fault can be injected on this member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FaultSupport {
    /// Name of the fault.
    pub fault: Fault,
    /// Reason that the fault cannot be injected; null if it can.
    pub why_not: Option<String>,
}

/// The progress of a drill. The drill sends its first report with `POST`, which is rejected while another
/// drill is running, and then one each second with `PUT`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrillProgress {
    /// Name of the drill plan.
    pub plan: String,
    /// Description of the current step.
    pub step: String,
    /// Number of the current step, starting at 1.
    pub at: u32,
    /// Total number of steps.
    pub of: u32,
    /// Start time of the drill, in Unix milliseconds.
    pub began_ms: u64,
    /// Result of the drill; null while it is running.
    #[serde(default)]
    pub verdict: Option<String>,
}

/// The result of a mutating request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CommandOutcome {
    /// A human-readable summary.
    pub said: String,
    /// The term after the request was accepted.
    pub term: u64,
    /// Whether this was a dry run, which changes nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether the request changed anything.
    #[serde(default = "assume_changed")]
    pub changed: bool,
    /// A risk of the request, which `said` also mentions. It begins with an error code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl CommandOutcome {
    #[must_use]
    pub fn with_warning(mut self, warning: Option<String>) -> Self {
        if let Some(warning) = &warning {
            self.said += &format!(". Warning: {warning}");
        }
        Self { warning, ..self }
    }
}

/// The default for `changed`, which older agents omit. It is true because they carry out every request that
/// they accept, except for dry runs.
pub(crate) fn assume_changed() -> bool {
    true
}
