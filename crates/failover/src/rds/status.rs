//! Classifies the instance statuses of RDS for failover decisions and for commands that wait.

use cluster::rds::observation::NOT_FOUND;
use cluster::rds::status::{is_operational, is_ready};

/// What a `DBInstanceStatus` means for an instance that does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceCondition {
    /// The instance is operational.
    Up,
    /// RDS will not recover the instance by itself.
    Broken,
    /// The instance is down until an operator acts, and a replica would be no better or is not wanted.
    DownOnPurpose,
    /// RDS is working on the instance. Unknown statuses are treated the same way.
    Busy,
}

/// Classifies a `DBInstanceStatus`.
#[must_use]
pub fn condition(status: &str) -> InstanceCondition {
    match status {
        _ if is_operational(status) => InstanceCondition::Up,
        "failed" | "insufficient-capacity" => InstanceCondition::Broken,
        _ if status.starts_with("inaccessible-") || status.starts_with("incompatible-") => {
            InstanceCondition::Broken
        }
        "upgrading" | "stopping" | "stopped" | "renaming" | "deleting" | "storage-full" | NOT_FOUND => {
            InstanceCondition::DownOnPurpose
        }
        _ => InstanceCondition::Busy,
    }
}

/// Whether an instance with this status could have finished a requested modification.
///
/// A `configuring-…` status does not qualify, because further steps can follow it. Storage optimization does
/// qualify, because it comes last and can take more than a day.
#[must_use]
pub fn is_settled(status: &str) -> bool {
    is_ready(status) && !status.starts_with("configuring-")
}
