//! Detects that a program whose work grows with the data has stopped advancing.
//!
//! A program advances while it or its descendants read or write data, while they wait for a disk that
//! responds, or while its output directory grows. A program that cannot be observed is never declared stalled.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use guard::tree;
use os::RunAs;

use crate::blocking::off_loop;

/// A rewind or a copy that has not advanced for this long is killed.
pub const STALL_LIMIT: Duration = Duration::from_secs(600);
/// The minimum I/O that counts as progress. A retry loop that prints messages also writes a few bytes.
const BYTES_MIN: u64 = 64 << 10;
/// Samples taken per stall limit.
const SAMPLES: u32 = 10;

/// Watches one run of a program.
pub struct Watchdog {
    pub(super) limit: Duration,
    output_bytes: AtomicU64,
    waiting: AtomicBool,
    /// The name of the `/proc/PID/io` counter used to measure bytes read.
    reads: &'static str,
    /// The data directories of servers that work for the program without being its descendants.
    servers: Vec<PathBuf>,
}

/// Counters of a process tree.
#[derive(Clone, Copy, Default)]
struct Activity {
    bytes: u64,
    /// Context switches of the processes that are blocked on a disk, as in a long `fsync`.
    disk_waits: u64,
}

impl Watchdog {
    /// Creates a watchdog that reports a stall when the program has made no progress for the duration
    /// `limit`.
    #[must_use]
    pub fn new(limit: Duration) -> Self {
        Self {
            limit,
            output_bytes: AtomicU64::new(0),
            waiting: AtomicBool::new(false),
            reads: "read_bytes:",
            servers: Vec::new(),
        }
    }

    /// Like `new`, for a program that writes nothing: reading from the network counts as progress.
    #[must_use]
    pub fn counting_reads(limit: Duration) -> Self {
        Self { reads: "rchar:", ..Self::new(limit) }
    }

    /// Like `new`, for a program that runs queries on servers of its own, which `pg_ctl` has detached.
    #[must_use]
    pub fn with_servers(limit: Duration, servers: Vec<PathBuf>) -> Self {
        Self { servers, ..Self::new(limit) }
    }

    /// Records the size of the program's output, which a daemon may write on its behalf.
    pub fn set_output_bytes(&self, bytes: u64) {
        self.output_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Suspends stall detection while the program waits for work on another host.
    pub fn set_waiting(&self, waiting: bool) {
        self.waiting.store(waiting, Ordering::Relaxed);
    }

    /// Returns once process `pid` has made no progress for the duration `self.limit`.
    pub async fn stalled(&self, pid: i32) {
        let (mut last, mut idle_samples) = (Activity::default(), 0);
        let reads = self.reads;
        while idle_samples < SAMPLES {
            tokio::time::sleep(self.limit / SAMPLES).await;
            let Ok(Some(mut now)) = off_loop(move || Ok(activity(pid, reads))).await else { continue };
            now.bytes += self.output_bytes.load(Ordering::Relaxed);
            let syncs = now.disk_waits != 0 && now.disk_waits != last.disk_waits;
            if syncs
                || self.has_busy_server().await
                || now.bytes.abs_diff(last.bytes) >= BYTES_MIN
                || self.waiting.load(Ordering::Relaxed)
            {
                (last, idle_samples) = (now, 0);
            } else {
                idle_samples += 1;
            }
        }
    }

    async fn has_busy_server(&self) -> bool {
        let servers = self.servers.clone();
        let is_busy = |pid| matches!(tree::state_of(pid), Some('R' | 'D'));
        off_loop(move || Ok(servers.iter().flat_map(|pgdata| tree::pids(pgdata)).any(is_busy)))
            .await
            .unwrap_or(true)
    }
}

/// Sums the I/O counters of `root` and its descendants; `None` if any cannot be read.
fn activity(root: i32, reads: &str) -> Option<Activity> {
    let mut all = Activity::default();
    for pid in tree::family(root) {
        // In a container root lacks CAP_SYS_PTRACE, but the process's own user may read the counters.
        let owner = fs::metadata(format!("/proc/{pid}")).ok()?;
        let read = || fs::read_to_string(format!("/proc/{pid}/io"));
        let io = read()
            .or_else(|_| RunAs { uid: owner.uid(), gid: owner.gid() }.with_file_permissions(read))
            .ok()?;
        all.bytes += counter(&io, "wchar:") + counter(&io, reads);
        if tree::state_of(pid) == Some('D') {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            all.disk_waits += counter(&status, "voluntary_ctxt_switches:");
        }
    }
    Some(all)
}

fn counter(text: &str, name: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0)
}
