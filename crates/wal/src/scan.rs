//! Finds the end of a server's WAL, and the timeline of its last record.
//!
//! Each timeline history that the server could follow is scanned separately. The result with the newest
//! timeline that contains a record wins, and then the one with the highest LSN.
//!
//! For example, a standby has timeline 1 up to LSN 150, and timeline 2 branches at 160. The standby has
//! fetched `00000002.history` and streamed timeline 2's segment up to 120 when it crashes. No record belongs
//! to timeline 2, so the WAL ends at 150 on timeline 1.
//!
//! An unreadable file is an error, and so is an end before a position that the server is known to have
//! reached.

use std::path::{Path, PathBuf};

use cluster::{Lineage, Lsn, Timeline};

use crate::control_file::{ControlFile, DbState};
use crate::error::WalError;
use crate::history;
use crate::page::{self, BadPage, WalFormat};
use crate::record::{EndReason, PageSource as _, Record, RecordReader};
use crate::segment::{self, SegmentReader};

/// How far to search backward for a record boundary before falling back to the redo pointer.
const BACK_BYTES_MAX: u64 = 64 << 20;
/// A scan is retried if the running server may have removed segments during it.
const SCAN_ATTEMPTS_MAX: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanStart {
    /// The control file's redo pointer. This always works, but reads all WAL since the last checkpoint.
    Redo,
    /// The result of `pg_last_wal_replay_lsn()`, which is the end of a record.
    Replayed(Lsn),
    /// A position that a primary had flushed, which may be inside a record.
    Flushed(Lsn),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalEnd {
    /// The history up to `timeline`.
    pub lineage: Lineage,
    /// The timeline of the last record.
    pub timeline: Timeline,
    /// The last whole record.
    pub record: Record,
    /// The end of the last record.
    pub end: Lsn,
    /// Why there is no further record.
    pub after: EndReason,
    /// The segment files that the scan read.
    pub files: Vec<PathBuf>,
}

impl WalEnd {
    /// Fsyncs the scanned files. Call this before reporting the position to another member.
    pub fn sync(&self, pgdata: &Path) -> Result<(), WalError> {
        segment::sync(&pgdata.join("pg_wal"), &self.files)
    }
}

/// The end of WAL of a primary that was shut down cleanly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanShutdown {
    /// The start of the shutdown checkpoint record, according to `pg_control`.
    pub checkpoint: Lsn,
    /// The end of the shutdown checkpoint. A standby that has reached it has all WAL.
    pub wal: WalEnd,
}

/// Finds the end of WAL in `pgdata`. The server must be stopped, or be a standby without a WAL receiver.
pub fn scan_end(pgdata: &Path, from: ScanStart) -> Result<WalEnd, WalError> {
    let mut attempt = 1;
    loop {
        let before = ControlFile::read(pgdata)?;
        let found = scan_all(pgdata, &before, from);
        // A running standby removes segments before its redo pointer. If that moved, the scan may have hit a
        // gap.
        let after = ControlFile::read(pgdata)?;
        let checked = found.and_then(|end| check_minimum_end(end, &after, from));
        if checked.is_ok() || before == after || attempt == SCAN_ATTEMPTS_MAX {
            return checked;
        }
        attempt += 1;
    }
}

/// The end of WAL, if the server was shut down cleanly as a primary and nothing follows the shutdown
/// checkpoint.
pub fn clean_shutdown(pgdata: &Path) -> Result<Option<CleanShutdown>, WalError> {
    let control = ControlFile::read(pgdata)?;
    if control.state != DbState::ShutDown {
        return Ok(None);
    }
    let wal = scan_end(pgdata, ScanStart::Redo)?;
    let last = wal.record.start == control.checkpoint && wal.record.is_shutdown_checkpoint();
    Ok(last.then_some(CleanShutdown { checkpoint: control.checkpoint, wal }))
}

/// The histories that this server could follow: that of its own timeline, and each newer one that contains
/// its last checkpoint.
pub(super) fn candidate_lineages(pg_wal: &Path, control: &ControlFile) -> Result<Vec<Lineage>, WalError> {
    let mut lineages = vec![history::lineage(pg_wal, control.timeline)?];
    for timeline in history::list(pg_wal)? {
        if timeline > control.timeline {
            lineages.push(history::lineage(pg_wal, timeline)?);
        }
    }
    lineages.retain(|p| {
        let is_own = p.timeline == control.timeline;
        is_own || (p.owner_of(control.checkpoint) == control.timeline && fits_recovery(p, control))
    });
    Ok(lineages)
}

