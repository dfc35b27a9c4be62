//! Searches the archived WAL for what a restore target means, before anything is restored.

use std::fs::File;
use std::io::Read as _;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::Path;

use cluster::{Lineage, Lsn};
use failover::backup::{
    Catalog, PlanError, RestorePlan, RestorePoints, SearchScope, Target, Timestamp, check_histories,
};
use futures_util::future::join_all;
use postgres::Programs;
use postgres::blocking::off_loop;
use postgres::command::watched::progress;
use wal::page::{LONG_HEADER, WalFormat};
use wal::record::{EndReason, RecordReader};
use wal::segment::SegmentReader;

use super::download::{Download, batch_size};
use crate::error::{Error, Result, reports_damage};
use crate::pgbackrest::{Pgbackrest, Report};

enum Wanted {
    RestorePoints(String),
    FirstCommit,
}

#[derive(Default)]
struct Matches {
    /// The time and the end of each record. A restore to that end keeps the record, so a name can be used again.
    records: Vec<(Timestamp, Lsn)>,
    /// A segment beyond which the search could not read.
    unreadable: Option<String>,
}

/// A search that continues from one segment to the next.
struct Search {
    wanted: Wanted,
    lineage: Lineage,
    /// The end of the last record that was read.
    next: Lsn,
    /// The segments with the beginning of the next record, each with its end.
    held: Vec<(Download, Lsn)>,
    result: Matches,
}

impl Pgbackrest {
    /// Plans a restore to the position of the only restore point called `name`. PostgreSQL would stop at the first
    /// of several.
    pub async fn plan_restore_point(
        &self,
        catalog: &Catalog,
        lineage: &Lineage,
        name: &str,
        scope: SearchScope<'_>,
        report: Report<'_>,
    ) -> Result<RestorePlan> {
        let label = if let SearchScope::After(label) = scope { Some(label) } else { None };
        let RestorePlan { backup, window, .. } = catalog.plan(lineage, &Target::Name(name.into()), label)?;
        let ranges_after = |history: &Lineage, start: Lsn| -> Vec<Range<Lsn>> {
            let windows = catalog.coverage(history).windows;
            windows.iter().map(|window| window.from_lsn.max(start)..window.to_lsn).collect()
        };
        let mut own = ranges_after(lineage, Lsn::ZERO);
        if label.is_some() {
            own.clear();
            own.push(backup.stop_lsn..window.to_lsn);
        }
        let wanted = || Wanted::RestorePoints(name.into());
        let mut points = RestorePoints::default();
        for range in own {
            let part = self.search(catalog, lineage, range, wanted(), report).await?;
            points.found.extend(part.records.into_iter().map(|record| (record, None)));
            points.unreadable = part.unreadable.or(points.unreadable);
        }
        let others =
            if scope == SearchScope::Everything { catalog.other_histories(lineage) } else { Vec::new() };
        for (other, fork) in others {
            for range in ranges_after(&other, fork) {
                for record in self.search(catalog, &other, range, wanted(), report).await?.records {
                    points.found.entry(record).or_insert(Some(other.timeline));
                }
            }
        }
        let lsn = points.only(name, &backup.label, &catalog.coverage(lineage).gaps)?;
        Ok(catalog.plan(lineage, &Target::Lsn(lsn), label)?)
    }

    /// Refuses a `time` at which another history than `lineage` was receiving commits.
    pub async fn check_time(
        &self,
        catalog: &Catalog,
        lineage: &Lineage,
        time: Timestamp,
        programs: &Programs,
    ) -> Result<()> {
        let mut fitting = Vec::new();
        for (other, fork) in catalog.other_histories(lineage) {
            let mut along = Catalog { commits: Vec::new(), ..catalog.clone() };
            self.find_commits(&mut along, &other, programs).await?;
            if !along.commits.iter().any(|commit| commit.lsn >= fork && commit.at > time) {
                continue;
            }
            let Ok(RestorePlan { window, .. }) = along.plan(&other, &Target::Time(time), None) else {
                continue;
            };
            let own = fork.max(window.from_lsn)..window.to_lsn;
            let first = self.search(catalog, &other, own, Wanted::FirstCommit, &drop).await?;
            if fork < window.from_lsn || first.records.first().is_some_and(|(at, _)| *at <= time) {
                fitting.push(other);
            }
        }
        Ok(check_histories(lineage.timeline, &fitting)?)
    }

