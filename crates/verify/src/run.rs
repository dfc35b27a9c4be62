//! The scope, progress, pace and schedule of a verification.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use cluster::NodeId;
use cluster::operation::Outcome;
use cluster::report::Damage;
use serde::{Deserialize, Serialize};

use crate::files::{BATCH_PAGES_MAX, Directory, Extent, FileId, Sizes, parse_path};

/// Opening a file costs about as much as reading this many pages.
const FILE_PAGES: u32 = 8;
/// While the cluster is under pressure, pages are read at this rate in MB/s.
const RATE_UNDER_PRESSURE_MB: u32 = 1;
/// A scheduled verification that has failed is resumed after this long.
const RETRY_MS: u64 = 3_600_000;

/// What is compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    #[default]
    Everything,
    /// Only the ends of the files whose sizes differ, and the first page of each file of `pg_xact`.
    Sizes,
    Database {
        name: String,
        oid: u32,
    },
    /// The paths are those of the first file of the table, of its partitions, and of their TOAST tables and indexes.
    Table {
        name: String,
        paths: BTreeSet<String>,
    },
}

impl Scope {
    #[must_use]
    pub fn has_directory(&self, directory: &Directory) -> bool {
        match self {
            Self::Everything | Self::Sizes => true,
            Self::Database { oid, .. } => directory.database() == Some(*oid),
            Self::Table { paths, .. } => paths
                .iter()
                .any(|path| path.rsplit_once('/').is_some_and(|(own, _)| own == directory.as_str())),
        }
    }

    #[must_use]
    pub fn has_file(&self, directory: &Directory, file: FileId) -> bool {
        match self {
            Self::Table { paths, .. } => paths.contains(&directory.path(FileId { segment: 0, ..file })),
            Self::Everything | Self::Sizes | Self::Database { .. } => self.has_directory(directory),
        }
    }

    /// Whether a verification of this scope finds `damage` again if it is still there.
    #[must_use]
    pub fn covers(&self, damage: &Damage) -> bool {
        match (self, parse_path(&damage.file)) {
            (Self::Everything, _) => true,
            (Self::Database { .. } | Self::Table { .. }, Some((directory, file))) => {
                self.has_file(&directory, file)
            }
            // Replay can fill a short file with zeros.
            (Self::Sizes, _) | (_, None) => false,
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("all databases"),
            Self::Sizes => f.write_str("the sizes of the files"),
            Self::Database { name, .. } => {
                write!(f, "database {}", name.replace(char::is_control, "\u{fffd}"))
            }
            Self::Table { name, .. } => write!(f, "table {}", name.replace(char::is_control, "\u{fffd}")),
        }
    }
}

/// The first page that has not been compared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub directory: Directory,
    pub file: FileId,
    pub block: u32,
}

impl Cursor {
    #[must_use]
    pub fn start_of(directory: Directory) -> Self {
        Self { directory, file: FileId::default(), block: 0 }
    }
}

/// One verification. Every member stores it, so that the next primary can continue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// Unix milliseconds. It also identifies the verification.
    pub began_ms: u64,
    pub scope: Scope,
    pub is_scheduled: bool,
    /// Overrides the cluster's rate.
    pub rate_mb: Option<u32>,
    /// `None` at the beginning.
    pub cursor: Option<Cursor>,
    /// The members that have taken part in every step so far.
    pub members: BTreeSet<NodeId>,
    /// Whether those were all the data members when it ended.
    pub has_all_members: bool,
    /// The size of the scope on the primary, at the beginning.
    pub pages_total: u64,
    pub pages_read: u64,
    /// The pages of tables and B-trees whose contents were the same on the primary and on a standby.
    pub pages_equal: u64,
    /// `None` while it runs.
    pub outcome: Option<Outcome>,
    pub ended_ms: Option<u64>,
    /// Why it waits, or has failed.
    pub error: Option<String>,
}

impl Run {
    #[must_use]
    pub fn percent(&self) -> u8 {
        if self.outcome == Some(Outcome::Completed) {
            return 100;
        }
        u8::try_from(self.pages_read * 100 / self.pages_total.max(1)).map_or(99, |percent| percent.min(99))
    }

    #[must_use]
    pub fn ended(self, outcome: Outcome, error: Option<String>, now_ms: u64) -> Self {
        Self { outcome: Some(outcome), error, ended_ms: Some(now_ms), ..self }
    }

