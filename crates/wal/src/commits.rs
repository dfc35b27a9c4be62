//! Finds out what a range of WAL commits, and which relations it truncates.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use cluster::standby_cluster::CommitCount;
use cluster::{Lineage, Lsn};

use crate::control_file::ControlFile;
use crate::error::WalError;
use crate::record::RecordReader;
use crate::segment::SegmentReader;

/// A longer range is assumed to have commits.
const SEARCHED_BYTES_MAX: u64 = 256 << 20;
/// A longer search for truncations takes too long for a caller that waits.
const TRUNCATIONS_BYTES_MAX: u64 = 4 << 30;
const LAST_RECORD_BYTES_MAX: u64 = 1 << 20;

/// Whether a transaction may have been committed or prepared between the record boundaries `from` and `to`. WAL that
/// cannot be read may have commits.
#[must_use]
pub fn may_exist(pgdata: &Path, lineage: &Lineage, from: Lsn, to: Lsn) -> bool {
    to.bytes_past(from) > SEARCHED_BYTES_MAX || search(pgdata, lineage, from, to).unwrap_or(true)
}

fn search(pgdata: &Path, lineage: &Lineage, from: Lsn, to: Lsn) -> Result<bool, WalError> {
    let (pg_wal, form) = (pgdata.join("pg_wal"), ControlFile::read(pgdata)?.form()?);
    let mut pages = SegmentReader::new(&pg_wal, &form, lineage);
    let mut reader = RecordReader::new(&form, lineage, from);
    let mut at = from;
    while at < to {
        match reader.next(&mut pages)? {
            Ok(record) if !record.makes_transaction_durable() => at = record.end,
            Ok(_) | Err(_) => return Ok(true),
        }
    }
    Ok(false)
}

/// Counts the commits between the record boundaries `from` and `to`, as far as it gets by `deadline`. If the WAL at `from`
/// is gone, begins at the last checkpoint. Tanist's test commits, which hold only a logical message, are left out.
pub fn count(
    pgdata: &Path,
    lineage: &Lineage,
    (from, to): (Lsn, Lsn),
    deadline: Instant,
) -> Result<CommitCount, WalError> {
    let control = ControlFile::read(pgdata)?;
    let (pg_wal, form) = (pgdata.join("pg_wal"), control.form()?);
    let mut pages = SegmentReader::new(&pg_wal, &form, lineage);
    let is_readable = RecordReader::new(&form, lineage, from).next(&mut pages)?.is_ok();
    let mut at = if is_readable { from } else { control.redo.max(from) };
    let mut reader = RecordReader::new(&form, lineage, at);
    // The open transactions, and whether each has written nothing but such messages.
    let (mut found, mut open) = (CommitCount::default(), BTreeMap::new());
    while at < to && Instant::now() < deadline {
        let Ok(record) = reader.next(&mut pages)? else { break };
        at = record.end;
        if !record.makes_transaction_durable() {
            *open.entry(record.xid).or_insert(true) &= record.is_tanist_message();
        } else if (record.xid == 0 || open.remove(&record.xid) != Some(true))
            && let Some(time_us) = record.any_commit_time()
        {
            (found.count, found.last_ms) = (found.count + 1, time_us / 1000);
            if found.count == 1 {
                found.first_ms = found.last_ms;
            }
        }
    }
    Ok(CommitCount { is_complete: is_readable && at >= to, ..found })
}

/// The OIDs of a tablespace and a database, and a file number.
pub type RelationFile = [u32; 3];

/// Removes the relations from `files` that are truncated to at most the given number of pages between the record
/// boundary `from` and the end of the flushed WAL, `to`. Returns `None` if the WAL cannot be read as far as is needed.
pub fn remove_truncated(
    pgdata: &Path,
    lineage: &Lineage,
    (from, to): (Lsn, Lsn),
    files: &mut BTreeMap<RelationFile, u64>,
) -> Option<()> {
    let (pg_wal, form) = (pgdata.join("pg_wal"), ControlFile::read(pgdata).ok()?.form().ok()?);
    let mut pages = SegmentReader::new(&pg_wal, &form, lineage);
    let mut reader = RecordReader::new(&form, lineage, from);
    let mut at = from;
    while at < to && !files.is_empty() {
        let record = match reader.next(&mut pages).ok()? {
            Ok(record) if at.bytes_past(from) < TRUNCATIONS_BYTES_MAX => record,
            // The flushed WAL can end within a record.
            Err(_) if at > from && to.bytes_past(at) < LAST_RECORD_BYTES_MAX => break,
            Ok(_) | Err(_) => return None,
        };
        if let Some((file, pages)) = record.truncation()
            && files.get(&file).is_some_and(|size| u64::from(pages) <= *size)
        {
            files.remove(&file);
        }
        at = record.end;
    }
    Some(())
}
