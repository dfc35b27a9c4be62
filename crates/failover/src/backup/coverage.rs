//! What a repository can restore along one timeline history: windows, gaps and usable backups.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use cluster::{Lineage, Lsn, Timeline};

use super::catalog::{Backup, Catalog, SegmentRange};
use super::timestamp::Timestamp;

/// The backups and WAL that can be restored along one timeline history. Every list is in WAL order, so wrong
/// clocks do not affect it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The history that recovery follows.
    pub lineage: Lineage,
    pub backups: Vec<(Backup, BackupStatus)>,
    /// The stretches of WAL that can be restored.
    pub windows: Vec<Window>,
    /// What is missing between the oldest backup and the newest WAL.
    pub gaps: Vec<Gap>,
}

/// Whether a backup can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum BackupStatus {
    #[display("usable")]
    Usable,
    /// The backup contains WAL that a failover or a restore in place discarded.
    #[display("abandoned")]
    Abandoned,
    /// The archive lacks WAL that the backup needs to become consistent.
    #[display("missing-wal")]
    MissingWal,
    /// Files that the backup needs are damaged or missing in the repository.
    #[display("damaged")]
    Damaged,
    /// The backup is complete, but the database had pages with invalid checksums.
    #[display("checksum-errors")]
    ChecksumErrors,
}

impl BackupStatus {
    pub(super) fn is_complete(self) -> bool {
        matches!(self, Self::Usable | Self::ChecksumErrors)
    }
}

/// Continuous WAL from the end of a usable backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    /// The earliest target position.
    pub from_lsn: Lsn,
    /// The end of the last segment.
    pub to_lsn: Lsn,
    /// The earliest target time.
    pub from: Timestamp,
    /// The time of the last commit, but no earlier than the start of the window; `None` if no commit is
    /// known. A restore's target time must be earlier than this.
    pub to: Option<Timestamp>,
}

/// A place in the archive that recovery cannot pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The first missing file: a segment or a timeline history.
    pub file: String,
    /// Where recovery stops.
    pub from_lsn: Lsn,
    /// Where the archive continues.
    pub to_lsn: Lsn,
    /// Whether the gap extends from the end of one backup to the start of another, as expired WAL does.
    pub is_between_backups: bool,
}

impl Catalog {
    /// Computes what can be restored along the timeline history `lineage`. Pass the primary's history if it
    /// is known, and otherwise the result of `Catalog::lineage`.
    #[must_use]
    pub fn coverage(&self, lineage: &Lineage) -> Coverage {
        let spans = self.spans(lineage);
        let status = |backup: &Backup| {
            let forked = lineage.end_of(backup.timeline).is_some_and(|end| end < backup.stop_lsn);
            if forked || !lineage.contains(backup.timeline) {
                BackupStatus::Abandoned
            } else if backup.has_damaged_files {
                BackupStatus::Damaged
            } else if !spans.iter().any(|span| covers(span, backup)) {
                BackupStatus::MissingWal
            } else if backup.has_invalid_pages {
                BackupStatus::ChecksumErrors
            } else {
                BackupStatus::Usable
            }
        };
        let mut backups: Vec<_> =
            self.backups.iter().map(|backup| (backup.clone(), status(backup))).collect();
        backups.sort_by_key(|(backup, _)| (backup.timeline, backup.stop_lsn));
        let mut coverage = Coverage { lineage: lineage.clone(), backups, ..Coverage::default() };
        coverage.windows = spans.iter().filter_map(|span| self.window(&coverage, span)).collect();
        coverage.gaps = self.gaps(&coverage, &spans);
        coverage
    }

    /// The timelines and numbers of the segments of `window`, newest first, in which to search for its last commit.
    pub fn segments_backward(
        &self,
        lineage: &Lineage,
        window: &Window,
    ) -> impl Iterator<Item = (Timeline, u64)> {
        let numbers = self.segment_of(window.from_lsn)..self.segment_of(window.to_lsn);
        numbers.rev().map(move |number| (self.file_timeline(lineage, number), number))
    }

    /// The first timeline in `lineage`, at or after `timeline`, whose history file is archived. Recovery
    /// needs that file to target the timeline.
    pub(super) fn target_timeline(&self, lineage: &Lineage, timeline: Timeline) -> Option<Timeline> {
        let archived = self.histories.iter().map(|history| history.timeline);
        archived.filter(|later| *later >= timeline && lineage.contains(*later)).min()
    }

    /// The stretches of WAL that recovery can read without interruption, in order.
    fn spans(&self, lineage: &Lineage) -> Vec<Range<Lsn>> {
        let mut parts: Vec<_> = self
            .segments
            .iter()
            .filter_map(|range| Some((self.clip(lineage, range)?, range.timeline)))
            .collect();
        parts.sort_by_key(|(part, _)| part.start);
        let (mut spans, mut previous) = (Vec::<Range<Lsn>>::new(), None);
        for (part, timeline) in parts {
            let passable = previous == Some(timeline) || self.target_timeline(lineage, timeline).is_some();
            match spans.last_mut() {
                Some(span) if passable && part.start <= span.end => span.end = span.end.max(part.end),
                Some(_) | None => spans.push(part),
            }
            previous = Some(timeline);
        }
        spans
    }

