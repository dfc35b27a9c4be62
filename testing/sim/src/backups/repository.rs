//! Models of a primary's WAL, of a pgBackRest repository, and of recovery from it. An LSN counts records.

use std::collections::BTreeMap;

use cluster::lineage::Branch;
use cluster::{Lineage, Lsn, Timeline};
use failover::backup::{Backup, Catalog, Commit, Expiry, RestorePlan, Target, Timestamp};

const SEGMENT: u64 = 4;

/// A current or former primary. Every record is a commit, and carries the timeline that wrote it.
#[derive(Clone, Default)]
pub struct Server {
    pub lineage: Lineage,
    pub wal: Vec<Commit>,
    /// No failover discards WAL before this position.
    pub replicated: Lsn,
    /// The next segment to archive.
    archived: u64,
}

#[derive(Default)]
pub struct Repository {
    pub backups: BTreeMap<String, Backup>,
    segments: BTreeMap<(Timeline, u64), Vec<Commit>>,
    histories: BTreeMap<Timeline, Lineage>,
}

impl Server {
    pub fn end(&self) -> Lsn {
        Lsn(self.wal.len() as u64)
    }

    pub fn write(&mut self, now_ms: u64) {
        self.wal.push(Commit {
            timeline: self.lineage.timeline,
            lsn: self.end(),
            at: Timestamp::from_ms(now_ms),
        });
    }

    pub fn switch_segment(&mut self, now_ms: u64) {
        (self.end().0 % SEGMENT..SEGMENT).for_each(|_| self.write(now_ms));
    }

    /// A promoted standby that had received the WAL before `end`.
    pub fn successor(&self, end: Lsn) -> Self {
        let mut lineage = self.lineage.clone();
        lineage.ancestors.push(Branch { timeline: lineage.timeline, end });
        lineage.timeline.0 += 2;
        let wal = self.wal[..end.0 as usize].to_vec();
        Self { lineage, wal, replicated: end, archived: self.archived.min(end.0 / SEGMENT) }
    }

    /// Marks a segment as archived although it is not.
    pub fn skip_segment(&mut self) {
        self.archived += 1;
    }

    fn segments(&self) -> impl DoubleEndedIterator<Item = ((Timeline, u64), &[Commit])> {
        self.wal.as_chunks::<{ SEGMENT as usize }>().0.iter().map(|records| {
            let last = records[records.len() - 1];
            ((last.timeline, last.lsn.0 / SEGMENT), records.as_slice())
        })
    }

    /// Whether `backup` is in the history of this server and of every successor.
    pub fn preserves(&self, backup: &Backup) -> bool {
        backup.stop_lsn <= self.replicated
            && self.wal[backup.stop_lsn.0 as usize - 1].timeline == backup.timeline
    }
}

impl Repository {
    pub fn archive(&mut self, server: &mut Server) {
        self.histories.entry(server.lineage.timeline).or_insert_with(|| server.lineage.clone());
        let pending = server.segments().rev().take_while(|(name, _)| name.1 >= server.archived);
        self.segments.extend(pending.map(|(name, records)| (name, records.to_vec())));
        server.archived = server.archived.max(server.end().0 / SEGMENT);
    }

    pub fn catalog(&self) -> Catalog {
        let mut catalog = Catalog {
            segment_bytes: SEGMENT,
            backups: self.backups.values().cloned().collect(),
            histories: self.histories.values().cloned().collect(),
            ..Catalog::default()
        };
        self.segments.keys().for_each(|(timeline, number)| catalog.add_segment(*timeline, *number));
        catalog
    }

    /// The catalog, including the last commit of each restorable range of WAL.
    pub fn catalog_with_commits(&self, lineage: &Lineage) -> Catalog {
        let mut catalog = self.catalog();
        for window in catalog.coverage(lineage).windows {
            let name = catalog.segments_backward(lineage, &window).next();
            catalog.commits.extend(name.and_then(|name| self.segments[&name].last()));
        }
        catalog
    }

    /// The label of a backup that starts now. It must sort after all others.
    pub fn label(&self, full: bool, now_ms: u64) -> Option<String> {
        let base = self.backups.values().rfind(|backup| backup.full);
        let label = if full { format!("{now_ms}F") } else { format!("{}_{now_ms}D", base?.label) };
        self.backups.keys().all(|other| *other < label).then_some(label)
    }

