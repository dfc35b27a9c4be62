//! Copies WAL from one member's disk to another's, for a candidate that lacks some.
//!
//! The sender reads chunks from a [`WalSource`]. The receiver collects them in a [`StagedWal`], verifies
//! every record, fsyncs the files and only then renames them into `pg_wal`, so recovery never sees a partial
//! file. The caller must ensure that the receiving server is a standby without a WAL receiver.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use cluster::{Lineage, Lsn, Timeline};
use os::durable::PRIVATE;
use os::{RunAs, durable};

use crate::control_file::ControlFile;
use crate::error::{Error, Result, WalError};
use crate::page::WalFormat;
use crate::segment::{Segment, holders, read_up_to};
use crate::witness::WitnessStore;
use crate::{history, scan};

pub const CHUNK_BYTES_MAX: u32 = 1 << 20;
/// The staging directory is inside `pg_wal`, so that its files can be renamed into place.
const STAGING_DIR: &str = "tanist-salvage";

/// A byte range of one segment file of `timeline`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalChunk {
    pub timeline: Timeline,
    pub at: Lsn,
    /// Never crosses a segment boundary.
    pub bytes: Vec<u8>,
}

/// Reads a member's WAL for other members.
#[derive(Clone, Debug)]
pub struct WalSource {
    dir: PathBuf,
    form: WalFormat,
}

impl WalSource {
    /// Fails if the WAL witness has not stored anything in `dir` yet.
    pub fn of_witness(dir: &Path) -> Result<Self> {
        let store = WitnessStore::open(dir, RunAs::current())?;
        let store =
            store.ok_or_else(|| Error::Invalid("this WAL witness has not stored any WAL yet".to_string()))?;
        Ok(Self { dir: dir.to_owned(), form: store.form() })
    }

    pub fn of_server(pgdata: &Path) -> Result<Self> {
        Ok(Self { dir: pgdata.join("pg_wal"), form: ControlFile::read(pgdata)?.form()? })
    }

    /// The contents of the history files from timeline `first` on, lowest timeline first.
    pub fn histories(&self, first: Timeline) -> Result<Vec<(Timeline, Vec<u8>)>> {
        let mut all = Vec::new();
        for timeline in history::list(&self.dir)?.into_iter().filter(|timeline| *timeline >= first) {
            all.extend(history::read(&self.dir, timeline)?.map(|text| (timeline, text)));
        }
        Ok(all)
    }

    /// Reads up to `bytes_max` bytes at `at`, following the history of `timeline`. Fails with `Invalid` if
    /// that WAL is missing.
    pub fn read(&self, timeline: Timeline, at: Lsn, bytes_max: u32) -> Result<WalChunk> {
        let lineage = history::lineage(&self.dir, timeline)?;
        let number = self.form.segment_of(at.0);
        let offset = at.0 - self.form.segment_start(number);
        let room = u64::from(self.form.segment_bytes) - offset;
        let wanted = u64::from(bytes_max.min(CHUNK_BYTES_MAX)).min(room);
        for segment in holders(&lineage, &self.form, number) {
            let path = self.dir.join(segment.file_name(self.form.segment_bytes));
            // A manual promotion leaves the last segment of the previous timeline under another name.
            let file =
                match File::open(&path).or_else(|e| File::open(path.with_extension("partial")).or(Err(e))) {
                    Ok(file) => file,
                    Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                    Err(e) => return Err(Error::file("open", path)(e)),
                };
            let mut bytes = vec![0; usize::try_from(wanted).unwrap_or(0)];
            let got = read_up_to(&file, &mut bytes, offset).map_err(Error::file("read", &path))?;
            bytes.truncate(got);
            if bytes.is_empty() {
                break;
            }
            return Ok(WalChunk { timeline: segment.timeline, at, bytes });
        }
        Err(WalError::Gone { from: at }.into())
    }
}

/// Fetched WAL that has not yet been moved into a standby's `pg_wal`.
#[derive(Debug)]
pub struct StagedWal {
    pg_wal: PathBuf,
    dir: PathBuf,
    form: WalFormat,
    owner: RunAs,
    /// The end of the local WAL, and the timeline of its last record.
    from: Lsn,
    timeline: Timeline,
    segments: Vec<(Segment, File)>,
    histories: Vec<(Timeline, Vec<u8>)>,
}

impl StagedWal {
    /// Starts staging the WAL after `from`, the end of the local WAL on `timeline`.
    pub fn begin(pgdata: &Path, timeline: Timeline, from: Lsn, owner: RunAs) -> Result<Self> {
        let (pg_wal, form) = (pgdata.join("pg_wal"), ControlFile::read(pgdata)?.form()?);
        let dir = pg_wal.join(STAGING_DIR);
        clear(&dir)?;
        durable::make_dir(&dir, 0o700, owner)?;
        let (segments, histories) = Default::default();
        Ok(Self { pg_wal, dir, form, owner, from, timeline, segments, histories })
    }

    /// Where the first chunk must begin: the start of the segment in which the local WAL ends.
    #[must_use]
    pub fn first(&self) -> Lsn {
        Lsn(self.form.segment_start(self.form.segment_of(self.from.0)))
    }

    pub fn put_history(&mut self, timeline: Timeline, text: Vec<u8>) -> Result<()> {
        history::parse(timeline, &text)?;
        durable::replace(&self.dir.join(history::file_name(timeline)), &text, self.owner)?;
        self.histories.push((timeline, text));
        Ok(())
    }

