//! Lists and reads the data files, whether the server runs or not. All functions block.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::Lsn;
use nix::libc::{EBADMSG, EILSEQ, EIO, ENODATA, EUCLEAN, O_DIRECT};
use verify::Page;
use verify::commit_status::{Finished, PAGES_PER_FILE};
use verify::files::{BATCH_PAGES_MAX, Directory, Extent, FileId, LISTED_MAX, Listing, Sizes};
use verify::run::Scope;
use wal::control_file::ControlFile;

use crate::error::{Error, Result};

/// The pages in one read.
const CHUNK_PAGES: u32 = 128;
/// What `O_DIRECT` requires of a buffer.
const ALIGNMENT: usize = 4096;
/// By this age, a server has written the pages that its recovery has repaired.
const YOUNG_FOR: Duration = Duration::from_secs(3600);

pub struct DataFiles {
    pgdata: PathBuf,
    control: ControlFile,
    /// The files have every change before this position.
    pub redo: Lsn,
}

impl DataFiles {
    pub fn open(pgdata: &Path) -> Result<Self> {
        let control = ControlFile::read(pgdata)?;
        Ok(Self { pgdata: pgdata.into(), redo: control.redo, control })
    }

    #[must_use]
    pub fn sysid(&self) -> u64 {
        self.control.sysid
    }

    #[must_use]
    pub fn block_bytes(&self) -> u32 {
        self.control.block_bytes
    }

    /// The number of a file's block within its relation.
    #[must_use]
    pub fn block_number(&self, file: FileId, block: u32) -> u32 {
        file.segment.wrapping_mul(self.control.segment_blocks).wrapping_add(block)
    }

    pub(super) fn is_young(&self, delay: Duration) -> bool {
        let started = fs::metadata(self.pgdata.join("postmaster.opts")).and_then(|file| file.modified());
        started
            .ok()
            .and_then(|started| started.elapsed().ok())
            .is_none_or(|age| age < YOUNG_FOR.saturating_add(delay))
    }

    pub fn directories(&self) -> Result<BTreeSet<Directory>> {
        let mut parents = vec!["base".to_string()];
        let version = format!("PG_{}_{}", self.control.major(), self.control.catalog);
        self.visit("pg_tblspc", |space| parents.push(format!("pg_tblspc/{space}/{version}")))?;
        let mut paths = vec!["global".to_string(), "pg_xact".to_string()];
        for parent in parents {
            self.visit(&parent, |database| paths.push(format!("{parent}/{database}")))?;
        }
        Ok(paths.into_iter().flat_map(Directory::try_from).collect())
    }

    /// The files from `from` on. Unlogged relations are left out, because standbys do not have their contents.
    pub fn list(&self, directory: &Directory, from: FileId) -> Result<Listing> {
        let (mut first, mut has_unlogged) = (BTreeSet::new(), false);
        self.visit(directory.as_str(), |name| {
            has_unlogged |= name.ends_with("_init");
            first.extend(directory.file(name).filter(|file| *file >= from));
            if first.len() > LISTED_MAX + 1 {
                first.pop_last();
            }
        })?;
        let next = if first.len() > LISTED_MAX { first.pop_last() } else { None };
        let mut files = Vec::new();
        for file in first {
            if !has_unlogged || !self.pgdata.join(format!("{directory}/{}_init", file.number)).exists() {
                files.extend(self.size(directory, file)?.map(|pages| (file, pages)));
            }
        }
        Ok(Listing { files, next })
    }

    /// The files in which another copy, listed from `from` on, lacks pages that were last changed by `until`. Returns
    /// their sizes there, and the start of the next listing. A local file that cannot be read is left out.
    #[must_use]
    pub fn shorter_in(
        &self,
        directory: &Directory,
        (from, theirs): (FileId, Listing),
        until: Lsn,
    ) -> (Vec<(FileId, Option<u32>)>, Option<FileId>) {
        let sizes = Sizes::merge(&[self.list(directory, from).unwrap_or_default(), theirs]);
        let mut short = Vec::new();
        for (file, copies) in sizes.files.iter().filter(|(_, copies)| copies[0] > copies[1]) {
            let samples = Extent::samples(*file, copies[1].unwrap_or(0), copies[0].unwrap_or(0));
            let pages = self.read(directory, &samples, Finished::default()).unwrap_or_default();
            if pages.iter().any(|page| page.lsn().is_some_and(|lsn| lsn <= until.0)) {
                short.push((*file, copies[1]));
            }
        }
        (short, sizes.next)
    }

    /// Names a file in which `backup`, which began at `start`, lacks pages that have not changed here since then.
    pub(crate) fn find_loss_in(&self, backup: &Self, start: Lsn) -> Result<Option<String>> {
        // A database that is copied as files keeps the LSNs of its template, and may be newer than the backup.
        for directory in backup.directories()?.iter().filter(|directory| !directory.is_commit_status()) {
            let mut next = Some(FileId::default());
            while let Some(from) = next {
                let short;
                (short, next) = self.shorter_in(directory, (from, backup.list(directory, from)?), start);
                if let Some((file, _)) = short.first() {
                    return Ok(Some(directory.path(*file)));
                }
            }
        }
        Ok(None)
    }