/// Whether `lineage` puts the minimum recovery point on the timeline that the control file records.
/// PostgreSQL refuses any other history.
fn fits_recovery(lineage: &Lineage, control: &ControlFile) -> bool {
    control.min_recovery == Lsn::ZERO
        || lineage.owner_of(Lsn(control.min_recovery.0 - 1)) == control.min_recovery_timeline
}

fn scan_all(pgdata: &Path, control: &ControlFile, from: ScanStart) -> Result<WalEnd, WalError> {
    let pg_wal = pgdata.join("pg_wal");
    let form = control.form()?;
    let mut lineages = candidate_lineages(&pg_wal, control)?;
    // Scan the newest first, and stop once older timelines cannot win. `force-new-store` skips more than a
    // hundred timelines, and each has a history file.
    lineages.sort_by_key(|lineage| std::cmp::Reverse(lineage.timeline));
    let best = |from: ScanStart| -> Result<Option<WalEnd>, WalError> {
        let mut best: Option<WalEnd> = None;
        for lineage in &lineages {
            if best.as_ref().is_some_and(|found| lineage.timeline < found.timeline) {
                break;
            }
            let found = scan_lineage(&pg_wal, &form, lineage, control.redo, from)?;
            best = found.into_iter().chain(best).max_by_key(|e| (e.timeline, e.end));
        }
        Ok(best)
    };
    let near = match from {
        ScanStart::Replayed(Lsn::ZERO) | ScanStart::Redo => None,
        ScanStart::Replayed(_) | ScanStart::Flushed(_) => best(from)?,
    };
    let found = if near.is_some() { near } else { best(ScanStart::Redo)? };
    found.ok_or(WalError::NoRecord(control.redo))
}

/// Finds the end of WAL along `lineage`; `None` if there is no record. Starts just before the LSN in `from`,
/// or at `redo` for `ScanStart::Redo`.
pub(super) fn scan_lineage(
    pg_wal: &Path,
    form: &WalFormat,
    lineage: &Lineage,
    redo: Lsn,
    from: ScanStart,
) -> Result<Option<WalEnd>, WalError> {
    let mut pages = SegmentReader::new(pg_wal, form, lineage);
    let (start, replayed) = match from {
        ScanStart::Replayed(lsn) => (record_before(&mut pages, lsn)?, Some(lsn)),
        ScanStart::Flushed(lsn) => (record_before(&mut pages, lsn)?, None),
        ScanStart::Redo => (Some(redo), None),
    };
    let Some(start) = start else { return Ok(None) };
    scan_to_end(pages, start, replayed)
}

/// Finds the end of WAL in a directory without a control file. The scan starts just before `near`, or else at
/// the first record from `begin` onward. The WAL between the two must be known to be valid.
pub fn end_near(
    pg_wal: &Path,
    form: &WalFormat,
    lineage: &Lineage,
    begin: Lsn,
    near: Lsn,
) -> Result<Option<WalEnd>, WalError> {
    let mut pages = SegmentReader::new(pg_wal, form, lineage);
    let found = if near > begin { record_before(&mut pages, near)? } else { None };
    let start = match found.filter(|lsn| *lsn >= begin) {
        Some(start) => Some(start),
        None => first_record(&mut pages, begin)?,
    };
    let Some(start) = start else { return Ok(None) };
    scan_to_end(pages, start, None)
}

/// The start of the first record on or after the page of `begin`; `None` if an invalid page comes first.
fn first_record(pages: &mut SegmentReader<'_>, begin: Lsn) -> Result<Option<Lsn>, WalError> {
    let (form, lineage) = (pages.form, pages.lineage);
    let mut at = form.page_start(begin.0);
    // The length of the WAL bounds the loop.
    loop {
        let Some(bytes) = pages.page(at)? else { return Ok(None) };
        if page::validate_header(bytes, at, form, lineage).is_err() {
            return Ok(None);
        }
        if let Some(start) = first_start(pages, at)? {
            return Ok(Some(start));
        }
        at += u64::from(form.page_bytes);
    }
}

