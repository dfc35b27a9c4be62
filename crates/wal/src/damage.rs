//! Tells damaged WAL from its end, by looking for valid records after the first invalid one.
//!
//! Nothing valid follows a record that a crash left incomplete, unless a power failure interrupted a flush whose pages
//! reached the disk out of order. The old contents of a recycled segment never count, because their pages have other
//! addresses.

use std::path::Path;

use cluster::{Lineage, Lsn, Timeline};

use crate::control_file::ControlFile;
use crate::error::WalError;
use crate::page::{self, WalFormat, u32_at, u64_at};
use crate::record::{PageSource as _, RECORD_HEADER, RecordReader};
use crate::scan::{self, ScanStart, WalEnd};
use crate::segment::SegmentReader;

/// A search gives up after this many consecutive invalid pages.
const INVALID_PAGES_MAX: u64 = 32;
/// The number of later segments at whose beginning a far search also looks.
const LATER_SEGMENTS: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Search {
    /// Costs one read if the WAL is intact.
    Near,
    /// Also reads the rest of the segment, and finds records after a missing segment.
    Far,
}

/// Returns the timeline and the end of the last valid record that is separated from `end` by damage. The WAL up to
/// `searched` is skipped.
pub fn last_record(
    pgdata: &Path,
    end: &WalEnd,
    searched: Lsn,
    search: Search,
) -> Result<Option<(Timeline, Lsn)>, WalError> {
    let (pg_wal, control) = (pgdata.join("pg_wal"), ControlFile::read(pgdata)?);
    let form = control.form()?;
    let mut lineages = scan::candidate_lineages(&pg_wal, &control)?;
    lineages.retain(|lineage| end.lineage.can_follow(end.end, lineage));
    let last = last_record_after(&pg_wal, &form, &lineages, end.end.max(searched), search)?;
    // A WAL receiver may have appended the records since `end` was found.
    if last.is_some() && scan::scan_end(pgdata, ScanStart::Replayed(end.end))?.end > end.end {
        return Ok(None);
    }
    Ok(last)
}

/// The timeline and the end of the last valid record beyond the invalid one at `after`, in any of the `lineages`.
pub(crate) fn last_record_after(
    pg_wal: &Path,
    form: &WalFormat,
    lineages: &[Lineage],
    after: Lsn,
    search: Search,
) -> Result<Option<(Timeline, Lsn)>, WalError> {
    let mut last = None;
    for lineage in lineages {
        let reader = || SegmentReader::new(pg_wal, form, lineage);
        let mut at = after;
        // Each iteration advances, so the length of the WAL bounds the loop.
        while let Some(start) = next_record(&mut reader(), at, search)? {
            let Some(found) = scan::scan_to_end(reader(), start, None)? else { break };
            last = last.max(Some((found.timeline, found.end)));
            at = found.end;
        }
    }
    Ok(last)
}

/// Whether a valid record begins at `at`.
pub fn is_readable(pgdata: &Path, lineage: &Lineage, at: Lsn) -> Result<bool, WalError> {
    let (pg_wal, form) = (pgdata.join("pg_wal"), ControlFile::read(pgdata)?.form()?);
    let mut pages = SegmentReader::new(&pg_wal, &form, lineage);
    Ok(RecordReader::new(&form, lineage, at).next(&mut pages)?.is_ok())
}

/// The start of the first valid record whose predecessor begins at or after `after`.
pub(crate) fn next_record(
    pages: &mut SegmentReader<'_>,
    after: Lsn,
    search: Search,
) -> Result<Option<Lsn>, WalError> {
    let form = pages.form;
    if search == Search::Near {
        return search_pages(pages, after, form.page_start(after.0), INVALID_PAGES_MAX);
    }
    let next_segment = form.segment_of(after.0) + 1;
    let rest = (form.segment_start(next_segment) - after.0) / u64::from(form.page_bytes);
    let mut found = search_pages(pages, after, form.page_start(after.0), rest + INVALID_PAGES_MAX)?;
    for number in next_segment + 1..next_segment + LATER_SEGMENTS {
        if found.is_none() {
            found = search_pages(pages, after, form.segment_start(number), INVALID_PAGES_MAX)?;
        }
    }
    Ok(found)
}

fn search_pages(
    pages: &mut SegmentReader<'_>,
    after: Lsn,
    mut page_at: u64,
    invalid_max: u64,
) -> Result<Option<Lsn>, WalError> {
    let (form, lineage) = (pages.form, pages.lineage);
    let mut invalid = 0;
    while invalid < invalid_max {
        match possible_starts(pages, page_at, after)? {
            Some(starts) => {
                invalid = 0;
                for start in starts {
                    let record = RecordReader::new(form, lineage, start).next(pages)?;
                    if record.is_ok_and(|record| record.previous >= after) {
                        return Ok(Some(start));
                    }
                }
            }
            None => invalid += 1,
        }
        page_at = page_at.saturating_add(u64::from(form.page_bytes));
    }
    Ok(None)
}

/// The positions on a page at which the bytes resemble a record header; `None` if the page is invalid.
fn possible_starts(
    pages: &mut SegmentReader<'_>,
    page_at: u64,
    after: Lsn,
) -> Result<Option<Vec<Lsn>>, WalError> {
    let (form, lineage) = (pages.form, pages.lineage);
    let Some(bytes) = pages.page(page_at)? else { return Ok(None) };
    let Ok(head) = page::validate_header(bytes, page_at, form, lineage) else { return Ok(None) };
    let continued = if head.continued { (head.remaining as usize).next_multiple_of(8) } else { 0 };
    let first = (head.bytes + continued).max(after.0.saturating_sub(page_at) as usize);
    let mut starts = Vec::new();
    for offset in (first..bytes.len()).step_by(8) {
        let start = page_at + offset as u64;
        if (u32_at(bytes, offset) as usize) < RECORD_HEADER {
            continue;
        }
        let is_split = offset + 16 > bytes.len();
        if is_split || (after.0..start).contains(&u64_at(bytes, offset + 8)) {
            starts.push(Lsn(start));
        }
    }
    Ok(Some(starts))
}