    /// The size of `scope`, in pages.
    pub fn count_pages(&self, scope: &Scope) -> Result<u64> {
        let mut pages = 0;
        for directory in self.directories()?.iter().filter(|directory| scope.has_directory(directory)) {
            self.visit(directory.as_str(), |name| {
                if let Some(file) = directory.file(name).filter(|file| scope.has_file(directory, *file)) {
                    pages += u64::from(self.size(directory, file).ok().flatten().unwrap_or(0));
                }
            })?;
        }
        Ok(pages)
    }

    /// The whole pages of a file; `None` if it does not exist.
    fn size(&self, directory: &Directory, file: FileId) -> Result<Option<u32>> {
        let path = self.pgdata.join(directory.path(file));
        let bytes =
            if_exists(fs::metadata(&path)).map_err(os::Error::file("read", &path))?.map(|file| file.len());
        Ok(bytes.map(|bytes| u32::try_from(bytes / u64::from(self.block_bytes())).unwrap_or(u32::MAX)))
    }

    /// Returns one entry for each page of `extents`. `finished` matters only in `pg_xact`.
    pub fn read(&self, directory: &Directory, extents: &[Extent], finished: Finished) -> Result<Vec<Page>> {
        if extents.iter().map(|extent| u64::from(extent.count)).sum::<u64>() > u64::from(BATCH_PAGES_MAX) {
            return Err(Error::BadAnswer("too many pages were requested".into()));
        }
        let page_bytes = self.block_bytes() as usize;
        let mut storage = vec![0; CHUNK_PAGES as usize * page_bytes + ALIGNMENT];
        let offset = storage.as_ptr().align_offset(ALIGNMENT);
        let mut pages = Vec::new();
        for extent in extents {
            let path = self.pgdata.join(directory.path(extent.file));
            let file = if_exists(open_uncached(&path)).map_err(os::Error::file("open", &path))?;
            let end = extent.first.saturating_add(extent.count);
            let (mut block, mut chunk) = (extent.first, CHUNK_PAGES);
            while block < end {
                let count = chunk.min(end - block);
                let buffer = &mut storage[offset..offset + count as usize * page_bytes];
                let at = u64::from(block) * u64::from(self.block_bytes());
                match file.as_ref().map(|file| file.read_at(buffer, at)).transpose() {
                    Ok(bytes) => {
                        let whole = bytes.map(|bytes| bytes / page_bytes);
                        for (index, (page, block)) in buffer.chunks_mut(page_bytes).zip(block..).enumerate() {
                            let is_read = whole.map(|whole| index < whole);
                            pages.push(self.summarize(
                                directory,
                                (extent.file, block),
                                page,
                                is_read,
                                finished,
                            ));
                        }
                    }
                    // Find the block that the disk cannot read.
                    Err(why) if is_bad_block(&why) && count > 1 => {
                        chunk = 1;
                        continue;
                    }
                    Err(why) if is_bad_block(&why) => pages.push(Page::Invalid(0)),
                    Err(why) => return Err(os::Error::file("read", &path)(why).into()),
                }
                block += count;
            }
        }
        Ok(pages)
    }

    /// `is_read` is `None` if the file does not exist.
    fn summarize(
        &self,
        directory: &Directory,
        (file, block): (FileId, u32),
        page: &mut [u8],
        is_read: Option<bool>,
        finished: Finished,
    ) -> Page {
        if directory.is_commit_status() {
            if is_read != Some(true) {
                page.fill(0);
            }
            return finished.summarize(page, file.number.wrapping_mul(PAGES_PER_FILE).wrapping_add(block));
        }
        match is_read {
            Some(true) => Page::of(page, self.block_number(file, block), self.control.checksum_version != 0),
            None if file.segment == 0 => Page::NoFile,
            Some(false) | None => Page::Missing,
        }
    }

    /// Calls `each` with the names in a directory, which need not exist.
    fn visit(&self, directory: &str, mut each: impl FnMut(&str)) -> Result<()> {
        let path = self.pgdata.join(directory);
        for entry in
            if_exists(fs::read_dir(&path)).map_err(os::Error::file("list", &path))?.into_iter().flatten()
        {
            each(&entry.map_err(os::Error::file("list", &path))?.file_name().to_string_lossy());
        }
        Ok(())
    }
}

/// Bypasses the page cache, which would hide the disk and lose more useful pages. Not every file system can.
fn open_uncached(path: &Path) -> io::Result<File> {
    match OpenOptions::new().read(true).custom_flags(O_DIRECT).open(path) {
        Err(why) if why.kind() == ErrorKind::InvalidInput => File::open(path),
        opened => opened,
    }
}

/// A direct read passes on the device's own error, and some file systems have checksums.
fn is_bad_block(why: &io::Error) -> bool {
    matches!(why.raw_os_error(), Some(EIO | ENODATA | EILSEQ | EBADMSG | EUCLEAN))
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