/// Reads from the record at `start` to the last valid record.
pub(super) fn scan_to_end(
    mut pages: SegmentReader<'_>,
    start: Lsn,
    replayed: Option<Lsn>,
) -> Result<Option<WalEnd>, WalError> {
    let (form, lineage) = (pages.form, pages.lineage);
    let mut reader = RecordReader::new(form, lineage, start);
    let mut last: Option<Record> = None;
    // Each iteration consumes at least 24 bytes, so the length of the WAL bounds the loop.
    let after = loop {
        match reader.next(&mut pages)? {
            // A record that spans the replay position shows that the server replayed different WAL.
            Ok(r) if replayed.is_some_and(|lsn| r.start < lsn && lsn < r.end) => return Ok(None),
            Ok(record) => match abandoned(&pages, form, &record) {
                Some(after) => break after,
                None => last = Some(record),
            },
            Err(after) => break after,
        }
    };
    Ok(last.map(|record| WalEnd {
        lineage: up_to(lineage, record.timeline),
        timeline: record.timeline,
        record,
        end: record.end,
        after,
        files: pages.files(),
    }))
}

/// Rejects a record that lies after a switch point but was read from an older timeline's file. The page
/// header cannot reveal this if the page began before the switch. For example, if timeline 2 begins at 150
/// and we have only timeline 1's file, up to 180, then our WAL ends at 180 on timeline 1.
fn abandoned(pages: &SegmentReader<'_>, form: &WalFormat, record: &Record) -> Option<EndReason> {
    let holder = pages.timeline_of(form.segment_of(record.start.0))?;
    (holder < record.timeline).then_some(EndReason::Page(BadPage::Timeline(holder)))
}

/// Searches backward, page by page, for the start of a valid record that ends at or before `lsn`.
fn record_before(pages: &mut SegmentReader<'_>, lsn: Lsn) -> Result<Option<Lsn>, WalError> {
    let (form, lineage) = (pages.form, pages.lineage);
    let mut page_at = form.page_start(lsn.0.saturating_sub(1));
    let floor = page_at.saturating_sub(BACK_BYTES_MAX);
    while page_at >= floor {
        if let Some(start) = first_start(pages, page_at)? {
            let record = RecordReader::new(form, lineage, start).next(pages)?;
            if record.is_ok_and(|r| r.end <= lsn) {
                return Ok(Some(start));
            }
        }
        let Some(before) = page_at.checked_sub(u64::from(form.page_bytes)) else { break };
        page_at = before;
    }
    Ok(None)
}

/// Where the first record on the page at `page_at` would begin.
fn first_start(pages: &mut SegmentReader<'_>, page_at: u64) -> Result<Option<Lsn>, WalError> {
    let (form, lineage) = (pages.form, pages.lineage);
    let Some(bytes) = pages.page(page_at)? else { return Ok(None) };
    let Ok(head) = page::validate_header(bytes, page_at, form, lineage) else { return Ok(None) };
    let inside = if head.continued { u64::from(head.remaining).next_multiple_of(8) } else { 0 };
    let offset = head.bytes as u64 + inside;
    Ok((offset < u64::from(form.page_bytes)).then_some(Lsn(page_at + offset)))
}

fn check_minimum_end(found: WalEnd, control: &ControlFile, from: ScanStart) -> Result<WalEnd, WalError> {
    let replayed = match from {
        ScanStart::Replayed(lsn) => lsn,
        ScanStart::Flushed(_) | ScanStart::Redo => Lsn::ZERO,
    };
    // The checkpoint record starts at `checkpoint`, so the WAL must extend beyond that.
    let known = replayed.max(control.min_recovery).max(Lsn(control.checkpoint.0.saturating_add(1)));
    if found.end < known { Err(WalError::EndsEarly { end: found.end, known }) } else { Ok(found) }
}

/// Truncates a history so that it ends with `timeline`.
fn up_to(lineage: &Lineage, timeline: Timeline) -> Lineage {
    let ancestors = lineage.ancestors.iter().copied().take_while(|b| b.timeline != timeline).collect();
    Lineage { ancestors, timeline }
}
