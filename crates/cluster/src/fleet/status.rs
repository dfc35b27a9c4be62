//! Interprets the instance statuses of RDS.

/// The status of an instance while RDS takes a snapshot of it.
pub const BACKING_UP: &str = "backing-up";

/// Whether an instance with this status is expected to accept connections.
#[must_use]
pub fn is_operational(status: &str) -> bool {
    matches!(status, "available" | BACKING_UP | "storage-optimization" | "storage-initialization")
        || status.starts_with("configuring-")
}

/// Whether to ask RDS to promote an instance with this status, or to create a replica of it.
///
/// `storage-optimization` can last more than a day, so waiting for `available` is not an option. Of the
/// operational statuses, the API documents only `backing-up` as an obstacle.
#[must_use]
pub fn is_ready(status: &str) -> bool {
    is_operational(status) && status != BACKING_UP
}
