//! The election state, which is flushed to disk before it is used or reported.
//!
//! The file has two slots and is allocated in full at creation, so that a promise can be written on a full
//! disk. Each write goes to the older slot. A torn write therefore leaves the previous state readable, which
//! is safe because the new state was never reported.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cluster::ElectionState;
use os::sync::Mutex;

/// Shared by the main loop and the actions. A panic during a write leaves either the old or the new state on
/// disk.
#[derive(Debug)]
pub struct DurableState(Mutex<StateFile>);

impl DurableState {
    /// A timeline history that was too long for the file is read from `pg_wal`.
    pub fn open(path: &Path, pg_wal: &Path) -> Result<Self, DurableStateError> {
        let mut file = StateFile::open(path)?;
        let state = &mut file.state;
        if let Some(lineage) = state.resigned_lineage.take_if(|lineage| lineage.ancestors.is_empty()) {
            match wal::history::lineage(pg_wal, lineage.timeline) {
                Ok(whole) if !whole.ancestors.is_empty() => state.resigned_lineage = Some(whole),
                // The next election then reads the end of the WAL, as it does after a crash.
                Ok(_) | Err(_) => (state.resigned_at, state.resigned_clean) = (None, false),
            }
        }
        Ok(Self(Mutex::new(file)))
    }

    #[must_use]
    pub fn current(&self) -> ElectionState {
        self.0.lock().state.clone()
    }

    /// Applies `change` and flushes the result. After an error, the previous state remains in effect.
    pub fn persist(&self, change: impl FnOnce(&mut ElectionState)) -> Result<(), DurableStateError> {
        let mut file = self.0.lock();
        let mut state = file.state.clone();
        change(&mut state);
        if state == file.state {
            return Ok(());
        }
        file.write(state)
    }
}

/// The election state normally takes a few hundred bytes.
pub const SLOT_BYTES: usize = 16 * 1024;
/// These fill at most two thirds of a slot.
const STORED_ANCESTORS_MAX: usize = 200;
const MAGIC: u32 = 0x5441_4E31;
const HEADER_BYTES: usize = 20;

#[derive(Debug)]
struct StateFile {
    path: PathBuf,
    file: File,
    seq: u64,
    state: ElectionState,
}

#[derive(Debug, thiserror::Error)]
pub enum DurableStateError {
    #[error(
        "TAN0601: could not access election state file '{path}': {source}. Check the disk and the \
         file permissions; until then this member cannot take part in elections"
    )]
    Io { path: PathBuf, source: io::Error },
    /// Both copies of the state in the file are damaged.
    #[error(
        "TAN0602: election state file '{0}' is corrupt. Remove this member's store directory so that \
         it rejoins the cluster"
    )]
    Damaged(PathBuf),
    /// The checksum is valid, but this build cannot parse the contents.
    #[error(
        "TAN0645: this version cannot read election state file '{path}': {why}. Start the version of \
         Tanist that last ran on this host"
    )]
    UnknownFormat { path: PathBuf, why: String },
    #[error(
        "TAN0603: election state of {0} bytes exceeds the limit of 16 kB. This is a bug in Tanist; \
         please report it"
    )]
    TooLarge(usize),
}

impl StateFile {
    /// Opens the file, or creates it with an empty state.
    pub fn open(path: &Path) -> Result<Self, DurableStateError> {
        let io = |source| DurableStateError::Io { path: path.to_owned(), source };
        let fresh = !path.exists();
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path).map_err(io)?;
        if fresh || file.metadata().map_err(io)?.len() == 0 {
            file.write_all_at(&vec![0; 2 * SLOT_BYTES], 0).map_err(io)?;
            let mut made = Self { path: path.to_owned(), file, seq: 0, state: ElectionState::default() };
            made.write(ElectionState::default())?;
            path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all()).map_err(io)?;
            return Ok(made);
        }
        let newest = [0, 1].into_iter().filter_map(|slot| read_slot(&file, slot)).max_by_key(|(seq, _)| *seq);
        let (seq, body) = newest.ok_or_else(|| DurableStateError::Damaged(path.to_owned()))?;
        // Never fall back to the older copy of the state, because peers may already rely on the election
        // promises in the newer one.
        let foreign = |e: serde_json::Error| DurableStateError::UnknownFormat {
            path: path.to_owned(),
            why: e.to_string(),
        };
        let state = serde_json::from_slice(&body).map_err(foreign)?;
        Ok(Self { path: path.to_owned(), file, seq, state })
    }

    pub fn write(&mut self, state: ElectionState) -> Result<(), DurableStateError> {
        let io = |source| DurableStateError::Io { path: self.path.clone(), source };
        let mut stored = state.clone();
        if let Some(lineage) = &mut stored.resigned_lineage
            && lineage.ancestors.len() > STORED_ANCESTORS_MAX
        {
            lineage.ancestors.clear();
        }
        let body = serde_json::to_vec(&stored).map_err(|e| io(e.into()))?;
        if body.len() > SLOT_BYTES - HEADER_BYTES {
            return Err(DurableStateError::TooLarge(body.len()));
        }
        let seq = self.seq + 1;
        write_slot(&self.file, seq, &body).map_err(io)?;
        self.file.sync_data().map_err(io)?;
        (self.seq, self.state) = (seq, state);
        Ok(())
    }
}

