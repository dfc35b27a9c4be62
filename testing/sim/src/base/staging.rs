//! The files that a major upgrade or a restore in place keeps beside a data directory.

use cluster::Lineage;
use cluster::epoch::ShutdownPoint;
use cluster::lineage::INITDB_TIMELINE;

use super::wal::{Record, Wal};

#[derive(Clone, Debug, Default)]
pub struct Staging {
    /// The cutover for which the data directory is reserved.
    pub frozen: Option<u64>,
    /// The new directory. It remains after `Install`, as the catalogs for other members do.
    pub directory: Option<StagedDirectory>,
    /// `pg_upgrade` has begun.
    pub is_converting: bool,
    /// `Install` has moved the old directory away.
    pub is_installing: bool,
    /// The old directory, once `Install` has put an upgraded one in its place.
    pub replaced: Option<StagedDirectory>,
    /// The latest attempt to revert an upgrade for which the directory was frozen. It is current while it equals
    /// `frozen`.
    pub retraction: Option<u64>,
}

impl Staging {
    /// The upgraded directory, while it is frozen for an attempt to revert the upgrade.
    pub fn retracted(&self) -> Option<&StagedDirectory> {
        self.directory.as_ref().filter(|_| self.frozen.is_some() && self.frozen == self.retraction)
    }

    pub fn of(&self, id: u64) -> Option<&StagedDirectory> {
        self.directory.as_ref().filter(|directory| directory.id == id)
    }
}

#[derive(Clone, Debug)]
pub struct StagedDirectory {
    /// The ID of the cutover.
    pub id: u64,
    pub sysid: u64,
    pub wal: Wal,
}

impl StagedDirectory {
    /// An upgraded directory. The old records stand for its data files, and keep their positions.
    pub fn upgraded(id: u64, records: impl Iterator<Item = Record>) -> Self {
        let records: Vec<Record> =
            records.map(|record| Record { timeline: INITDB_TIMELINE, ..record }).collect();
        let wal = Wal { flushed: records.len(), records, lineage: Lineage::initdb(), ..Wal::default() };
        Self { id, sysid: 1000 + id, wal }
    }

    pub fn point(&self) -> ShutdownPoint {
        ShutdownPoint { sysid: self.sysid, lineage: self.wal.lineage.clone(), end: self.wal.end() }
    }
}
