//! How hosts come in, and whom they believe: bodies and answers.

use cluster::NodeId;
use cluster::command::{Kind, Tags};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/members/{name}/token`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct InviteBody {
    /// What it is to be, if the cluster does not know it yet.
    pub kind: Kind,
    /// What it may do then.
    pub tags: Tags,
}

/// A one-time token was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IssuedJoinToken {
    /// For whom.
    pub name: NodeId,
    /// The token itself: whoever has it may join in that name.
    pub token: String,
    /// Good until then, Unix milliseconds.
    pub until_ms: u64,
}
