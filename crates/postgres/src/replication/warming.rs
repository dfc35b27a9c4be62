//! Loads the pages that a primary has in its shared buffers on a standby. Replay loads only pages that are written.
//!
//! The primary makes a list of [`HotPages`]. A standby then reads them either at once with a [`Loader`], or slowly with
//! a [`Prefetcher`]. Neither side needs an extension to be installed in a database.

mod list;
mod load;
mod prefetch;
mod statistics;

use std::fs::File;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

pub use list::{HotPages, buffer_allocations};
pub use load::Loader;
pub use prefetch::{PrefetchRequest, Prefetcher};
use rustix::fs::{Advice, fadvise};
use serde::{Deserialize, Serialize};

use crate::layout::{major_of, version_directory};

/// A batch has at most 64 MB of pages.
pub const BATCH_GROUPS_MAX: usize = 64;
const PAGE_BYTES: u64 = 8192;
const GROUP_PAGES: u32 = 128;
const SEGMENT_PAGES: u32 = 131_072;
/// The kernel may ignore the rest of a longer request to read ahead.
const READ_PAGES_MAX: usize = 16;
const DEFAULT_TABLESPACE: u32 = 1663;
/// Relations with lower file numbers are system catalogs, most of which every backend reads anyway.
const FIRST_USER_FILE: u32 = 16384;

/// Pages within one megabyte of a relation's main fork.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageGroup {
    database: u32,
    tablespace: u32,
    file: u32,
    /// The first block number of the megabyte, a multiple of `GROUP_PAGES`.
    start: u32,
    /// One bit for each page. The lowest bit of the first word stands for `start`.
    bitmap: [u64; 2],
}

/// The bitmap of a group with pages at these offsets, which must be less than `GROUP_PAGES`.
fn bitmap_of(offsets: impl Iterator<Item = u32>) -> [u64; 2] {
    let mut bitmap = [0; 2];
    offsets.for_each(|offset| bitmap[offset as usize / 64] |= 1 << (offset % 64));
    bitmap
}

impl PageGroup {
    /// Block numbers in ascending order.
    fn pages(&self) -> impl Iterator<Item = u32> {
        (0..GROUP_PAGES)
            .filter(|offset| (self.bitmap[*offset as usize / 64] >> (offset % 64)) & 1 == 1)
            .filter_map(|offset| self.start.checked_add(offset))
    }

    fn open(&self, pgdata: &Path) -> Option<File> {
        File::open(self.path(pgdata)?).ok()
    }

    fn bytes(&self) -> u64 {
        self.bitmap.iter().map(|word| u64::from(word.count_ones()) * PAGE_BYTES).sum()
    }

    fn segment(&self) -> u32 {
        self.start / SEGMENT_PAGES
    }

    fn is_in_same_file(&self, other: &Self) -> bool {
        let key = |group: &Self| (group.database, group.tablespace, group.file, group.segment());
        key(self) == key(other)
    }

    fn path(&self, pgdata: &Path) -> Option<PathBuf> {
        let databases = match self.tablespace {
            DEFAULT_TABLESPACE => pgdata.join("base"),
            other => version_directory(&pgdata.join(format!("pg_tblspc/{other}")), major_of(pgdata))?,
        };
        let file = databases.join(format!("{}/{}", self.database, self.file));
        let segment = self.segment();
        Some(if segment == 0 { file } else { file.with_extension(segment.to_string()) })
    }

    /// The offset and length of each run of consecutive pages.
    fn byte_ranges(&self) -> Vec<(u64, usize)> {
        let pages: Vec<_> = self.pages().collect();
        let runs = pages.chunk_by(|page, next| page.checked_add(1) == Some(*next));
        let range =
            |run: &[u32]| (u64::from(run[0] % SEGMENT_PAGES) * PAGE_BYTES, run.len() * PAGE_BYTES as usize);
        runs.flat_map(|run| run.chunks(READ_PAGES_MAX)).map(range).collect()
    }
}

/// Starts to read a range into the operating system's cache. Errors are ignored, because a relation may have been
/// truncated, or not yet extended by replay.
fn read_ahead(file: &File, (offset, bytes): (u64, usize)) {
    let _ = fadvise(file, offset, NonZeroU64::new(bytes as u64), Advice::WillNeed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_beyond_the_first_gigabyte_are_read_from_their_segment_in_short_runs() {
        let (start, bitmap) = (2 * SEGMENT_PAGES, bitmap_of((1..=18).chain([30, 127])));
        let group = PageGroup { database: 5, tablespace: DEFAULT_TABLESPACE, file: 16400, start, bitmap };
        assert_eq!(group.path(Path::new("/data")), Some("/data/base/5/16400.2".into()));
        assert_eq!(
            group.byte_ranges(),
            [(8192, 16 * 8192), (17 * 8192, 2 * 8192), (30 * 8192, 8192), (127 * 8192, 8192)]
        );
        let shares_file = |start| group.is_in_same_file(&PageGroup { start, ..group.clone() });
        assert_eq!([3 * SEGMENT_PAGES - GROUP_PAGES, 3 * SEGMENT_PAGES].map(shares_file), [true, false]);
    }
}
