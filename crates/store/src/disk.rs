//! Stores the Raft log in one redb file. Every write is fsynced before it returns.

use std::error::Error;
use std::fs::{File, Permissions};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use consensus::{Entry, HardState, MemoryLog, Snapshot, Voters};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::record::CompatibilityError;

/// The version of the file format. The content of entries and snapshots is versioned separately, in `record`.
pub const FORMAT: u32 = 2;

/// The log is read only at startup, so a larger cache would be a second copy of it.
const CACHE_BYTES: usize = 1 << 20;

const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

/// The cluster and the Raft member that a log belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogIdentity {
    pub cluster: String,
    pub raft_id: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(
        "TAN0203: could not use state store file '{path}': {why}. Check the disk; if the file is \
         corrupt, remove it and this member will rejoin the cluster"
    )]
    Unusable { path: PathBuf, why: String },
    #[error(
        "TAN0204: the state store in '{path}' belongs to cluster '{found}', but this host is \
         configured for '{expected}'. Nothing was changed"
    )]
    OtherCluster { path: PathBuf, found: String, expected: String },
    #[error(
        "TAN0209: the state store in '{path}' has format {found}, but this version reads format \
         {FORMAT}. Nothing was changed; start the version of Tanist that last ran on this host"
    )]
    OtherFormat { path: PathBuf, found: u32 },
    #[error(transparent)]
    Unfit(#[from] CompatibilityError),
}

pub struct RaftStorage {
    /// `None` after a failed write, until the next write recovers the file with `rewrite_database`.
    db: Option<Database>,
    path: PathBuf,
}

impl RaftStorage {
    /// Whether `dir` holds a store.
    #[must_use]
    pub fn exists(dir: &Path) -> bool {
        dir.join("raft.redb").exists()
    }

    /// Opens the store in `dir`, or makes an empty one.
    pub fn open(dir: &Path) -> Result<Self, DiskError> {
        let path = dir.join("raft.redb");
        let bad = |why: String| DiskError::Unusable { path: path.clone(), why };
        std::fs::create_dir_all(dir).map_err(|e| bad(e.to_string()))?;
        // Remove the leftover of an interrupted `rewrite_database`.
        let _ = std::fs::remove_file(path.with_extension("redb.new"));
        open_private(&path).map_err(|e| bad(e.to_string()))?;
        let db = open_database(&path).map_err(|e| bad(e.to_string()))?;
        File::open(dir).and_then(|d| d.sync_all()).map_err(|e| bad(e.to_string()))?;
        let storage = Self { db: Some(db), path: path.clone() };
        match storage.get("format").map_err(|e| storage.bad(e))? {
            Some(FORMAT) => {}
            Some(found) => return Err(DiskError::OtherFormat { path, found }),
            None => storage.put("format", &FORMAT).map_err(|e| storage.bad(e))?,
        }
        Ok(storage)
    }

    fn db(&self) -> Result<&Database, String> {
        self.db.as_ref().ok_or_else(|| "the file was closed after a write error".to_string())
    }

    fn bad(&self, why: impl ToString) -> DiskError {
        DiskError::Unusable { path: self.path.clone(), why: why.to_string() }
    }

    /// Returns `None` for a store that has not been initialized.
    pub fn identity(&self) -> Result<Option<LogIdentity>, DiskError> {
        self.get("identity").map_err(|e| self.bad(e))
    }

    /// Refuses a store of another cluster.
    pub fn check(&self, identity: &LogIdentity, cluster: &str) -> Result<(), DiskError> {
        if identity.cluster == cluster {
            return Ok(());
        }
        let (path, found, expected) = (self.path.clone(), identity.cluster.clone(), cluster.to_string());
        Err(DiskError::OtherCluster { path, found, expected })
    }