fn checksum(seq: u64, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&seq.to_le_bytes()), body)
}

/// `body` must fit into a slot.
fn write_slot(file: &File, seq: u64, body: &[u8]) -> io::Result<()> {
    let [magic, length, sum] = [MAGIC, body.len() as u32, checksum(seq, body)].map(u32::to_le_bytes);
    let slot = [&magic[..], &seq.to_le_bytes(), &length, &sum, body].concat();
    file.write_all_at(&slot, seq % 2 * SLOT_BYTES as u64)
}

fn read_slot(file: &File, slot: u64) -> Option<(u64, Vec<u8>)> {
    let mut bytes = vec![0; SLOT_BYTES];
    file.read_exact_at(&mut bytes, slot * SLOT_BYTES as u64).ok()?;
    let word = |at: usize| bytes.get(at..at + 4)?.try_into().ok().map(u32::from_le_bytes);
    let seq = bytes.get(4..12)?.try_into().ok().map(u64::from_le_bytes)?;
    let length = usize::try_from(word(12)?).ok()?;
    let body = bytes.get(HEADER_BYTES..HEADER_BYTES.checked_add(length)?)?;
    let whole = word(0)? == MAGIC && word(16)? == checksum(seq, body);
    whole.then(|| (seq, body.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::lineage::Branch;
    use cluster::{Lineage, Lsn, Term, Timeline};

    fn promised(term: u64) -> ElectionState {
        ElectionState { promise: Term(term), ..ElectionState::default() }
    }

    #[test]
    fn torn_write_keeps_the_previous_state() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("vows");
        let mut file = StateFile::open(&path).unwrap();
        file.write(promised(4)).unwrap();
        file.write(promised(5)).unwrap();
        let newest = file.seq % 2 * SLOT_BYTES as u64;
        assert_eq!(StateFile::open(&path).unwrap().state, promised(5));
        file.file.write_all_at(&[0xFF; 40], newest + 10).unwrap();
        assert_eq!(StateFile::open(&path).unwrap().state, promised(4));
        file.file.write_all_at(&[0; 2 * SLOT_BYTES], 0).unwrap();
        assert!(matches!(StateFile::open(&path), Err(DurableStateError::Damaged(_))));
    }

    #[test]
    fn long_history_is_read_from_its_file_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || DurableState::open(&dir.path().join("vows"), dir.path()).unwrap();
        let ancestors = (1..5000).map(|n| Branch { timeline: Timeline(n), end: Lsn(n.into()) }).collect();
        let lineage = Lineage { ancestors, timeline: Timeline(5000) };
        let text = wal::history::format(&lineage, "");
        let resigned = ElectionState { resigned_lineage: Some(lineage), resigned_clean: true, ..promised(4) };
        open().persist(|state| *state = resigned.clone()).unwrap();
        assert_eq!(open().current(), promised(4));
        std::fs::write(dir.path().join(wal::history::file_name(Timeline(5000))), text).unwrap();
        assert_eq!(open().current(), resigned);
    }

    #[test]
    fn unparsable_state_does_not_fall_back_to_the_older_slot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("vows");
        let mut file = StateFile::open(&path).unwrap();
        file.write(promised(4)).unwrap();
        write_slot(&file.file, file.seq + 1, br#"{"promise":"five"}"#).unwrap();
        assert!(matches!(StateFile::open(&path), Err(DurableStateError::UnknownFormat { .. })));
    }
}
