//! An in-memory copy of the stored Raft log, for the Raft library to read.
//!
//! The log stays small: the cluster state changes a few times a day, and old entries are compacted into a
//! snapshot.

use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError, eraftpb};

use crate::message::{Entry, HardState, Snapshot, Voters};

#[derive(Clone, Debug, Default)]
pub struct MemoryLog {
    pub snapshot: Snapshot,
    /// Entries after the snapshot, in order.
    pub entries: Vec<Entry>,
    pub hard: HardState,
    pub voters: Voters,
}

impl MemoryLog {
    /// The highest index known to be committed. The commit index is written lazily, so after a crash the
    /// snapshot on disk may be ahead of it.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.hard.commit.max(self.snapshot.index)
    }

    #[must_use]
    pub fn last(&self) -> u64 {
        self.entries.last().map_or(self.snapshot.index, |e| e.index)
    }

    /// Appends `entries`, after removing all existing entries from their first index onward.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        self.entries.retain(|e| e.index < first.index);
        self.entries.extend_from_slice(entries);
    }

    /// Replaces the whole log with `snapshot`. Raft installs only a snapshot that the log does not match, so
    /// later entries come from a deposed leader.
    pub fn install(&mut self, snapshot: Snapshot) {
        self.entries.clear();
        self.voters = snapshot.voters.clone();
        self.hard.commit = self.hard.commit.max(snapshot.index);
        self.hard.term = self.hard.term.max(snapshot.term);
        self.snapshot = snapshot;
    }

    /// Replaces the entries up to `index` with a snapshot of `data`. A follower that needs an older entry
    /// receives the snapshot, which is small.
    pub fn compact(&mut self, index: u64, data: Vec<u8>) {
        let Some(term) = self.term_at(index) else { return };
        self.snapshot = Snapshot { data, index, term, voters: self.voters.clone() };
        self.entries.retain(|e| e.index > index);
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        self.entries.iter().find(|e| e.index == index).map(|e| e.term)
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let hard = HardState { commit: self.committed(), ..self.hard };
        Ok(RaftState { hard_state: hard.to_raft(), conf_state: self.voters.to_raft() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.snapshot.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        let wanted = self.entries.iter().filter(|e| e.index >= low && e.index < high);
        let mut found: Vec<eraftpb::Entry> = wanted.map(Entry::to_raft).collect();
        raft::util::limit_size(&mut found, max_size.into());
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.snapshot.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        self.term_at(index).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.snapshot.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<eraftpb::Snapshot> {
        if self.snapshot.index < request_index {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(self.snapshot.to_raft())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_snapshot_discards_later_entries() {
        let mut log = MemoryLog::default();
        log.append(&[1, 2, 3].map(|index| Entry { term: 1, index, ..Entry::default() }));
        log.install(Snapshot { index: 2, term: 2, ..Snapshot::default() });
        assert_eq!((log.last(), log.term_at(2), log.term_at(3)), (2, Some(2), None));
    }

    #[test]
    fn a_snapshot_ahead_of_the_stored_commit_index_counts_as_committed() {
        let mut log = MemoryLog::default();
        (log.snapshot.index, log.hard.commit) = (33, 24);
        assert_eq!(log.initial_state().unwrap().hard_state.commit, 33);
    }
}
