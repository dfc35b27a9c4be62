//! Lets the listing of a large archive span several requests, each of which has a time limit.

use std::time::{Duration, Instant};

use backup::{ListedDirectories, Pgbackrest};
use tokio::time::timeout;

use super::service::{BackupError, BackupResult, BackupService, timed_out};

/// How long an unfinished listing waits for the request to be repeated.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// Runs `work` for up to `limit`. If it has listed a part of the archive by then, the next call continues from there.
pub(super) async fn within<T, F: Future<Output = BackupResult<T>>>(
    service: &BackupService,
    limit: Duration,
    work: impl FnOnce(Pgbackrest) -> F,
) -> BackupResult<T> {
    let listed = match service.unfinished_listing.lock().clone() {
        Some((listed, at)) if at.elapsed() < KEPT_FOR => listed,
        Some(_) | None => ListedDirectories::default(),
    };
    let before = listed.count();
    let working =
        async { work(Pgbackrest { listed: Some(listed.clone()), ..service.configured().await? }).await };
    if let Ok(result) = timeout(limit, Box::pin(working)).await {
        *service.unfinished_listing.lock() = None;
        return result;
    }
    let count = listed.count();
    if count == before {
        return Err(timed_out(limit));
    }
    *service.unfinished_listing.lock() = Some((listed, Instant::now()));
    Err(BackupError::StillListing(count))
}
