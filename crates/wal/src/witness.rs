//! The WAL files of a WAL witness: segments and history files with PostgreSQL's names, and the file `origin`.
//!
//! Each segment is fsynced before the next is created, so after a crash only the last one must be scanned.
//! WAL is removed only on request, and each timeline has its own files, so no timeline overwrites another's
//! records.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use cluster::report::WalDamage;
use cluster::{Lineage, Lsn, Timeline};
use os::durable::PRIVATE;
use os::{RunAs, durable};
use serde::{Deserialize, Serialize};

use crate::damage::{self, Search};
use crate::error::{Error, Result};
use crate::page::WalFormat;
use crate::position::WalPosition;
use crate::segment::{Segment, holders};
use crate::{history, scan, segment};

/// The file that stores the [`WalOrigin`].
const ORIGIN: &str = "origin";
const CHUNK_BYTES: usize = 1 << 20;

/// Identifies the database whose WAL a witness stores, and where the stored WAL begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalOrigin {
    /// System identifier of the database.
    pub sysid: u64,
    /// PostgreSQL's major version.
    pub major: u32,
    /// Bytes of a page.
    pub page_bytes: u32,
    /// Bytes of a segment.
    pub segment_bytes: u32,
    /// Start of the first segment that is kept.
    pub begin: Lsn,
    /// The timeline of the first segment's file.
    pub timeline: u32,
}

impl WalOrigin {
    pub fn form(&self) -> Result<WalFormat> {
        let form = WalFormat::new(self.major, self.sysid, self.page_bytes, self.segment_bytes);
        form.ok_or_else(|| Error::Invalid(format!("invalid WAL format {self:?}")))
    }
}

/// The WAL directory of a WAL witness.
#[derive(Debug)]
pub struct WitnessStore {
    dir: PathBuf,
    owner: RunAs,
    origin: WalOrigin,
    form: WalFormat,
    open: Option<(Segment, File)>,
    /// Set after a failed fsync. The kernel may have marked unwritten pages as clean, so data that can be
    /// read may not be on disk.
    fsync_failed: Cell<bool>,
    /// What [`Self::verify`] has found since the last write.
    found_damage: Option<WalDamage>,
}

impl WitnessStore {
    /// Returns `None` if `dir` has no store, or its creation was interrupted.
    pub fn open(dir: &Path, owner: RunAs) -> Result<Option<Self>> {
        let Some(text) = durable::read_if_exists(&dir.join(ORIGIN))? else { return Ok(None) };
        let origin: WalOrigin = serde_json::from_slice(&text)
            .map_err(|e| Error::Invalid(format!("file {} is corrupt: {e}", dir.join(ORIGIN).display())))?;
        Self::new(dir, owner, origin).map(Some)
    }

    fn new(dir: &Path, owner: RunAs, origin: WalOrigin) -> Result<Self> {
        Ok(Self {
            dir: dir.to_owned(),
            owner,
            origin,
            form: origin.form()?,
            open: None,
            fsync_failed: Cell::new(false),
            found_damage: None,
        })
    }

    /// Replaces the content of `dir` with an empty store.
    pub fn create(dir: &Path, owner: RunAs, origin: WalOrigin) -> Result<Self> {
        let store = Self::new(dir, owner, origin)?;
        // Remove the origin file first, so that a crash leaves no partial store that looks valid.
        durable::remove(&dir.join(ORIGIN))?;
        if dir.exists() {
            fs::remove_dir_all(dir).map_err(Error::file("remove", dir))?;
        }
        durable::make_dir(dir, 0o700, owner)?;
        durable::sync_dir(dir.parent().unwrap_or(dir))?;
        store.write_origin().map(|()| store)
    }

