//! Keeps the timeline history files in `pg_wal` complete and unambiguous.
//!
//! Elections reserve timeline numbers, and some are never used. PostgreSQL, however, needs a history file for
//! every number: a promotion takes the number after the last consecutive file, and a standby fetches every
//! file between its own timeline and the primary's. Each unused number therefore gets a placeholder.
//!
//! A placeholder lists no ancestors. A running standby never switches to such a timeline ("is not a child
//! of"), so no WAL is ever written or streamed under its number, and the file is the same on every server. A
//! server refuses to start if its newest history is a placeholder.

use std::path::Path;

use cluster::state::ELECTIONS_MAX;
use cluster::{Lineage, Timeline};
use os::{RunAs, durable};

use crate::history::{self, HistoryError};

const PLACEHOLDER: &[u8] = b"# This timeline number was skipped by Tanist.\n";

/// How many of the newest history files are compared with the history, whose length each of them repeats.
const COMPARED_MAX: usize = 4;

/// Writes the correct history file for each of the last `ELECTIONS_MAX` timelines in `lineage`, and a placeholder for
/// each other number from there up to `next` that has no file.
///
/// A history file may be missing because a base backup includes only the newest one. It may also be a
/// placeholder from a primary that did not know that the timeline had been used.
pub fn complete(pg_wal: &Path, lineage: &Lineage, next: Timeline, owner: RunAs) -> Result<(), HistoryError> {
    let ancestors = lineage.ancestors.iter().map(|branch| branch.timeline);
    let used: Vec<Timeline> = ancestors.chain([lineage.timeline]).collect();
    let first = used.len().saturating_sub(ELECTIONS_MAX);
    for (depth, timeline) in used.iter().copied().enumerate().skip(first.max(1)) {
        if depth + COMPARED_MAX < used.len()
            && let Ok(file) = pg_wal.join(history::file_name(timeline)).metadata()
            && file.len() > PLACEHOLDER.len() as u64
        {
            continue;
        }
        let text = history::read(pg_wal, timeline)?;
        let past = Lineage { ancestors: lineage.ancestors.iter().copied().take(depth).collect(), timeline };
        if text.and_then(|text| history::parse(timeline, &text).ok()).as_ref() != Some(&past) {
            history::install(pg_wal, timeline, &history::format(&past, history::PROMOTED), owner)?;
        }
    }
    let present = history::list(pg_wal)?;
    let oldest = used[first];
    let numbers = (oldest.0.saturating_add(1)..next.0).map(Timeline);
    for timeline in numbers.filter(|timeline| present.binary_search(timeline).is_err()) {
        history::install(pg_wal, timeline, PLACEHOLDER, owner)?;
    }
    Ok(())
}

/// Whether a server whose WAL ends on `timeline` may have switched to a newer timeline. Its promotion would
/// then branch from the newer one.
pub fn has_strays(pg_wal: &Path, timeline: Timeline) -> Result<bool, HistoryError> {
    for newer in history::list(pg_wal)?.into_iter().filter(|t| *t > timeline) {
        if !is_placeholder(pg_wal, newer)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes placeholder history files that no real timeline follows, such as those of an aborted promotion.
pub fn remove_dangling(pg_wal: &Path) -> Result<(), HistoryError> {
    let mut next = None;
    for timeline in history::list(pg_wal)?.into_iter().rev() {
        if next != timeline.0.checked_add(1) && is_placeholder(pg_wal, timeline)? {
            durable::remove(&pg_wal.join(history::file_name(timeline)))?;
        } else {
            next = Some(timeline.0);
        }
    }
    Ok(())
}

/// Removes the history files of timelines after `newest`, which have no local WAL, and returns their count.
/// The server must be stopped.
///
/// A standby fetches a timeline's history file before its WAL. If that timeline is then abandoned, the
/// leftover file keeps the standby from following another.
pub fn forget_newer(pg_wal: &Path, newest: Timeline) -> Result<usize, HistoryError> {
    let strays: Vec<Timeline> = history::list(pg_wal)?.into_iter().filter(|t| *t > newest).collect();
    for timeline in &strays {
        durable::remove(&pg_wal.join(history::file_name(*timeline)))?;
    }
    Ok(strays.len())
}

fn is_placeholder(pg_wal: &Path, timeline: Timeline) -> Result<bool, HistoryError> {
    Ok(history::read(pg_wal, timeline)?.as_deref() == Some(PLACEHOLDER))
}

#[cfg(test)]
mod tests {
    use cluster::Lsn;
    use cluster::lineage::Branch;

    use super::*;

    fn lineage(ancestors: &[u32], timeline: u32) -> Lineage {
        let branch = |t: &u32| Branch { timeline: Timeline(*t), end: Lsn(u64::from(*t) * 0x100) };
        Lineage { ancestors: ancestors.iter().map(branch).collect(), timeline: Timeline(timeline) }
    }

    fn numbers(pg_wal: &Path) -> Vec<u32> {
        history::list(pg_wal).unwrap().iter().map(|t| t.0).collect()
    }

    #[test]
    fn aborted_promotion_cleanup_keeps_earlier_placeholder_history_files() {
        let dir = tempfile::tempdir().unwrap();
        complete(dir.path(), &lineage(&[1, 2], 6), Timeline(10), RunAs::current()).unwrap();
        assert_eq!(numbers(dir.path()), [2, 3, 4, 5, 6, 7, 8, 9]);
        assert!(
            !has_strays(dir.path(), Timeline(6)).unwrap() && has_strays(dir.path(), Timeline(2)).unwrap()
        );
        remove_dangling(dir.path()).unwrap();
        assert_eq!(numbers(dir.path()), [2, 3, 4, 5, 6]);
        assert_eq!(forget_newer(dir.path(), Timeline(2)).unwrap(), 4);
        assert_eq!(numbers(dir.path()), [2]);
    }

    #[test]
    fn placeholder_is_replaced_by_the_real_history_file() {
        let dir = tempfile::tempdir().unwrap();
        complete(dir.path(), &lineage(&[1], 2), Timeline(6), RunAs::current()).unwrap();
        assert_eq!(history::lineage(dir.path(), Timeline(4)).unwrap(), lineage(&[], 4));
        complete(dir.path(), &lineage(&[1, 2, 4], 8), Timeline(8), RunAs::current()).unwrap();
        assert_eq!(history::lineage(dir.path(), Timeline(4)).unwrap(), lineage(&[1, 2], 4));
    }
}