    /// Initializes the store. `first` is the initial snapshot if this member creates the Raft group.
    pub fn begin(&mut self, identity: &LogIdentity, first: Option<&Snapshot>) -> Result<(), DiskError> {
        if let Some(s) = first {
            let hard = HardState { term: s.term, vote: 0, commit: s.index };
            let batch = WriteBatch {
                snapshot: first,
                hard: Some(&hard),
                voters: Some(&s.voters),
                ..WriteBatch::default()
            };
            self.write(&batch).map_err(|e| self.bad(e))?;
        }
        self.put("identity", identity).map_err(|e| self.bad(e))
    }

    pub fn load(&self) -> Result<MemoryLog, DiskError> {
        self.read_log().map_err(|e| self.bad(e))
    }

    fn read_log(&self) -> Result<MemoryLog, Box<dyn Error>> {
        let mut log = MemoryLog {
            snapshot: self.get("snapshot")?.unwrap_or_default(),
            entries: Vec::new(),
            hard: self.get("hard")?.unwrap_or_default(),
            voters: self.get("voters")?.unwrap_or_default(),
        };
        let read = self.db()?.begin_read()?;
        let Ok(table) = read.open_table(LOG) else { return Ok(log) };
        for row in table.iter()? {
            let (index, bytes) = row?;
            if index.value() > log.snapshot.index {
                log.entries.push(decode(bytes.value())?);
            }
        }
        Ok(log)
    }

    /// Writes a batch atomically and durably. A failed write may be retried.
    pub fn write(&mut self, batch: &WriteBatch<'_>) -> Result<(), String> {
        if self.db.is_none() {
            self.db =
                Some(rewrite_database(&self.path).map_err(|e| format!("could not rewrite the file: {e}"))?);
        }
        let written = self.write_all(batch);
        if written.is_err() {
            self.db = None;
        }
        written.map_err(|e| e.to_string())
    }

    fn write_all(&self, batch: &WriteBatch<'_>) -> Result<(), Box<dyn Error>> {
        let write = self.db()?.begin_write()?;
        {
            let mut meta = write.open_table(META)?;
            let mut log = write.open_table(LOG)?;
            if let Some(snapshot) = batch.snapshot {
                meta.insert("snapshot", postcard::to_vec(snapshot)?.as_slice())?;
                log.retain(|index, _| index > snapshot.index && !batch.discards_log)?;
            }
            if let Some(first) = batch.entries.first() {
                log.retain_in(first.index.., |_, _| false)?;
            }
            for e in batch.entries {
                log.insert(e.index, postcard::to_vec(e)?.as_slice())?;
            }
            if let Some(hard) = batch.hard {
                meta.insert("hard", postcard::to_vec(hard)?.as_slice())?;
            }
            if let Some(voters) = batch.voters {
                meta.insert("voters", postcard::to_vec(voters)?.as_slice())?;
            }
        }
        Ok(write.commit()?)
    }

    fn put(&self, key: &str, value: &impl Serialize) -> Result<(), Box<dyn Error>> {
        let write = self.db()?.begin_write()?;
        write.open_table(META)?.insert(key, postcard::to_vec(value)?.as_slice())?;
        Ok(write.commit()?)
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Box<dyn Error>> {
        let read = self.db()?.begin_read()?;
        let Ok(table) = read.open_table(META) else { return Ok(None) };
        Ok(table.get(key)?.map(|v| decode(v.value())).transpose()?)
    }
}

/// The changes that are written in one transaction.
#[derive(Default)]
pub struct WriteBatch<'a> {
    /// A snapshot that replaces all log entries up to its index.
    pub snapshot: Option<&'a Snapshot>,
    /// Whether `snapshot` also replaces the later entries, as one from the Raft leader does.
    pub discards_log: bool,
    /// New Raft log entries. They replace all stored entries from the first one's index onward.
    pub entries: &'a [Entry],
    pub hard: Option<&'a HardState>,
    pub voters: Option<&'a Voters>,
}

impl WriteBatch<'_> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.entries.is_empty() && self.hard.is_none() && self.voters.is_none()
    }
}

