//! Watches the WAL that a base backup collects, none of which is replayed before the backup ends.

use std::path::Path;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::blocking::off_loop;
use crate::rebuild::space::{WAL_BYTES_MIN, tree_bytes};

const INTERVAL: Duration = Duration::from_secs(1);
/// Even the backup of an idle server can have this much, because it begins and ends with a new segment.
const IDLE_BYTES: u64 = 2 * WAL_BYTES_MIN;

/// Returns the size of `pg_wal` once it threatens to exceed `room`. `duration` is the time that the backup takes at
/// its rate limit, if it has one.
pub(super) async fn until_too_large(pg_wal: &Path, room: Option<u64>, duration: Option<Duration>) -> u64 {
    let Some(room) = room else { return std::future::pending().await };
    let began = Instant::now();
    loop {
        sleep(INTERVAL).await;
        let directory = pg_wal.to_owned();
        let bytes = off_loop(move || Ok(tree_bytes(&directory))).await.unwrap_or(0);
        if is_too_large(bytes, room, duration.map(|whole| began.elapsed().div_duration_f64(whole))) {
            return bytes;
        }
    }
}

/// `done` is the part of a rate-limited backup that has passed. Nothing is predicted from a short burst of WAL.
fn is_too_large(bytes: u64, room: u64, done: Option<f64>) -> bool {
    let written = bytes.saturating_sub(IDLE_BYTES);
    if written > room / 10 && done.is_some_and(|done| written as f64 / done > room as f64 * 0.75) {
        return true;
    }
    written > 0 && bytes > room / 10 * 9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_backup_is_judged_by_its_trend_and_another_by_what_it_has() {
        let judge = |gb: u64, done| is_too_large(gb << 30, 100 << 30, done);
        assert!(judge(20, Some(0.1)) && !judge(20, Some(0.5)) && !judge(5, Some(0.001)));
        assert!(judge(95, None) && !judge(80, None));
        assert!(!is_too_large(IDLE_BYTES, 0, None));
    }
}