    /// The part of a segment range that recovery reads. A former primary might have archived segments past
    /// its timeline's switch point.
    fn clip(&self, lineage: &Lineage, range: &SegmentRange) -> Option<Range<Lsn>> {
        let parent = lineage.ancestors.iter().take_while(|branch| branch.timeline != range.timeline).last();
        let first = parent.map_or(0, |parent| self.segment_of(parent.end)).max(range.first);
        let limit = lineage.end_of(range.timeline).map_or(u64::MAX, |end| self.segment_of(end));
        let end = limit.min(range.last.saturating_add(1));
        (lineage.contains(range.timeline) && first < end).then(|| self.start_of(first)..self.start_of(end))
    }

    fn window(&self, coverage: &Coverage, span: &Range<Lsn>) -> Option<Window> {
        let oldest = coverage.usable().find(|backup| covers(span, backup))?;
        let from = coverage.usable().filter(|backup| covers(span, backup)).map(consistent_at).min()?;
        let commits = self.commits.iter().filter(|commit| {
            span.contains(&commit.lsn)
                && commit.timeline == self.file_timeline(&coverage.lineage, self.segment_of(commit.lsn))
        });
        let to = commits.map(|commit| commit.at.max(from)).max();
        Some(Window { from_lsn: oldest.stop_lsn, to_lsn: span.end, from, to })
    }

    fn gaps(&self, coverage: &Coverage, spans: &[Range<Lsn>]) -> Vec<Gap> {
        let gap = |from_lsn: Lsn, to_lsn: Lsn| {
            let number = self.segment_of(from_lsn);
            let timeline = self.file_timeline(&coverage.lineage, number);
            let file =
                if from_lsn < to_lsn { self.segment_name(timeline, number) } else { history_name(timeline) };
            let is_between_backups =
                self.backups.iter().any(|backup| self.segment_of(backup.stop_lsn) + 1 == number)
                    && self
                        .backups
                        .iter()
                        .any(|backup| self.segment_of(backup.start_lsn) == self.segment_of(to_lsn));
            Gap { file, from_lsn, to_lsn, is_between_backups }
        };
        let backups = || coverage.backups.iter().filter(|(_, status)| *status != BackupStatus::Abandoned);
        let Some(start) = backups().map(|(backup, _)| backup.start_lsn).min() else { return Vec::new() };
        let (mut gaps, mut reached) = (Vec::new(), start);
        for span in spans.iter().filter(|span| span.end > start) {
            if span.start > start {
                gaps.push(gap(reached, span.start));
            }
            reached = span.end;
        }
        // A backup proves that WAL was archived up to its end.
        let stop = backups().map(|(backup, _)| backup.stop_lsn).max().max(self.archived);
        gaps.extend(stop.filter(|stop| reached < *stop).map(|stop| gap(reached, stop)));
        gaps
    }
}

impl Coverage {
    /// The usable backups, oldest first.
    pub fn usable(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(|(_, status)| *status == BackupStatus::Usable).map(|(backup, _)| backup)
    }

    /// The backups that need not be retaken: usable ones, and those whose only flaw is that the database
    /// itself had invalid pages.
    pub fn complete(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(|(_, status)| status.is_complete()).map(|(backup, _)| backup)
    }

    /// The expected gaps: expired WAL after old backups that are kept on hold. They precede all other gaps,
    /// and at least two full backups follow them.
    pub fn expired_gaps(&self) -> impl Iterator<Item = &Gap> {
        let later_full = |gap: &Gap| {
            let own = self.backups.iter().filter(|(_, status)| *status != BackupStatus::Abandoned);
            own.filter(|(backup, _)| backup.full && backup.start_lsn >= gap.to_lsn).count()
        };
        self.gaps.iter().take_while(move |gap| {
            gap.is_between_backups && gap.from_lsn < gap.to_lsn && later_full(gap) >= 2
        })
    }

    /// The gaps that expiry does not explain.
    pub fn unexpected_gaps(&self) -> impl Iterator<Item = &Gap> {
        self.gaps.iter().skip(self.expired_gaps().count())
    }

    /// Why the newest archived WAL cannot be restored, if it cannot.
    #[must_use]
    pub fn broken_chain(&self) -> Option<String> {
        let Some(newest) = self.complete().next_back() else {
            return Some(format!(
                "the repository has no usable backup for timeline {}",
                self.lineage.timeline
            ));
        };
        let gap = self.gap_after(newest)?;
        Some(format!("WAL file {} is missing or damaged after backup {}", gap.file, newest.label))
    }

    /// The full backups in pgBackRest's order. It differs from WAL order if two primaries overlapped.
    pub(super) fn full_by_label(&self) -> Vec<&(Backup, BackupStatus)> {
        let mut full: Vec<_> = self.backups.iter().filter(|(backup, _)| backup.full).collect();
        full.sort_by(|a, b| a.0.label.cmp(&b.0.label));
        full
    }

    /// The first gap that recovery from `backup` meets.
    pub(super) fn gap_after(&self, backup: &Backup) -> Option<&Gap> {
        self.gaps.iter().find(|gap| gap.to_lsn > backup.start_lsn)
    }
}

/// The earliest time that is certainly after the end of `backup`, which is recorded in whole seconds.
pub(super) fn consistent_at(backup: &Backup) -> Timestamp {
    Timestamp::from_ms(backup.stopped_ms.saturating_add(1000))
}

pub(super) fn history_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

fn covers(span: &Range<Lsn>, backup: &Backup) -> bool {
    span.start <= backup.start_lsn && backup.stop_lsn <= span.end
}