    fn write_origin(&self) -> Result<()> {
        let text = serde_json::to_vec(&self.origin).unwrap_or_default();
        Ok(durable::replace(&self.dir.join(ORIGIN), &text, self.owner)?)
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    #[must_use]
    pub fn origin(&self) -> WalOrigin {
        self.origin
    }

    #[must_use]
    pub fn form(&self) -> WalFormat {
        self.form
    }

    /// The ancestry of `timeline`, according to the stored history files.
    pub fn lineage(&self, timeline: Timeline) -> Result<Lineage> {
        Ok(history::lineage(&self.dir, timeline)?)
    }

    #[must_use]
    pub fn has_history(&self, timeline: Timeline) -> bool {
        self.dir.join(history::file_name(timeline)).exists()
    }

    /// Validates and stores the history file of `timeline`.
    pub fn keep_history(&self, timeline: Timeline, text: &[u8]) -> Result<()> {
        history::parse(timeline, text)?;
        Ok(durable::replace_if_changed(&self.dir.join(history::file_name(timeline)), text, self.owner)
            .map(|_| ())?)
    }

    /// Finds the end of WAL and makes it durable; `None` if there is no complete record yet.
    pub fn end(&self) -> Result<Option<WalPosition>> {
        self.end_after(self.found_damage.map(|damage| damage.at))
    }

    /// Reads every record from `from` onward. If one is invalid, the WAL ends there until it is written again.
    pub fn verify(&mut self, from: Lsn) -> Result<()> {
        let Some(stored) = self.end()?.filter(|stored| from < stored.end) else { return Ok(()) };
        let at = self.end_after(Some(from))?.map_or(from, |readable| readable.end);
        if at < stored.end {
            let found = WalDamage { at, reached: stored.end, timeline: stored.lineage.timeline };
            self.found_damage = Some(WalDamage { at, ..self.damage(&stored)?.unwrap_or(found) });
        }
        Ok(())
    }

    /// Scans from `start`, or else from the last segment.
    fn end_after(&self, start: Option<Lsn>) -> Result<Option<WalPosition>> {
        self.check_no_fsync_failure()?;
        let files: BTreeSet<Segment> =
            segment::list(&self.dir, self.form.segment_bytes)?.into_iter().collect();
        let mut best: Option<scan::WalEnd> = None;
        for past in self.candidate_lineages()? {
            let near = start.unwrap_or_else(|| self.last_segment(&past, &files));
            let found = scan::end_near(&self.dir, &self.form, &past, self.origin.begin, near)?;
            best = best.into_iter().chain(found).max_by_key(|e| (e.timeline, e.end));
        }
        let Some(found) = best else { return Ok(None) };
        segment::sync(&self.dir, &found.files).inspect_err(|_| self.fsync_failed.set(true))?;
        let (last_start, end) = (found.record.start, found.end);
        Ok(Some(WalPosition { lineage: found.lineage, last_start, end, replay: end }))
    }

    /// The WAL that is stored beyond `end`, the result of [`Self::end`].
    pub fn damage(&self, end: &WalPosition) -> Result<Option<WalDamage>> {
        if self.found_damage.is_some() {
            return Ok(self.found_damage);
        }
        let mut lineages = self.candidate_lineages()?;
        lineages.retain(|lineage| end.lineage.can_follow(end.end, lineage));
        let last = damage::last_record_after(&self.dir, &self.form, &lineages, end.end, Search::Near)?;
        Ok(last.map(|(timeline, reached)| WalDamage { at: end.end, reached, timeline }))
    }

    /// The histories that include the timeline of the first stored segment.
    fn candidate_lineages(&self) -> Result<Vec<Lineage>> {
        let own = Timeline(self.origin.timeline);
        let mut lineages = vec![self.lineage(own)?];
        for timeline in history::list(&self.dir)?.into_iter().filter(|t| *t != own) {
            lineages.push(self.lineage(timeline)?);
        }
        lineages.retain(|p| p.contains(own));
        Ok(lineages)
    }

    /// The start of the last segment that is reached without a gap along the history `past`.
    fn last_segment(&self, past: &Lineage, files: &BTreeSet<Segment>) -> Lsn {
        let first = self.form.segment_of(self.origin.begin.0);
        let there = |n: u64| holders(past, &self.form, n).iter().any(|s| files.contains(s));
        // The number of files bounds the loop.
        let mut last = first;
        while there(last + 1) {
            last += 1;
        }
        Lsn(self.form.segment_start(last)).max(self.origin.begin)
    }

    /// Writes `bytes` of `timeline` at `at`; durable only after `sync`.
    pub fn write(&mut self, timeline: Timeline, at: Lsn, bytes: &[u8]) -> Result<()> {
        self.found_damage = None;
        let (mut at, mut bytes) = (at.0, bytes);
        while !bytes.is_empty() {
            let number = self.form.segment_of(at);
            let offset = at - self.form.segment_start(number);
            let room = usize::try_from(u64::from(self.form.segment_bytes) - offset).unwrap_or(usize::MAX);
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            let (path, file) = self.open_segment(Segment { timeline, number })?;
            file.write_all_at(now, offset).map_err(Error::file("write", path))?;
            at += now.len() as u64;
            bytes = later;
        }
        Ok(())
    }

    /// Fsyncs the written WAL. After an error, it must not be acknowledged.
    pub fn sync(&mut self) -> Result<()> {
        self.check_no_fsync_failure()?;
        let Some((segment, file)) = &self.open else { return Ok(()) };
        let path = self.dir.join(segment.file_name(self.form.segment_bytes));
        let synced = file.sync_data();
        // A second fsync could succeed without writing the lost data, so the failure is permanent.
        self.fsync_failed.set(synced.is_err());
        synced.map_err(Error::file("fsync", path))
    }

    fn check_no_fsync_failure(&self) -> Result<()> {
        let why =
            "an earlier fsync of the WAL failed: check the disk, then run 'tanist reinit' for this witness";
        if self.fsync_failed.get() { Err(Error::Invalid(why.to_string())) } else { Ok(()) }
    }

    fn open_segment(&mut self, segment: Segment) -> Result<(PathBuf, &File)> {
        let path = self.dir.join(segment.file_name(self.form.segment_bytes));
        if self.open.as_ref().is_none_or(|(s, _)| *s != segment) {
            self.sync()?;
            self.open = None;
            let file = if path.exists() { reopen(&path)? } else { self.make(&path)? };
            self.open = Some((segment, file));
        }
        let (_, file) = self.open.as_ref().expect("it was opened just now");
        Ok((path, file))
    }

    /// Creates a zero-filled segment, so that later fsyncs need not update file metadata.
    fn make(&self, path: &Path) -> Result<File> {
        let beside = self.dir.join("segment.new");
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(PRIVATE).open(&beside);
        let file = file.map_err(Error::file("create", &beside))?;
        let zeros = vec![0; CHUNK_BYTES.min(self.form.segment_bytes as usize)];
        for i in 0..u64::from(self.form.segment_bytes) / zeros.len() as u64 {
            file.write_all_at(&zeros, i * zeros.len() as u64).map_err(Error::file("write", &beside))?;
        }
        file.sync_all().map_err(Error::file("fsync", &beside))?;
        self.owner.own(&beside)?;
        fs::rename(&beside, path).map_err(Error::file("rename a file to", path))?;
        durable::sync_dir(&self.dir)?;
        Ok(file)
    }

    /// The total size of the segment files.
    pub fn bytes(&self) -> Result<u64> {
        let files = segment::list(&self.dir, self.form.segment_bytes)?;
        Ok(files.len() as u64 * u64::from(self.form.segment_bytes))
    }

    /// Removes the segments that lie entirely before `keep`, and returns whether there were any. `timeline`
    /// is the one that is being received.
    pub fn prune(&mut self, keep: Lsn, timeline: Timeline) -> Result<bool> {
        let first = self.form.segment_of(keep.0);
        let begin = Lsn(self.form.segment_start(first));
        if begin <= self.origin.begin {
            return Ok(false);
        }
        let files = segment::list(&self.dir, self.form.segment_bytes)?;
        let lineage = self.lineage(timeline)?;
        let there = |s: &Segment| files.contains(s);
        let Some(holder) = holders(&lineage, &self.form, first).into_iter().find(there) else {
            return Ok(false);
        };
        // Record the new beginning first, or a crash during removal would leave a gap.
        (self.origin.begin, self.origin.timeline) = (begin, holder.timeline.0);
        self.write_origin()?;
        for old in files.iter().filter(|s| s.number < first) {
            let path = self.dir.join(old.file_name(self.form.segment_bytes));
            fs::remove_file(&path).map_err(Error::file("remove", &path))?;
        }
        durable::sync_dir(&self.dir)?;
        Ok(true)
    }
}

fn reopen(path: &Path) -> Result<File> {
    OpenOptions::new().write(true).open(path).map_err(Error::file("open", path))
}
