//! Removes the files that a test cluster leaves in `/dev/shm`, and no others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::DirEntryExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

const SHARED_MEMORY: &str = "/dev/shm";
const SEGMENT_PREFIXES: [&str; 3] = ["PostgreSQL.", "faketime_shm_", "sem.faketime_sem_"];
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Records which shared memory segments belong to a test.
///
/// PostgreSQL and libfaketime leave their segments behind after SIGKILL. A segment does not name its owner, so
/// ownership is read from `/proc` while the processes run. A process that lives less than 200 ms can be missed.
pub struct SegmentTracker {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<BTreeSet<u64>>,
}

impl SegmentTracker {
    /// Tracks the processes whose working directory or executable is below `dir`.
    pub fn start(dir: PathBuf) -> SegmentTracker {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            // The scans are costly, and a private `/dev/shm` from `tools/test-env` disappears with the run.
            if std::env::var_os("TANIST_TEST_PRIVATE_SHM").is_some() {
                return BTreeSet::new();
            }
            let (mut owned, mut previous, mut had_changed) = (BTreeSet::new(), BTreeMap::new(), false);
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let current = segments_by_inode();
                let has_changed = current != previous;
                // Scan twice after a change, because a segment is created before it is mapped.
                if has_changed || had_changed {
                    owned.extend(mapped_inodes(&dir));
                }
                (previous, had_changed) = (current, has_changed);
            }
            owned
        });
        SegmentTracker { stop, thread }
    }

    /// Stops tracking and deletes the test's shared memory segments. The tracked processes must have exited.
    pub fn remove_segments(self) {
        drop(self.stop);
        let owned = self.thread.join().expect("the tracking thread does not panic");
        for (_, path) in segments_by_inode().iter().filter(|(inode, _)| owned.contains(*inode)) {
            let _ = fs::remove_file(path);
        }
    }
}

/// Removes the records with which a member's agent detects a restored disk. The file names must match
/// `crates/agent/src/monitor/stamp.rs`.
pub fn remove_stamp_records(cluster: &str, member: &str, data_dir: &Path) {
    for stamped in ["store", "wal", "pgdata/pg_wal"] {
        let key = Sha256::digest(format!("{cluster} {member} {}", data_dir.join(stamped).display()));
        let _ = fs::remove_file(format!("{SHARED_MEMORY}/tanist-stamp-{}", hex::encode(&key[..12])));
    }
}

fn entries(dir: &str) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn segments_by_inode() -> BTreeMap<u64, PathBuf> {
    let is_segment = |name: &str| SEGMENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let segments = entries(SHARED_MEMORY).filter(|entry| entry.file_name().to_str().is_some_and(is_segment));
    segments.map(|entry| (entry.ino(), entry.path())).collect()
}

fn mapped_inodes(dir: &Path) -> Vec<u64> {
    let is_below = |link: PathBuf| fs::read_link(link).is_ok_and(|target| target.starts_with(dir));
    let mut inodes = Vec::new();
    for process in entries("/proc").map(|entry| entry.path()) {
        if is_below(process.join("cwd")) || is_below(process.join("exe")) {
            let maps = fs::read_to_string(process.join("maps")).unwrap_or_default();
            // A server has hundreds of mappings, and splitting each line is slow in a debug build.
            let segments = maps.lines().filter(|line| line.contains(SHARED_MEMORY));
            inodes.extend(segments.filter_map(shared_memory_inode));
        }
    }
    inodes
}

/// Parses a line of `/proc/PID/maps`. Subdirectories are ignored, because they may be other file systems.
fn shared_memory_inode(line: &str) -> Option<u64> {
    let mut fields = line.split_whitespace().skip(4);
    let inode = fields.next()?.parse().ok()?;
    (Path::new(fields.next()?).parent()? == Path::new(SHARED_MEMORY)).then_some(inode)
}

#[cfg(test)]
mod tests {
    use super::shared_memory_inode;

    #[test]
    fn only_mappings_directly_in_dev_shm_are_segments() {
        let inode = |path: &str| shared_memory_inode(&format!("7f00-7f10 rw-s 00000000 00:17 42    {path}"));
        assert_eq!(inode("/dev/shm/PostgreSQL.7"), Some(42));
        assert_eq!(inode("/dev/shm/sem.Ab12Cd (deleted)"), Some(42));
        for other in ["", "[heap]", "/dev/zero (deleted)", "/dev/shm/cluster/tanist"] {
            assert_eq!(inode(other), None, "{other}");
        }
    }
}
