//! A model WAL of fixed-size records with unique IDs.
//!
//! Two WALs with the same record at the same position share all earlier records. The Lineage invariant checks
//! that streaming and rebuilding preserve this.

use cluster::lineage::Branch;
use cluster::report::WalDamage;
use cluster::{Lineage, Lsn, Timeline};

/// Bytes per model record.
pub const RECORD: u64 = 100;
/// Records per segment. A standby that follows a timeline switch receives the segment with the switch again.
pub const SEGMENT: usize = 64;

/// The role of a record in its transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WritePhase {
    /// The only record of the transaction.
    #[default]
    Whole,
    /// The first record, which assigns the transaction ID.
    Begins,
    /// The commit record of a transaction that began earlier.
    Commits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Unique within a simulation.
    pub id: u32,
    pub timeline: Timeline,
    /// The client write that produced this record, or `None` for an internal record.
    pub write: Option<u32>,
    pub step: WritePhase,
}

impl Record {
    /// The write to which this record assigns a transaction ID.
    #[must_use]
    pub fn begins(&self) -> Option<u32> {
        self.write.filter(|_| self.step != WritePhase::Commits)
    }

    /// The write that this record commits.
    #[must_use]
    pub fn commits(&self) -> Option<u32> {
        self.write.filter(|_| self.step != WritePhase::Begins)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Wal {
    /// All written records, including those that are only in the page cache.
    pub records: Vec<Record>,
    /// The number of records on disk.
    pub flushed: usize,
    /// The timeline history according to the history files.
    pub lineage: Lineage,
    /// The WAL ends in an incomplete record. Recovery requests the rest of that record, which exists on no
    /// later timeline.
    pub torn: bool,
    /// The first record of a segment that is being streamed again after a timeline switch. After a crash, the
    /// incomplete file would hide the longer one of the old timeline.
    pub half_streamed: Option<usize>,
    /// The record after `records` is damaged. This is the whole WAL as it was written.
    pub written: Option<Box<Wal>>,
}

impl Wal {
    /// The position after `count` records.
    #[must_use]
    pub fn lsn(count: usize) -> Lsn {
        Lsn(count as u64 * RECORD)
    }

    /// How many records end at or before `lsn`.
    #[must_use]
    pub fn count(lsn: Lsn) -> usize {
        usize::try_from(lsn.0 / RECORD).unwrap_or(usize::MAX)
    }

    #[must_use]
    pub fn end(&self) -> Lsn {
        Wal::lsn(self.records.len())
    }

    /// The timeline of the last record.
    #[must_use]
    pub fn owner(&self) -> Timeline {
        self.records.last().map_or(self.lineage.timeline, |r| r.timeline)
    }

    /// The timeline history up to the last record. Later timelines that have only a history file are omitted.
    #[must_use]
    pub fn log_lineage(&self) -> Lineage {
        let owner = self.owner();
        let mut lineage = self.lineage.clone();
        if let Some(at) = lineage.ancestors.iter().position(|b| b.timeline == owner) {
            lineage.ancestors.truncate(at);
            lineage.timeline = owner;
        }
        lineage
    }

    /// Writes a record on the newest timeline.
    pub fn append(&mut self, id: u32, write: Option<u32>) {
        self.append_step(id, write, WritePhase::Whole);
    }

    pub fn append_step(&mut self, id: u32, write: Option<u32>, step: WritePhase) {
        self.records.push(Record { id, timeline: self.lineage.timeline, write, step });
    }

    /// Switches to timeline `next` at the end of the WAL.
    pub fn switch(&mut self, next: Timeline) {
        self.lineage = self.log_lineage();
        let (timeline, end) = (self.lineage.timeline, self.end());
        self.lineage.ancestors.push(Branch { timeline, end });
        self.lineage.timeline = next;
        self.torn = false;
        self.half_streamed = None;
        self.written = None;
    }

    /// Makes the record at `index` and all later ones unreadable.
    pub fn damage(&mut self, index: usize) {
        self.sync();
        (self.torn, self.half_streamed) = (false, None);
        self.written = Some(Box::new(self.clone()));
        self.truncate(index);
        self.lineage = self.log_lineage();
    }

    /// What a search beyond the readable records finds.
    #[must_use]
    pub fn found_damage(&self) -> Option<WalDamage> {
        let written = self.written.as_ref()?;
        Some(WalDamage { at: self.end(), reached: written.end(), timeline: written.owner() })
    }

    /// Replaces the damaged record with the copy in `source`, if it has one. The later records become readable.
    pub fn repair_from(&mut self, source: &Wal) {
        let count = self.records.len();
        if let Some(written) = self.written.take_if(|written| written.common(source) > count) {
            *self = *written;
        }
    }

    /// Whether the record at position `count` has this ID, even if it is unreadable.
    #[must_use]
    pub fn stores(&self, count: usize, id: u32) -> bool {
        let records = &self.written.as_deref().unwrap_or(self).records;
        records.get(count.wrapping_sub(1)).is_some_and(|record| record.id == id)
    }

    /// Whether the last timeline has no commit.
    #[must_use]
    pub fn timeline_has_no_commits(&self) -> bool {
        let mut own = self.records.iter().rev().take_while(|record| record.timeline == self.owner());
        self.written.is_none() && own.all(|record| record.commits().is_none())
    }

    pub fn sync(&mut self) {
        self.flushed = self.records.len();
    }

    pub fn truncate(&mut self, count: usize) {
        self.records.truncate(count);
        self.flushed = self.flushed.min(self.records.len());
    }

    #[must_use]
    pub fn is_prefix_of(&self, other: &Wal) -> bool {
        let n = self.records.len();
        n <= other.records.len() && self.records[..n] == other.records[..n]
    }

    /// The length of the common prefix, in records.
    #[must_use]
    pub fn common(&self, other: &Wal) -> usize {
        self.records.iter().zip(&other.records).take_while(|(a, b)| a == b).count()
    }

    /// Whether this WAL contains the commit record of `write`.
    #[must_use]
    pub fn holds(&self, write: u32) -> bool {
        self.records.iter().any(|r| r.commits() == Some(write))
    }

    /// The first transaction ID that this WAL has not assigned.
    #[must_use]
    pub fn next_xid(&self) -> u64 {
        3 + self.records.iter().filter(|r| r.begins().is_some()).count() as u64
    }

    /// Whether `xid` has committed, or `None` if this WAL has not assigned it.
    #[must_use]
    pub fn status(&self, xid: u64) -> Option<bool> {
        let nth = usize::try_from(xid.checked_sub(3)?).ok()?;
        self.records.iter().filter_map(Record::begins).nth(nth).map(|write| self.holds(write))
    }
}
