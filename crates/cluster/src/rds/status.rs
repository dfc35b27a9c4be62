//! Interprets the instance statuses of RDS.

use super::seen::NOT_FOUND;

/// The status of an instance while RDS takes a snapshot of it.
pub const BACKING_UP: &str = "backing-up";

/// What a `DBInstanceStatus` means for an instance that does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The instance is operational.
    Up,
    /// RDS has given up on it.
    Broken,
    /// Somebody took it down on purpose, for an unknown time.
    Meant,
    /// RDS is working on it. Unknown statuses are treated the same way.
    Busy,
}

/// Classifies a `DBInstanceStatus`.
#[must_use]
pub fn condition(status: &str) -> Condition {
    match status {
        "available" | BACKING_UP | "storage-optimization" | "storage-initialization" => Condition::Up,
        _ if status.starts_with("configuring-") => Condition::Up,
        "failed" | "storage-full" | "insufficient-capacity" => Condition::Broken,
        _ if status.starts_with("inaccessible-") || status.starts_with("incompatible-") => Condition::Broken,
        "upgrading" | "stopping" | "stopped" | "renaming" | "deleting" | NOT_FOUND => Condition::Meant,
        _ => Condition::Busy,
    }
}

/// Whether to ask RDS to promote an instance with this status, or to create a replica of it.
///
/// `storage-optimization` can last more than a day, so waiting for `available` is not an option. Of the
/// operational statuses, the API documents only `backing-up` as an obstacle.
#[must_use]
pub fn is_ready(status: &str) -> bool {
    condition(status) == Condition::Up && status != BACKING_UP
}
