//! Finds out whether `pg_rewind` could leave hint bits that contradict the source's history.
//!
//! A reader notes the outcome of a transaction in the pages that it visits, and on a standby no WAL records that.
//! A rewind replaces only the pages that either history has changed since the last common checkpoint began. So if a
//! transaction wrote before that checkpoint and ends differently in the two histories, its pages can keep the
//! discarded outcome: rows stay deleted, or stay visible.

use std::path::Path;

use cluster::{Lineage, Lsn};

use crate::control_file::ControlFile;
use crate::error::{Error, Result};
use crate::position::WalPosition;
use crate::record::{Record, RecordReader};
use crate::segment::SegmentReader;

/// Whether a transaction that began before the last common checkpoint may end differently in the local history and
/// in `source`, which part at `fork`. The server must have been shut down cleanly. Missing WAL is an error.
pub fn may_survive_rewind(pgdata: &Path, own: &WalPosition, source: &Lineage, fork: Lsn) -> Result<bool> {
    if own.end <= fork {
        return Ok(false);
    }
    let control = ControlFile::read(pgdata)?;
    let form = control.form()?;
    let pg_wal = pgdata.join("pg_wal");
    let mut pages = SegmentReader::new(&pg_wal, &form, &own.lineage);

    // A clean shutdown records the last checkpoint that the server has replayed.
    let first_safe_xid = if control.checkpoint < fork {
        control.next_xid
    } else {
        search_backward(&mut pages, fork, |record| record.next_xid_of_checkpoint(&form))?
    };

    // A promotion aborts transactions without a record. The source may commit them, unless it was promoted here too.
    let mut has_unnamed_outcomes = source.ancestors.iter().all(|branch| branch.end != fork);
    let mut at = fork;
    while at < own.end {
        let record = read(&mut pages, at)?;
        if record.is_commit() && precedes(record.xid, first_safe_xid) {
            return Ok(true);
        }
        has_unnamed_outcomes |= record.ends_prepared_transaction();
        at = record.end;
    }
    if !has_unnamed_outcomes {
        return Ok(false);
    }

    // A busy primary logs its running transactions every 15 s, and in each online checkpoint.
    search_backward(&mut pages, fork, |record| {
        if record.is_shutdown_checkpoint() {
            // It does not say which transactions are prepared.
            return Some(true);
        }
        Some(precedes(record.oldest_running_xid()?, first_safe_xid))
    })
}

/// Compares transaction IDs, which wrap around.
fn precedes(xid: u32, other: u32) -> bool {
    xid.wrapping_sub(other).cast_signed() < 0
}

/// Returns the value of `find` for the last record before `fork` that has one.
fn search_backward<T>(
    pages: &mut SegmentReader<'_>,
    fork: Lsn,
    find: impl Fn(&Record) -> Option<T>,
) -> Result<T> {
    let mut record = read(pages, fork)?;
    // A valid record points backward, so the length of the WAL bounds the loop.
    loop {
        record = read(pages, record.previous)?;
        if let Some(found) = find(&record) {
            return Ok(found);
        }
    }
}

fn read(pages: &mut SegmentReader<'_>, at: Lsn) -> Result<Record> {
    match RecordReader::new(pages.form, pages.lineage, at).next(pages)? {
        Ok(record) if record.previous < at => Ok(record),
        Ok(_) | Err(_) => Err(Error::Invalid(format!("no valid WAL record at {at}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_ids_are_ordered_across_a_wraparound() {
        assert!(precedes(u32::MAX, 3));
        assert!(!precedes(3, u32::MAX));
        assert!(!precedes(3, 3));
    }
}
