//! The contents of a repository, as the driver of pgBackRest reads them.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use cluster::{Lineage, Lsn, Timeline};

use super::timestamp::Timestamp;

/// The backups and archived WAL of one database in one stanza. No list needs to be sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    pub segment_bytes: u64,
    pub backups: Vec<Backup>,
    /// The backups from before the last major upgrade, each with its major version.
    pub earlier: Vec<(u32, Backup)>,
    /// The complete segments in the archive, without `.partial` files.
    pub segments: Vec<SegmentRange>,
    /// The timeline history files in the archive.
    pub histories: Vec<Lineage>,
    /// The last commit of each restorable WAL range (`Window`), if it was searched for and found.
    pub commits: Vec<Commit>,
    /// The position up to which the primary has archived, if known. Missing WAL before it is a gap.
    pub archived: Option<Lsn>,
}

/// A completed backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backup {
    /// The name assigned by pgBackRest.
    pub label: String,
    /// A full backup depends on no other backup.
    pub full: bool,
    pub timeline: Timeline,
    /// Where recovery from this backup starts.
    pub start_lsn: Lsn,
    /// Where recovery from this backup becomes consistent.
    pub stop_lsn: Lsn,
    /// When the backup started, in Unix milliseconds.
    pub started_ms: u64,
    /// When the backup ended, in Unix milliseconds. pgBackRest rounds it down to a second.
    pub stopped_ms: u64,
    /// The size of the restored data directory.
    pub database_bytes: u64,
    /// The space that this backup adds to the repository.
    pub repository_bytes: u64,
    /// The `Run::id` in the backup's annotation.
    pub run: Option<u64>,
    /// The label of the backup on which a differential or incremental backup is based.
    pub prior: Option<String>,
    /// Whether pages with invalid checksums were copied from the primary.
    pub has_invalid_pages: bool,
    /// Whether files of this backup, or of one that it depends on, are damaged or missing.
    pub has_damaged_files: bool,
    /// Whether the backup is on hold, which exempts it from expiry.
    pub is_held: bool,
}

impl Backup {
    /// The label of the underlying full backup. All backups of such a set expire together.
    #[must_use]
    pub fn set(&self) -> &str {
        self.label.split('_').next().unwrap_or_default()
    }
}

/// Consecutive segments of one timeline. A segment's number is its first LSN divided by the segment size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentRange {
    /// The timeline in the file names.
    pub timeline: Timeline,
    /// The number of the first segment.
    pub first: u64,
    /// The number of the last segment, inclusive.
    pub last: u64,
}

/// A commit or abort record, at which recovery to a time can stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The timeline in the file name of the WAL segment that contains the record.
    pub timeline: Timeline,
    /// The start of the record.
    pub lsn: Lsn,
    /// The time in the record.
    pub at: Timestamp,
}

impl Catalog {
    /// Adds an archived segment. Segments that are added in order share a range.
    pub fn add_segment(&mut self, timeline: Timeline, number: u64) {
        match self.segments.last_mut() {
            Some(range) if range.timeline == timeline && range.last.checked_add(1) == Some(number) => {
                range.last = number;
            }
            Some(_) | None => self.segments.push(SegmentRange { timeline, first: number, last: number }),
        }
    }

    /// Finds the first missing segment at or after the position `archived`, and drops all later segments from
    /// the catalog. Parallel uploads finish in any order, so the missing segment is still pending, not lost.
    pub fn ignore_pending(&mut self, lineage: &Lineage, archived: Lsn) {
        let mut next = self.segment_of(archived);
        while self.has_segment(self.file_timeline(lineage, next), next) {
            next += 1;
        }
        self.segments.retain(|range| range.first <= next || !lineage.contains(range.timeline));
    }

