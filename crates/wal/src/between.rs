//! Creates the missing first segments of earlier timelines.
//!
//! A walsender reads the segment in which an old timeline ends from the *next* timeline's file
//! (`WalSndSegmentOpen` in walsender.c). A clone lacks that file, and the placeholder timelines in histories
//! from Tanist's first release never had one. A standby that is one record behind would then fail forever
//! with "requested WAL segment ... has already been removed".

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use cluster::Timeline;
use os::{RunAs, durable};

use crate::control_file::ControlFile;
use crate::error::WalError;
use crate::history;
use crate::segment::{self, Segment};

/// A temporary name that PostgreSQL removes at startup if we are interrupted (`RemoveTempXlogFiles`).
pub(super) const TEMP_FILE: &str = "xlogtemp.tanist";

/// Creates the first WAL segment of `timeline` and of each ancestor, if another timeline's file has the bytes
/// before the switch point. Returns the number of files created.
///
/// Call this only after promotion: a standby could try to follow a placeholder timeline that has a segment.
pub fn fill(pgdata: &Path, timeline: Timeline, owner: RunAs) -> Result<usize, WalError> {
    let pg_wal = pgdata.join("pg_wal");
    let form = ControlFile::read(pgdata)?.form()?;
    let lineage = history::lineage(&pg_wal, timeline)?;
    let all: Vec<Timeline> = lineage.ancestors.iter().map(|b| b.timeline).chain([lineage.timeline]).collect();
    // Looking for each file by name would take the square of the history's length.
    let mut present: BTreeMap<u64, BTreeSet<Timeline>> = BTreeMap::new();
    for Segment { timeline, number } in segment::list(&pg_wal, form.segment_bytes)? {
        present.entry(number).or_default().insert(timeline);
    }
    let mut made = 0;
    for (i, branch) in lineage.ancestors.iter().enumerate() {
        let (number, shared) = (form.segment_of(branch.end.0), branch.end.0 % u64::from(form.segment_bytes));
        let path = |timeline| pg_wal.join(Segment { timeline, number }.file_name(form.segment_bytes));
        let Some(timelines) = present.get_mut(&number) else { continue };
        let later = &all[i + 1..];
        let child = later[0];
        if shared == 0 || timelines.contains(&child) {
            continue;
        }
        // The bytes before the switch point are the same in the parent and in all later timelines.
        let sources = later.iter().chain([&branch.timeline]).filter(|t| timelines.contains(t));
        // The server is running, so the listing may be out of date.
        let Some(source) = sources.map(|t| path(*t)).find(|file| file.exists()) else { continue };
        let wanted = path(child);
        if wanted.exists() {
            continue;
        }
        copy(&source, &pg_wal.join(TEMP_FILE), shared, u64::from(form.segment_bytes), owner)?;
        fs::rename(pg_wal.join(TEMP_FILE), &wanted).map_err(WalError::write("rename a file to", &wanted))?;
        timelines.insert(child);
        made += 1;
    }
    if made > 0 {
        durable::sync_dir(&pg_wal).map_err(write_failed("fsync", &pg_wal))?;
    }
    Ok(made)
}

/// Copies the first `shared` bytes, and pads the copy with zeros to `whole` bytes.
pub(super) fn copy(from: &Path, to: &Path, shared: u64, whole: u64, owner: RunAs) -> Result<(), WalError> {
    let _ = fs::remove_file(to);
    let source = File::open(from).map_err(WalError::read(from))?;
    let new = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to);
    let mut new = new.map_err(WalError::write("create", to))?;
    let written = io::copy(&mut source.take(shared), &mut new)
        .and_then(|_| new.set_len(whole))
        .and_then(|()| new.sync_all());
    written.map_err(WalError::write("write", to))?;
    owner.own(to).map_err(write_failed("change the owner of", to))
}

pub(super) fn write_failed(operation: &'static str, path: &Path) -> impl FnOnce(os::Error) -> WalError {
    move |e| WalError::write(operation, path)(io::Error::other(e.to_string()))
}