    #[must_use]
    pub fn resumed(self, rate_mb: Option<u32>) -> Self {
        Self { outcome: None, error: None, ended_ms: None, rate_mb: rate_mb.or(self.rate_mb), ..self }
    }

    pub(crate) fn is_due_for_retry(&self, now_ms: u64) -> bool {
        let has_failed = self.is_scheduled && self.outcome == Some(Outcome::Failed);
        has_failed && self.ended_ms.is_some_and(|ended_ms| now_ms >= ended_ms + RETRY_MS)
    }
}

/// The extents of one listing that remain to be read.
#[derive(Debug, Default)]
pub struct Batches {
    extents: VecDeque<Extent>,
    next_listing: Option<FileId>,
}

impl Batches {
    /// `sizes` must be listed from `cursor` on.
    #[must_use]
    pub fn new(scope: &Scope, cursor: &Cursor, sizes: &Sizes) -> Self {
        let mut extents = VecDeque::new();
        for (&file, copies) in
            sizes.files.iter().filter(|(file, _)| scope.has_file(&cursor.directory, **file))
        {
            if *scope == Scope::Sizes && cursor.directory.is_commit_status() {
                // Recovery replaces a missing file with zeros, so its size shows nothing.
                extents.push_back(Extent { file, first: 0, count: 1 });
                continue;
            }
            if *scope == Scope::Sizes {
                extents.extend(Extent::tails(file, copies));
                continue;
            }
            let first = if file == cursor.file { cursor.block } else { 0 };
            if let count @ 1.. = Extent::whole(file, copies).count.saturating_sub(first) {
                extents.push_back(Extent { file, first, count });
            }
        }
        Self { extents, next_listing: sizes.next }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    /// Removes the extents for one call.
    pub fn take(&mut self) -> Vec<Extent> {
        let (mut batch, mut room) = (Vec::new(), BATCH_PAGES_MAX);
        while let Some(next) = self.extents.front_mut().filter(|_| room > 0) {
            let count = next.count.min(room);
            batch.push(Extent { count, ..*next });
            (next.first, next.count) = (next.first + count, next.count - count);
            if next.count == 0 {
                self.extents.pop_front();
            }
            room = room.saturating_sub(count.max(FILE_PAGES));
        }
        batch
    }

    /// The next file and block; `None` at the end of the directory.
    #[must_use]
    pub fn position(&self) -> Option<(FileId, u32)> {
        self.extents.front().map(|next| (next.file, next.first)).or(self.next_listing.map(|file| (file, 0)))
    }
}

/// The least time that reading `bytes` may take. A rate of 0 means no limit.
#[must_use]
pub fn pace(bytes: u64, rate_mb: u32, is_under_pressure: bool) -> Duration {
    let rate_mb = if is_under_pressure { RATE_UNDER_PRESSURE_MB } else { rate_mb };
    Duration::from_micros(bytes.checked_div(u64::from(rate_mb)).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;
    use crate::files::Listing;

    #[test]
    fn resumed_verification_reads_each_remaining_page_once() {
        let file = |number| FileId { number, segment: 0 };
        let listing =
            |longest| Listing { files: vec![(file(1), 1_500), (file(2), longest)], next: Some(file(9)) };
        let cursor =
            Cursor { directory: "base/5".to_string().try_into().unwrap(), file: file(1), block: 500 };
        let mut batches =
            Batches::new(&Scope::Everything, &cursor, &Sizes::merge(&[listing(20), listing(30)]));
        let extent = |number, first, count| Extent { file: file(number), first, count };
        assert_eq!(batches.take(), [extent(1, 500, 1_000), extent(2, 0, 24)]);
        assert_eq!(batches.position(), Some((file(2), 24)));
        assert_eq!(batches.take(), [extent(2, 24, 6)]);
        assert_eq!(batches.position(), Some((file(9), 0)));
    }

    #[test]
    fn pressure_slows_down_even_a_verification_without_a_limit() {
        let seconds = |rate_mb, is_under_pressure| pace(20_000_000, rate_mb, is_under_pressure).as_secs();
        assert_eq!([seconds(10, false), seconds(0, false), seconds(0, true)], [2, 0, 20]);
    }
}
