//! Bodies of requests and answers of the changing verbs.

use cluster::NodeId;
use cluster::command::Tags;
use cluster::node::BadName;
pub use os::Fault;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/switchover`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct SwitchoverBody {
    /// To whom; none lets the leader choose.
    pub to: Option<NodeId>,
    /// Not before, Unix milliseconds.
    pub at_ms: Option<u64>,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// `POST /v1/failover`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct FailoverBody {
    /// The term that it is meant to end; refused if another has begun since.
    /// Without it, the one that the agent knows.
    pub term: Option<u64>,
    /// To whom.
    pub to: Option<NodeId>,
    /// Nodes declared dead, with what only they have.
    pub accept_loss: Vec<NodeId>,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// `POST /v1/store/new`: the store is founded anew by the agent that is asked, after the loss of
/// its majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NewStoreBody {
    /// Who is declared dead: exactly those that the agent does not hear.
    pub dead: Vec<NodeId>,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// `POST /v1/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberBody {
    /// Its name.
    pub name: NodeId,
    /// What it is and where.
    pub registration: cluster::command::Registration,
}

/// `POST /v1/members/{name}/tags`: what is to change; the rest stays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TagsBody {
    /// Must not lead unless an operator names it.
    pub no_failover: Option<bool>,
    /// Among equals the highest leads.
    pub priority: Option<i32>,
    /// Where it stands; empty: nowhere in particular.
    pub zone: Option<String>,
    /// No commit waits for it.
    pub no_sync: Option<bool>,
    /// A member of a second site: it listens to the store and has no vote in it.
    pub no_vote: Option<bool>,
    /// It replays commits so many seconds late.
    pub delay_s: Option<u32>,
    /// Whose server it streams from; empty: the leader's.
    pub upstream: Option<String>,
    /// Of `site move`: see `Tags::moving_to`. It ends when the member is of the second site again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<Vec<NodeId>>,
}

impl TagsBody {
    /// `tags` as they are to be.
    ///
    /// # Errors
    /// That an upstream has no good name.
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

/// `POST /v1/drill/fault`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FaultBody {
    /// Which.
    pub fault: Fault,
    /// How long it lasts, in milliseconds; of no meaning for some.
    #[serde(default)]
    pub ms: u64,
    /// It also ends when no drill has been heard of for some seconds (`PUT /v1/drill`).
    #[serde(default)]
    pub watched: bool,
}

/// One line of `GET /v1/drill/faults`: whether a fault can be made on the node that is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FaultSupport {
    /// Which.
    pub fault: Fault,
    /// Why not, if it can't.
    pub why_not: Option<String>,
}

/// `PUT /v1/drill`: a running drill tells the agents what it does, once a second. `GET` gives it to whoever shows it;
/// `null` when none runs. The first is sent by `POST`, which is refused while another drill runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrillProgress {
    /// Name of its plan.
    pub plan: String,
    /// What it does now, in words.
    pub step: String,
    /// Which step that is, from 1 on.
    pub at: u32,
    /// Of how many.
    pub of: u32,
    /// When the drill began, Unix milliseconds.
    pub began_ms: u64,
    /// It is over, and how it ended.
    #[serde(default)]
    pub verdict: Option<String>,
}

/// What a verb did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CommandOutcome {
    /// In one sentence.
    pub said: String,
    /// The term after it.
    pub term: u64,
    /// Nothing was changed.
    #[serde(default)]
    pub dry_run: bool,
}

/// Why a verb was not done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// The error code.
    pub code: String,
    /// What happened, in one sentence.
    pub what: String,
    /// What to do, in one sentence.
    #[serde(rename = "do")]
    pub advice: String,
}
