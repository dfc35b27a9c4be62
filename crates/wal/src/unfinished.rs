//! Truncates an incomplete record at the end of a standby's WAL.
//!
//! If a primary dies while writing a long record, the new timeline begins before that record. A standby that
//! has its first part still requests the continuation. If that lies in a later segment, one of these happens:
//!
//! - The request always fails with "requested starting point is ahead of the WAL flush position", even after
//!   a restart (seen on PostgreSQL 15). From 15.20, a standby less than a segment ahead waits forever
//!   instead, in the state `streaming`.
//! - If the new primary has written that far, the standby streams from beyond the gap and acknowledges
//!   commits that it lacks, until recovery reaches the gap and panics (seen on 15 to 18).
//!
//! So the record is zeroed before the standby connects to a new primary. That is safe, because it was never
//! acknowledged. Later segments can stay, since nothing leads to them. PostgreSQL itself handles old data,
//! zeros and wrong checksums, by requesting the record's first page again.
//!
//! A copy of the removed bytes is kept outside the data directory, where an unreadable file would break
//! pg_rewind.

use std::cmp::Reverse;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cluster::Lsn;
use os::durable;

use crate::between::write_failed;
use crate::control_file::ControlFile;
use crate::damage::{self, Search};
use crate::error::WalError;
use crate::page::WalFormat;
use crate::record::EndReason;
use crate::scan::{self, ScanStart, WalEnd};
use crate::segment::{self, Segment};

/// The maximum number of saved copies of incomplete WAL records. The oldest is removed first.
pub const KEPT_FILES_MAX: usize = 4;
/// A saved copy is truncated to this size.
pub const KEPT_BYTES_MAX: u64 = 16 << 20;
const CHUNK_BYTES: usize = 1 << 20;

/// Zeroes an incomplete last record, and returns whether there was one. Tries to save a copy in the directory
/// `keep` first. The server must be stopped.
pub fn cut_off(pgdata: &Path, keep: &Path) -> Result<bool, WalError> {
    let end = scan::scan_end(pgdata, ScanStart::Redo)?;
    if !matches!(end.after, EndReason::Torn(_)) || is_damaged(pgdata, &end)? {
        return Ok(false);
    }
    let form = ControlFile::read(pgdata)?.form()?;
    let path = file_of(&end, &form).expect("a record that begins was read from some file");
    let offset = end.end.0 - form.segment_start(form.segment_of(end.end.0));
    if let Err(why) = keep_tail(keep, path, offset) {
        tracing::warn!(%why, "could not save a copy of the truncated WAL");
    }
    zero_fill(path, offset, u64::from(form.segment_bytes))?;
    Ok(true)
}

/// Whether an incomplete last record continues in a later segment, so that streaming would resume beyond a
/// gap. Within one segment there is no gap, because streaming restarts at the segment's beginning.
pub fn would_stream_past_gap(pgdata: &Path, from: ScanStart) -> Result<bool, WalError> {
    let end = scan::scan_end(pgdata, from)?;
    let form = ControlFile::read(pgdata)?.form()?;
    let later = |page: Lsn| form.segment_of(page.0) > form.segment_of(end.end.0);
    Ok(matches!(end.after, EndReason::Torn(page) if later(page)) && !is_damaged(pgdata, &end)?)
}

/// Removes the WAL after `end`, a record boundary that replay has not passed. The server must be stopped.
pub fn truncate(pgdata: &Path, end: Lsn) -> Result<(), WalError> {
    let (pg_wal, form) = (pgdata.join("pg_wal"), ControlFile::read(pgdata)?.form()?);
    let mut files = segment::list(&pg_wal, form.segment_bytes)?;
    files.retain(|file| file.number >= form.segment_of(end.0));
    // The newest goes first, so that a crash leaves no gap.
    files.sort_by_key(|file| Reverse(file.number));
    for file in files {
        let name = file.file_name(form.segment_bytes);
        let (path, kept_bytes) = (pg_wal.join(&name), end.0.saturating_sub(form.segment_start(file.number)));
        if kept_bytes > 0 {
            zero_fill(&path, kept_bytes, u64::from(form.segment_bytes))?;
        } else {
            durable::remove(&path).map_err(write_failed("remove", &path))?;
        }
        let done = pg_wal.join(format!("archive_status/{name}.done"));
        durable::remove(&done).map_err(write_failed("remove", &done))?;
    }
    Ok(())
}

/// A record that only looks incomplete may be followed by acknowledged commits.
fn is_damaged(pgdata: &Path, end: &WalEnd) -> Result<bool, WalError> {
    Ok(damage::last_record(pgdata, end, Lsn::ZERO, Search::Far)?.is_some())
}

/// The file in which the next record would begin. If a timeline starts at `end`, this is the new timeline's
/// file.
fn file_of<'a>(end: &'a WalEnd, form: &WalFormat) -> Option<&'a PathBuf> {
    let number = form.segment_of(end.end.0);
    let segment = |p: &PathBuf| Segment::from_file_name(p.file_name()?.to_str()?, form.segment_bytes);
    end.files.iter().find(|p| segment(p).is_some_and(|s| s.number == number))
}

/// Durably copies `path`, from `offset` onward, into the directory `keep`.
fn keep_tail(keep: &Path, path: &Path, offset: u64) -> io::Result<()> {
    fs::create_dir_all(keep)?;
    remove_oldest(keep)?;
    let mut from = File::open(path)?;
    from.seek(SeekFrom::Start(offset))?;
    let segment = path.file_name().unwrap_or_default().to_string_lossy();
    let kept = keep.join(format!("{segment}.from-{offset:08X}"));
    let copied = File::create(&kept).and_then(|mut to| {
        io::copy(&mut from.take(KEPT_BYTES_MAX), &mut to)?;
        to.sync_all()
    });
    if copied.is_err() {
        // A partial copy would waste space on a disk that may be full.
        let _ = fs::remove_file(&kept);
    }
    copied.and_then(|()| File::open(keep)?.sync_all())
}

/// Removes the oldest copies to make room for a new one.
fn remove_oldest(keep: &Path) -> io::Result<()> {
    let mut kept = Vec::new();
    for entry in fs::read_dir(keep)? {
        let entry = entry?;
        kept.push((entry.metadata()?.modified().unwrap_or(SystemTime::UNIX_EPOCH), entry.path()));
    }
    kept.sort();
    let surplus = (kept.len() + 1).saturating_sub(KEPT_FILES_MAX);
    kept.iter().take(surplus).try_for_each(|(_, path)| fs::remove_file(path))
}

/// Writes zeros from `offset` up to `bytes`, the size of the file.
fn zero_fill(path: &Path, offset: u64, bytes: u64) -> Result<(), WalError> {
    let zeros = vec![0; CHUNK_BYTES];
    let file = OpenOptions::new().write(true).open(path).map_err(WalError::write("open", path))?;
    let mut at = offset;
    while at < bytes {
        let chunk = usize::try_from(bytes - at).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
        file.write_all_at(&zeros[..chunk], at).map_err(WalError::write("zero-fill", path))?;
        at += chunk as u64;
    }
    file.sync_all().map_err(WalError::sync(path))
}