    async fn search(
        &self,
        catalog: &Catalog,
        lineage: &Lineage,
        range: Range<Lsn>,
        wanted: Wanted,
        report: Report<'_>,
    ) -> Result<Matches> {
        let info = self.info(&[]).await?;
        let database = catalog.backups.last().and_then(|backup| info.database_of(&backup.label));
        let archive = database.ok_or(PlanError::NoBackup)?.archive(&self.stanza);
        let mut search = Search {
            wanted,
            lineage: lineage.clone(),
            next: range.start,
            held: Vec::new(),
            result: Matches::default(),
        };
        for batch in catalog.segment_files(lineage, &range).chunks(batch_size(catalog)) {
            let percent = search.next.bytes_past(range.start) * 100 / range.end.bytes_past(range.start);
            report(progress("search", percent.try_into().ok(), "searching the WAL for the restore point"));
            let downloads: Vec<_> = batch.iter().map(|(name, _)| self.download(&archive, name)).collect();
            for (index, downloaded) in join_all(downloads).await.into_iter().enumerate() {
                let (name, end) = batch[index].clone();
                let segment = match downloaded {
                    Err(Error::Repository(why)) if reports_damage(&why) => None,
                    other => other?,
                };
                let owner = self.run_as;
                search = off_loop(move || {
                    let is_read = match segment {
                        Some(segment) => owner.with_file_permissions(|| search.read(segment, end))?,
                        None => false,
                    };
                    if !is_read {
                        search.result.unreadable = Some(name);
                    }
                    Ok(search)
                })
                .await?;
                if search.has_ended() {
                    return Ok(search.result);
                }
            }
        }
        Ok(search.result)
    }
}

impl Search {
    fn has_ended(&self) -> bool {
        let is_satisfied = matches!(self.wanted, Wanted::FirstCommit) && !self.result.records.is_empty();
        is_satisfied || self.result.unreadable.is_some()
    }

    /// Reads the records that end in `segment`, and returns whether they were valid up to its `end`.
    fn read(&mut self, segment: Download, end: Lsn) -> postgres::Result<bool> {
        let Some((dir, form)) = segment.path.parent().zip(format_of(&segment.path)) else { return Ok(false) };
        for (earlier, _) in &self.held {
            let link = dir.join(earlier.path.file_name().unwrap_or_default());
            symlink(&earlier.path, &link).map_err(os::Error::file("create", &link))?;
        }
        let mut pages = SegmentReader::new(dir, &form, &self.lineage);
        let mut records = RecordReader::new(&form, &self.lineage, self.next);
        let reason = loop {
            let record = match records.next(&mut pages)? {
                Ok(record) => record,
                Err(reason) => break reason,
            };
            let time = match (&self.wanted, record.restore_point()) {
                (Wanted::FirstCommit, _) => record.commit_time(),
                (Wanted::RestorePoints(wanted), Some((name, time))) if name == wanted.as_bytes() => {
                    Some(time)
                }
                (Wanted::RestorePoints(_), _) => None,
            };
            if let Some(time) = time {
                self.result.records.push((Timestamp(time), record.end));
            }
            self.next = record.end;
        };
        self.held.push((segment, end));
        self.held.retain(|(_, end)| *end > self.next);
        Ok(self.next == end || reason == EndReason::Torn(end))
    }
}

fn format_of(segment: &Path) -> Option<WalFormat> {
    let mut header = [0; LONG_HEADER];
    File::open(segment).ok()?.read_exact(&mut header).ok()?;
    WalFormat::of_header(&header)
}