    /// Whether the newest archived WAL belongs to a server with history `lineage` whose WAL ends at `end`. If
    /// not, another server archived it, such as the source of a restored copy.
    #[must_use]
    pub fn is_continued_by(&self, lineage: &Lineage, end: Lsn) -> bool {
        let Some(newest) = self.segments.iter().max_by_key(|range| (range.timeline, range.last)) else {
            return true;
        };
        lineage.contains(newest.timeline)
            && lineage.ancestors.starts_with(&self.lineage(Some(newest.timeline)).ancestors)
            && newest.last <= self.segment_of(lineage.end_of(newest.timeline).unwrap_or(end))
    }

    /// The history of `timeline`, or of the highest timeline with archived WAL or a backup if `timeline` is
    /// `None`. History files do not affect that choice, because skipped timelines have them too. Without a
    /// history file, the result has no ancestors.
    #[must_use]
    pub fn lineage(&self, timeline: Option<Timeline>) -> Lineage {
        let timeline = timeline.or_else(|| self.timelines().max()).unwrap_or_default();
        self.history(timeline).cloned().unwrap_or(Lineage { ancestors: Vec::new(), timeline })
    }

    /// The other histories that have archived WAL which `lineage` lacks, newest first, each with the position at
    /// which it parts from `lineage`.
    #[must_use]
    pub fn other_histories(&self, lineage: &Lineage) -> Vec<(Lineage, Lsn)> {
        let mut found = Vec::new();
        for timeline in self.timelines().collect::<BTreeSet<_>>().into_iter().rev() {
            let other = self.lineage(Some(timeline));
            let Some(common) = lineage.ancestors.iter().rfind(|branch| other.contains(branch.timeline))
            else {
                continue;
            };
            let fork = other.end_of(common.timeline).map_or(common.end, |end| end.min(common.end));
            let reaches_fork =
                |range: &SegmentRange| range.timeline == timeline && range.last >= self.segment_of(fork);
            if timeline != lineage.timeline && self.segments.iter().any(reaches_fork) {
                found.push((other, fork));
            }
        }
        found
    }

    /// The files from which recovery along `lineage` reads `range`, each with the position at which it ends.
    #[must_use]
    pub fn segment_files(&self, lineage: &Lineage, range: &Range<Lsn>) -> Vec<(String, Lsn)> {
        let numbers = self.segment_of(range.start)..self.segment_of(range.end);
        numbers
            .map(|n| (self.segment_name(self.file_timeline(lineage, n), n), self.start_of(n + 1)))
            .collect()
    }

    /// The file name of a segment.
    #[must_use]
    pub fn segment_name(&self, timeline: Timeline, number: u64) -> String {
        let start = self.start_of(number).0;
        format!("{:08X}{:08X}{:08X}", timeline.0, start >> 32, self.segment_of(Lsn(start & 0xFFFF_FFFF)))
    }

    fn has_segment(&self, timeline: Timeline, number: u64) -> bool {
        self.segments
            .iter()
            .any(|range| range.timeline == timeline && (range.first..=range.last).contains(&number))
    }

    /// The timelines that have WAL or a backup, with repetitions.
    pub(super) fn timelines(&self) -> impl Iterator<Item = Timeline> {
        self.segments
            .iter()
            .map(|range| range.timeline)
            .chain(self.backups.iter().map(|backup| backup.timeline))
    }

    pub(super) fn history(&self, timeline: Timeline) -> Option<&Lineage> {
        self.histories.iter().find(|history| history.timeline == timeline)
    }

    pub(super) fn segment_of(&self, lsn: Lsn) -> u64 {
        lsn.0 / self.segment_bytes.max(1)
    }

    pub(super) fn start_of(&self, number: u64) -> Lsn {
        Lsn(number.saturating_mul(self.segment_bytes))
    }

    /// The timeline from which recovery reads the segment with this number. A segment that contains a switch
    /// point is read from the newer timeline.
    pub(super) fn file_timeline(&self, lineage: &Lineage, number: u64) -> Timeline {
        lineage.owner_of(Lsn(self.start_of(number.saturating_add(1)).0.saturating_sub(1)))
    }
}