    /// Adds a backup, unless its label is already used, or its full backup or WAL is missing. Returns whether
    /// it was added.
    pub fn complete(&mut self, backup: &Backup) -> bool {
        let has_base = backup.label.split_once('_').is_none_or(|(base, _)| self.backups.contains_key(base));
        let is_valid = has_base && self.has_wal(backup) && !self.backups.contains_key(&backup.label);
        self.backups.extend(is_valid.then(|| (backup.label.clone(), backup.clone())));
        is_valid
    }

    /// Removes the expired backup sets, and the WAL segments whose names sort before the start of
    /// `expiry.wal_before`. Segments that an older backup needs for consistency are kept.
    pub fn expire(&mut self, expiry: &Expiry) {
        for set in &expiry.sets {
            self.backups.retain(|_, backup| {
                assert!(backup.set() != set || !backup.is_held);
                backup.set() != set
            });
        }
        let Some(first) = expiry.wal_before.as_ref().and_then(|label| self.backups.get(label)) else {
            return;
        };
        let own = |b: &Backup| (b.timeline, b.start_lsn.0 / SEGMENT)..=(b.timeline, b.stop_lsn.0 / SEGMENT);
        let earlier = || self.backups.values().filter(|backup| backup.label < first.label);
        self.segments
            .retain(|name, _| name >= own(first).start() || earlier().any(|b| own(b).contains(name)));
    }

    /// The number of full backups that stay restorable after any future failover.
    pub fn safe_full(&self, primary: &Server) -> u32 {
        self.backups
            .values()
            .map(|b| u32::from(b.full && !b.has_invalid_pages && primary.preserves(b) && self.has_wal(b)))
            .sum()
    }

    /// Whether `run` already has a backup with a continuous WAL archive up to the newest segment of the
    /// primary's timeline.
    pub fn has_served(&self, run: u64, primary: &Server) -> bool {
        self.backups.values().filter(|b| b.run == Some(run) && primary.preserves(b)).any(|backup| {
            let mut needed = primary.segments().skip((backup.start_lsn.0 / SEGMENT) as usize);
            let newest = primary.segments().next_back();
            newest.is_some_and(|(name, _)| {
                name.0 == primary.lineage.timeline && self.histories.contains_key(&name.0)
            }) && needed.all(|(name, _)| self.segments.contains_key(&name))
        })
    }

    /// Whether recovery reaches the target of `plan`, and replays only records that `primary` has.
    pub fn restores(&self, plan: &RestorePlan, primary: &Server) -> bool {
        let backup = &plan.backup;
        let (mut timeline, mut number) = (backup.timeline, backup.start_lsn.0 / SEGMENT);
        let Some(history) = self.histories.get(&plan.timeline) else { return false };
        if self.backups[&backup.label].has_invalid_pages {
            return false;
        }
        // Like PostgreSQL, read each segment from the newest timeline that has it, and never go back.
        while let Some((found, records)) = (timeline.0..=plan.timeline.0)
            .rev()
            .map(Timeline)
            .filter(|candidate| history.contains(*candidate))
            .find_map(|candidate| Some((candidate, self.segments.get(&(candidate, number))?)))
        {
            for record in records {
                let is_consistent = record.lsn >= backup.stop_lsn;
                if primary.wal.get(record.lsn.0 as usize) != Some(record)
                    || !is_consistent && record.timeline != backup.timeline
                {
                    return false;
                }
                let is_past_time = matches!(plan.target, Target::Time(time) if record.at > time);
                if plan.target == Target::Lsn(record.lsn) || is_past_time && is_consistent {
                    return is_consistent;
                }
            }
            (timeline, number) = (found, number + 1);
        }
        let has_more =
            primary.segments().skip(number as usize).any(|(name, _)| self.segments.contains_key(&name));
        // If the archive's last commit time is unknown, only recovery can discover that the target time is
        // past the end of the archive.
        let may_end = plan.target == Target::Latest
            || matches!(plan.target, Target::Time(_)) && plan.window.to.is_none();
        may_end && number * SEGMENT >= backup.stop_lsn.0 && !has_more
    }

    fn has_wal(&self, backup: &Backup) -> bool {
        let mut numbers = backup.start_lsn.0 / SEGMENT..=backup.stop_lsn.0 / SEGMENT;
        numbers.all(|number| self.segments.contains_key(&(backup.timeline, number)))
    }
}
