//! The files that are compared: the main forks of logged relations, and `pg_xact`.
//!
//! Members list a directory in parts and in the same order, so memory does not grow with the database.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

/// The most files in one [`Listing`].
pub const LISTED_MAX: usize = 2_000;
/// The most pages that a member reads for one call.
pub const BATCH_PAGES_MAX: u32 = 1_024;
/// The pages that are read to tell whether a longer file has more data.
const TAIL_PAGES: u32 = 8;

/// A directory of data files, relative to the data directory. It cannot name any other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Directory(String);

impl TryFrom<String> for Directory {
    type Error = &'static str;

    fn try_from(path: String) -> Result<Self, Self::Error> {
        let is_version = |name: &str| name.starts_with("PG_") && !name.contains('.');
        let is_valid = match path.split('/').collect::<Vec<_>>()[..] {
            ["global" | "pg_xact"] => true,
            ["base", database] => number(database).is_some(),
            ["pg_tblspc", space, version, database] => {
                number(space).and(number(database)).is_some() && is_version(version)
            }
            _ => false,
        };
        if is_valid { Ok(Self(path)) } else { Err("not a directory of data files") }
    }
}

impl Directory {
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    #[must_use]
    pub fn is_commit_status(&self) -> bool {
        self.0 == "pg_xact"
    }

    /// The OID of its database; `None` if it belongs to all.
    #[must_use]
    pub fn database(&self) -> Option<u32> {
        number(self.0.rsplit('/').next()?)
    }

    #[must_use]
    pub fn tablespace(&self) -> u32 {
        const DEFAULT: u32 = 1663;
        const GLOBAL: u32 = 1664;
        match self.0.split('/').collect::<Vec<_>>()[..] {
            ["pg_tblspc", space, ..] => number(space).unwrap_or(0),
            ["base", ..] => DEFAULT,
            _ => GLOBAL,
        }
    }

    /// Parses the name of a file in this directory; `None` if such files are not compared.
    #[must_use]
    pub fn file(&self, name: &str) -> Option<FileId> {
        if self.is_commit_status() {
            return Some(FileId { number: u32::from_str_radix(name, 16).ok()?, segment: 0 });
        }
        let (relation, segment) = name.split_once('.').unwrap_or((name, "0"));
        Some(FileId { number: number(relation)?, segment: number(segment)? })
    }

    #[must_use]
    pub fn path(&self, file: FileId) -> String {
        match file {
            FileId { number, .. } if self.is_commit_status() => format!("{self}/{number:04X}"),
            FileId { number, segment: 0 } => format!("{self}/{number}"),
            FileId { number, segment } => format!("{self}/{number}.{segment}"),
        }
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The inverse of [`Directory::path`].
#[must_use]
pub fn parse_path(path: &str) -> Option<(Directory, FileId)> {
    let (directory, name) = path.rsplit_once('/')?;
    let directory = Directory::try_from(String::from(directory)).ok()?;
    let file = directory.file(name)?;
    Some((directory, file))
}

fn number(text: &str) -> Option<u32> {
    if text.starts_with('+') { None } else { text.parse().ok() }
}

/// A file within its directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileId {
    pub number: u32,
    pub segment: u32,
}

/// The files of a directory from some point on, with their sizes in pages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub files: Vec<(FileId, u32)>,
    /// The first file that was left out for lack of room.
    pub next: Option<FileId>,
}

/// The files that any member has listed, with their size on each; `None` where one does not exist.
#[derive(Debug, Default)]
pub struct Sizes {
    pub files: BTreeMap<FileId, Vec<Option<u32>>>,
    /// Where the next listing must begin.
    pub next: Option<FileId>,
}

impl Sizes {
    /// The listings must begin at the same file.
    #[must_use]
    pub fn merge(listings: &[Listing]) -> Self {
        let next = listings.iter().filter_map(|listing| listing.next).min();
        let mut files = BTreeMap::new();
        for (member, listing) in listings.iter().enumerate() {
            for (file, pages) in listing.files.iter().filter(|(file, _)| next.is_none_or(|next| *file < next))
            {
                files.entry(*file).or_insert_with(|| alloc::vec![None; listings.len()])[member] =
                    Some(*pages);
            }
        }
        Self { files, next }
    }
}

/// Consecutive pages of a file. `first` counts from the start of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub file: FileId,
    pub first: u32,
    pub count: u32,
}

impl Extent {
    /// All pages of the longest copy. An empty file counts as one page, which shows whether it exists.
    #[must_use]
    pub fn whole(file: FileId, sizes: &[Option<u32>]) -> Self {
        Self { file, first: 0, count: sizes.iter().flatten().fold(1, |longest, size| longest.max(*size)) }
    }

    /// For each copy that is shorter than the longest, the first pages that it lacks.
    #[must_use]
    pub fn tails(file: FileId, sizes: &[Option<u32>]) -> Vec<Self> {
        let Some(end) = sizes.iter().flatten().copied().max() else { return Vec::new() };
        let is_short = |size: &&Option<u32>| size.unwrap_or(0) < end || size.is_none() && file.segment == 0;
        let starts: BTreeSet<u32> = sizes.iter().filter(is_short).map(|size| size.unwrap_or(0)).collect();
        starts
            .into_iter()
            .map(|first| Self { file, first, count: (end - first).clamp(1, TAIL_PAGES) })
            .collect()
    }

    /// A few of the pages from `first` to `end`, spread evenly.
    #[must_use]
    pub fn samples(file: FileId, first: u32, end: u32) -> Vec<Self> {
        let step = (end.saturating_sub(first) / TAIL_PAGES).max(1) as usize;
        (first..end).step_by(step).map(|first| Self { file, first, count: 1 }).collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    #[test]
    fn only_data_files_can_be_named() {
        let directory = |path: &str| Directory::try_from(path.to_string());
        for path in
            ["", "/base/5", "base/..", "base/5/6", "pg_tblspc/1/../5", "pg_tblspc/1/PG_15/x", "pg_wal"]
        {
            assert!(directory(path).is_err(), "{path}");
        }
        let space = directory("pg_tblspc/7/PG_15_202209061/5").unwrap();
        assert_eq!((space.tablespace(), space.database()), (7, Some(5)));
        assert_eq!(space.path(space.file("16384.2").unwrap()), "pg_tblspc/7/PG_15_202209061/5/16384.2");
        for name in ["16384_fsm", "16384_vm.1", "t3_16384", "pg_filenode.map", "+5"] {
            assert_eq!(space.file(name), None, "{name}");
        }
    }

    #[test]
    fn file_beyond_a_partial_listing_does_not_count_as_missing() {
        let file = |number| FileId { number, segment: 0 };
        let partial = Listing { files: vec![(file(1), 30), (file(2), 0)], next: Some(file(3)) };
        let sizes =
            Sizes::merge(&[partial, Listing { files: vec![(file(1), 10), (file(3), 5)], next: None }]);
        let tails: Vec<_> = sizes.files.iter().flat_map(|(id, sizes)| Extent::tails(*id, sizes)).collect();
        let extent = |number, first, count| Extent { file: file(number), first, count };
        assert_eq!((tails, sizes.next), (vec![extent(1, 10, 8), extent(2, 0, 1)], Some(file(3))));
    }
}
