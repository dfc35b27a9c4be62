//! The failover readiness that `/v1/status` reports.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Failover readiness: the expected effect of the next host failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FailoverReadiness {
    /// Number of simultaneous failures of any hosts that the cluster tolerates.
    pub may_fail: u32,
    /// The standby most likely to be promoted if the primary failed now.
    pub successor: Option<String>,
    /// Expected failover time (write downtime), in milliseconds.
    pub away_ms: Option<u64>,
    /// Acknowledged bytes of WAL that would be lost with the primary; 0 in the quorum modes, unless
    /// `synchronous_commit` is set below `on`.
    pub at_risk_bytes: u64,
    /// A summary for display.
    pub words: String,
}
