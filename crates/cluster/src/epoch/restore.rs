//! The parameters of a restore in place.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::protocol::lineage::Lineage;

/// A restore for which the repository had all files when the operation started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestorePlan {
    /// The recovery target, as the command line takes it. `latest` is the end of an abandoned `history`.
    pub target: String,
    /// The timelines that recovery follows. A later failover does not change them.
    pub history: Lineage,
    /// The label of the backup from which recovery starts.
    pub backup: String,
    /// Whether the search for a restore point has yet to cover the whole archive, and may choose a later backup.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub needs_search: bool,
    /// Whether the superuser has the password that Tanist generated, which it then keeps.
    pub keeps_superuser_password: bool,
    /// Whether the operation waits for a confirmation once the source has reached the target.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub pause: bool,
}

impl RestorePlan {
    /// The target, in words that follow "restore to".
    #[must_use]
    pub fn describe(&self) -> String {
        match self.target.as_str() {
            "latest" => alloc::format!("the end of timeline {}", self.history.timeline),
            target => target.into(),
        }
    }
}
