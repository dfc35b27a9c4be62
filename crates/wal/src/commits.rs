//! Finds out whether a range of WAL commits anything.

use std::path::Path;

use cluster::{Lineage, Lsn};

use crate::control_file::ControlFile;
use crate::error::WalError;
use crate::record::RecordReader;
use crate::segment::SegmentReader;

/// A longer range is assumed to have commits.
const SEARCHED_BYTES_MAX: u64 = 256 << 20;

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
