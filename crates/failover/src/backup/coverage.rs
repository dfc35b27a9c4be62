//! What a repository can restore along one timeline history: windows, gaps and usable backups.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use cluster::{Lineage, Lsn, Timeline};

use super::catalog::{Backup, Catalog, SegmentRange};
use super::timestamp::Timestamp;

/// A catalog as seen from one timeline. Every list is in WAL order, which no wrong clock can disturb.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The history that recovery follows.
    pub lineage: Lineage,
    /// Every backup.
    pub backups: Vec<(Backup, BackupStatus)>,
    /// The stretches of WAL that can be restored.
    pub windows: Vec<Window>,
    /// What is missing between the oldest backup and the newest WAL.
    pub gaps: Vec<Gap>,
}

/// Whether a backup can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum BackupStatus {
    /// It can be restored.
    #[display("usable")]
    Usable,
    /// It contains WAL that a failover discarded.
    #[display("abandoned")]
    Abandoned,
    /// The archive lacks WAL that it needs to become consistent.
    #[display("missing-wal")]
    MissingWal,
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
    /// The last commit, or `from` if that is later. A target time must precede it. `None` if no commit is known.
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
}

impl Catalog {
    /// Evaluates the catalog along `lineage`: the primary's if it is known, otherwise [`Catalog::lineage`].
    #[must_use]
    pub fn coverage(&self, lineage: &Lineage) -> Coverage {
        let spans = self.spans(lineage);
        let status = |backup: &Backup| {
            let forked = lineage.end_of(backup.timeline).is_some_and(|end| end < backup.stop_lsn);
            if forked || !lineage.contains(backup.timeline) {
                BackupStatus::Abandoned
            } else if spans.iter().any(|span| covers(span, backup)) {
                BackupStatus::Usable
            } else {
                BackupStatus::MissingWal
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

    /// The first timeline of `lineage`, from `timeline` on, that recovery can target because its history is archived.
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

    /// The part of `range` that recovery reads. A former primary may have archived past its switch point.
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
            Gap { file, from_lsn, to_lsn }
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
        let stop = backups().map(|(backup, _)| backup.stop_lsn).max();
        gaps.extend(stop.filter(|stop| reached < *stop).map(|stop| gap(reached, stop)));
        gaps
    }
}

impl Coverage {
    /// The usable backups, oldest first.
    pub fn usable(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(|(_, status)| *status == BackupStatus::Usable).map(|(backup, _)| backup)
    }

    /// Whether it describes these backups and no others.
    #[must_use]
    pub fn lists_exactly(&self, backups: &[Backup]) -> bool {
        self.backups.len() == backups.len() && self.backups.iter().all(|(backup, _)| backups.contains(backup))
    }

    /// Why the newest archived WAL cannot be restored, if it cannot.
    #[must_use]
    pub fn broken_chain(&self) -> Option<String> {
        let Some(newest) = self.usable().next_back() else {
            return Some(format!(
                "the repository has no usable backup for timeline {}",
                self.lineage.timeline
            ));
        };
        let gap = self.gap_after(newest)?;
        Some(format!("WAL file {} is missing from the archive after backup {}", gap.file, newest.label))
    }

    /// The value of pgBackRest's `repo1-retention-full` that keeps `keep_full` usable full backups, since
    /// pgBackRest counts unusable ones too. `None` if there are fewer, so that nothing may expire.
    #[must_use]
    pub fn retention_full(&self, keep_full: u32) -> Option<u32> {
        let count = keep_full.max(1) as usize;
        let mut kept: Vec<_> = self.usable().rev().filter(|backup| backup.full).take(count).collect();
        if kept.len() < count {
            return None;
        }
        kept.extend(self.usable().next_back());
        // pgBackRest removes the labels and the WAL that precede the last backup that it counts.
        let spares_all =
            |last: &Backup| kept.iter().all(|b| last.label <= b.label && last.start_lsn <= b.start_lsn);
        let mut counted = self.full_by_label().into_iter().rev().zip(1..);
        counted
            .find(|((last, status), _)| *status == BackupStatus::Usable && spares_all(last))
            .map(|(_, count)| count)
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
