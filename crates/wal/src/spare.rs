//! Hands the recycled WAL segments of a standby over to its next timeline.
//!
//! A promotion renames or removes every segment beyond the end of WAL before it accepts writes, and flushes after
//! each one (`RemoveNonParentXlogFiles` in xlog.c). There can be `max_wal_size` of them. Renaming them beforehand
//! takes a single flush.

use std::fs;
use std::path::Path;

use cluster::Timeline;

use crate::control_file::ControlFile;
use crate::error::WalError;
use crate::page;
use crate::position::WalPosition;
use crate::record::PageSource as _;
use crate::segment::{self, Segment, SegmentReader};

/// Renames the segments beyond `log` to `timeline`, durably. The standby must not be receiving WAL. If it is not
/// promoted after all, later checkpoints recycle the files again.
///
/// # Errors
/// `Read`, `Write`, `Sync`, `Control`.
pub fn move_to(pgdata: &Path, log: &WalPosition, timeline: Timeline) -> Result<(), WalError> {
    let (pg_wal, form) = (pgdata.join("pg_wal"), ControlFile::read(pgdata)?.form()?);
    let name = |segment: Segment| segment.file_name(form.segment_bytes);
    let first = form.segment_of(log.end.0) + 1;
    let start = form.segment_start(first);
    let mut pages = SegmentReader::new(&pg_wal, &form, &log.lineage);
    if pages.page(start)?.is_some_and(|page| page::validate_header(page, start, &form, &log.lineage).is_ok())
    {
        // The next segment has WAL, such as part of an incomplete record. That is left to PostgreSQL.
        return Ok(());
    }
    let mut spare = segment::list(&pg_wal, form.segment_bytes)?;
    spare.retain(|segment| segment.timeline == log.lineage.timeline && segment.number >= first);
    for &segment in &spare {
        let from = pg_wal.join(name(segment));
        // Under a higher number, no page of the file has the address that a reader expects.
        let to = pg_wal.join(name(Segment { timeline, number: segment.number + 1 }));
        let is_whole = fs::metadata(&from).is_ok_and(|file| file.len() == u64::from(form.segment_bytes));
        let awaits_archiving = pg_wal.join(format!("archive_status/{}.ready", name(segment))).exists();
        if is_whole && !awaits_archiving && !to.exists() {
            fs::rename(&from, &to).map_err(WalError::write("rename a file to", &to))?;
        }
    }
    if spare.is_empty() { Ok(()) } else { segment::sync(&pg_wal, &[]) }
}
