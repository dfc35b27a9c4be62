//! Requests and responses of `/v1/verification`.

use cluster::operation::Outcome;
use cluster::report::Damage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/verification`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct VerifyBody {
    /// Verify only this database.
    pub database: Option<String>,
    /// Verify only this table of `database`, with its partitions and indexes.
    pub table: Option<String>,
    /// Overrides `verification_rate_mb`.
    pub rate_mb: Option<u32>,
    /// Continue the latest verification instead of beginning one.
    pub resume: bool,
}

/// The progress or result of a comparison of the members' data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Verification {
    /// When it began, in Unix milliseconds. This also identifies it.
    pub began_ms: u64,
    /// What it compares, in words.
    pub scope: String,
    /// Whether `verification_interval_s` has started it.
    pub is_scheduled: bool,
    /// How much of it is done.
    pub percent: u8,
    /// The pages that each member has read.
    pub pages_read: u64,
    /// Those of tables and B-trees whose contents were the same on the primary and on a standby.
    pub pages_equal: u64,
    /// Null while it is running.
    pub outcome: Option<Outcome>,
    /// When it ended, in Unix milliseconds.
    pub ended_ms: Option<u64>,
    /// Why it waits, or has failed.
    pub error: Option<String>,
    /// The data members.
    pub members: Vec<MemberCopy>,
}

/// One member's copy of the database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberCopy {
    /// Name of the member.
    pub name: String,
    /// Whether the member has taken part in every step.
    pub is_included: bool,
    /// The damage on record, from this verification or from earlier checks.
    pub damage: Vec<Damage>,
}