/// Recovers from a failed write by copying the file and reopening it. redb refuses writes until it is
/// reopened, and the kernel may have marked unwritten pages as clean (PostgreSQL's wiki, "Fsync Errors"), so
/// every page must be written again.
fn rewrite_database(path: &Path) -> Result<Database, Box<dyn Error>> {
    let copy = path.with_extension("redb.new");
    // Copy through memory: a reflink would share the stale blocks on disk.
    let written = std::fs::read(path).and_then(|bytes| {
        let mut file = open_private(&copy)?;
        file.set_len(0)?;
        file.write_all(&bytes)?;
        file.sync_all()
    });
    if let Err(e) = written {
        // A partial copy would waste space on a disk that may be full.
        let _ = std::fs::remove_file(&copy);
        return Err(e.into());
    }
    std::fs::rename(&copy, path)?;
    File::open(path.parent().ok_or("the path has no parent directory")?)?.sync_all()?;
    Ok(open_database(path)?)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    postcard::from_bytes(bytes).map_err(|error| format!("a record is invalid ({error:?})"))
}

fn open_database(path: &Path) -> Result<Database, redb::DatabaseError> {
    Database::builder().set_cache_size(CACHE_BYTES).create(path)
}

/// Opens or creates a file that only its owner can read, because settings may hold passwords. Older versions
/// created the store readable by everybody.
pub(crate) fn open_private(path: &Path) -> std::io::Result<File> {
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    if file.metadata()?.permissions().mode() & 0o077 != 0 {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)] // a panic in a test is its report

    use super::*;

    #[test]
    fn an_entry_replaces_the_log_from_its_index_on() {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = RaftStorage::open(dir.path()).unwrap();
        let entry = |term, index| Entry { term, index, ..Entry::default() };
        for entries in [vec![entry(1, 1), entry(1, 2), entry(1, 3)], vec![entry(2, 2)]] {
            storage.write(&WriteBatch { entries: &entries, ..WriteBatch::default() }).unwrap();
        }
        assert_eq!(storage.load().unwrap().entries, [entry(1, 1), entry(2, 2)]);
    }

    #[test]
    fn only_a_received_snapshot_discards_later_entries() {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = RaftStorage::open(dir.path()).unwrap();
        let entries = [1, 2, 3, 4].map(|index| Entry { term: 1, index, ..Entry::default() });
        storage.write(&WriteBatch { entries: &entries, ..WriteBatch::default() }).unwrap();
        for (index, discards_log, left) in [(2, false, &entries[2..]), (3, true, &[][..])] {
            let snapshot = Some(&Snapshot { index, ..Snapshot::default() });
            storage.write(&WriteBatch { snapshot, discards_log, ..WriteBatch::default() }).unwrap();
            assert_eq!(storage.load().unwrap().entries, left);
        }
    }

    #[test]
    fn write_after_a_failure_recovers_the_file_without_loss() {
        let dir = tempfile::tempdir().unwrap();
        let mut storage = RaftStorage::open(dir.path()).unwrap();
        let identity = LogIdentity { cluster: "demo".into(), raft_id: 7 };
        storage.begin(&identity, None).unwrap();
        let hard = |term| HardState { term, vote: 7, commit: 0 };
        storage.write(&WriteBatch { hard: Some(&hard(3)), ..WriteBatch::default() }).unwrap();

        // Simulate a failed write. A directory in the way makes the first recovery fail too.
        storage.db = None;
        std::fs::create_dir(dir.path().join("raft.redb.new")).unwrap();
        let voters = Voters { voters: vec![7], learners: Vec::new() };
        let batch = WriteBatch { voters: Some(&voters), ..WriteBatch::default() };
        assert!(storage.write(&batch).is_err());
        std::fs::remove_dir(dir.path().join("raft.redb.new")).unwrap();
        storage.write(&batch).unwrap();

        drop(storage);
        let storage = RaftStorage::open(dir.path()).unwrap();
        let log = storage.load().unwrap();
        assert_eq!((log.hard.term, log.voters, storage.identity().unwrap()), (3, voters, Some(identity)));
    }
}