    /// Stages a chunk, and returns where the next one must begin.
    pub fn put(&mut self, chunk: &WalChunk) -> Result<Lsn> {
        let number = self.form.segment_of(chunk.at.0);
        let offset = chunk.at.0 - self.form.segment_start(number);
        let misplaced = |why| Error::from(WalError::Misplaced { at: chunk.at, why });
        if chunk.bytes.is_empty() || offset + chunk.bytes.len() as u64 > u64::from(self.form.segment_bytes) {
            return Err(misplaced("the data is empty or crosses a segment boundary"));
        }
        let segment = Segment { timeline: chunk.timeline, number };
        let path = self.dir.join(segment.file_name(self.form.segment_bytes));
        if !self.segments.iter().any(|(s, _)| *s == segment) {
            let file = OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(&path);
            let file = file.map_err(Error::file("create", &path))?;
            file.set_len(u64::from(self.form.segment_bytes)).map_err(Error::file("write", &path))?;
            self.owner.own(&path)?;
            self.segments.push((segment, file));
        }
        let Some((_, file)) = self.segments.iter().find(|(s, _)| *s == segment) else {
            return Err(misplaced("the segment file does not exist"));
        };
        file.write_all_at(&chunk.bytes, offset).map_err(Error::file("write", &path))?;
        Ok(Lsn(chunk.at.0 + chunk.bytes.len() as u64))
    }

    /// Stages the local bytes that follow `to` in its segment. After damage, they can be the only copy of commits.
    pub fn keep_local_tail(&self, to: Lsn) -> Result<()> {
        let number = self.form.segment_of(to.0);
        for (segment, staged) in self.segments.iter().filter(|(segment, _)| segment.number == number) {
            let path = self.pg_wal.join(segment.file_name(self.form.segment_bytes));
            let mut local = match File::open(&path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                opened => opened.map_err(Error::file("open", &path))?,
            };
            let (mut staged, offset) = (staged, SeekFrom::Start(to.0 - self.form.segment_start(number)));
            let copied =
                local.seek(offset).and(staged.seek(offset)).and_then(|_| io::copy(&mut local, &mut staged));
            copied.map_err(Error::file("copy", &path))?;
        }
        Ok(())
    }

    /// Verifies every staged record up to `to`, then durably moves the files into `pg_wal`. If verification
    /// fails, nothing is changed.
    pub fn finish(self, lineage: &Lineage, to: Lsn) -> Result<()> {
        let begin = self.first();
        let found = scan::end_near(&self.dir, &self.form, lineage, begin, begin)?;
        let end = found.map_or(begin, |e| e.end);
        if end < to {
            return Err(WalError::EndsEarly { end, known: to }.into());
        }
        for (segment, file) in &self.segments {
            let name = segment.file_name(self.form.segment_bytes);
            file.sync_all().map_err(Error::file("fsync", self.dir.join(&name)))?;
            self.check_overlap(*segment, &name)?;
        }
        // Move the oldest segment first and the history files last, so that a crash leaves shorter but valid
        // WAL.
        let mut segments: Vec<Segment> = self.segments.iter().map(|(segment, _)| *segment).collect();
        segments.sort_by_key(|segment| (segment.number, segment.timeline));
        for name in segments.iter().map(|segment| segment.file_name(self.form.segment_bytes)) {
            let to = self.pg_wal.join(&name);
            fs::rename(self.dir.join(&name), &to).map_err(Error::file("rename a file to", &to))?;
        }
        durable::sync_dir(&self.pg_wal)?;
        for (timeline, text) in &self.histories {
            durable::replace_if_changed(&self.pg_wal.join(history::file_name(*timeline)), text, self.owner)?;
        }
        Ok(())
    }

    /// Checks that a staged segment matches the local WAL that it will replace. A newer timeline's file is
    /// not compared, because it holds no local records yet, even if it was partly streamed.
    fn check_overlap(&self, segment: Segment, name: &str) -> Result<()> {
        if segment.timeline != self.timeline {
            return Ok(());
        }
        let start = self.form.segment_start(segment.number);
        let ours = usize::try_from(self.from.0.saturating_sub(start)).unwrap_or(usize::MAX);
        let ours = ours.min(self.form.segment_bytes as usize);
        let Ok(file) = File::open(self.pg_wal.join(name)) else { return Ok(()) };
        let theirs = File::open(self.dir.join(name)).map_err(Error::file("open", self.dir.join(name)))?;
        let (mut a, mut b) = (vec![0; ours], vec![0; ours]);
        let got = read_up_to(&file, &mut a, 0).map_err(Error::file("read", self.pg_wal.join(name)))?;
        read_up_to(&theirs, &mut b, 0).map_err(Error::file("read", self.dir.join(name)))?;
        if a.get(..got) != b.get(..got) {
            let why = "the fetched WAL differs from the local WAL where they overlap";
            return Err(WalError::Misplaced { at: Lsn(start), why }.into());
        }
        Ok(())
    }
}

impl Drop for StagedWal {
    /// Removes the files of an incomplete transfer.
    fn drop(&mut self) {
        let _ = clear(&self.dir);
    }
}

fn clear(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(Error::file("remove", dir))?;
    }
    Ok(())
}
