//! The parameters of a major upgrade.

use alloc::string::String;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradePlan {
    /// The current major version.
    pub from: u32,
    /// The new major version.
    pub to: u32,
    /// The directory of the new programs, if it is not in a usual location.
    pub pg_bin: Option<String>,
    /// Whether the operator's SQL runs before the first term opens. Its text may hold passwords, so only the
    /// participants store it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub runs_sql: bool,
}
