//! Whether this host's disk keeps what is written: a leader's agent writes a byte now
//! and then and waits for it, in a thread that may wait for ever.
//!
//! A disk that hangs keeps commits from being acknowledged, and is no reason for
//! anybody else to miss the leader, whose agent and port answer as ever.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster::Time;
use failover::STALL_LIMIT;

use crate::base::clock;
use crate::base::cluster_view::ClusterView;

/// Between two looks at the disk.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const FILE: &str = "disk.watch";

/// What the thread is at, for the agent's loop, which asks on each of its turns.
#[derive(Debug, Default)]
pub struct DiskWatch {
    /// When the write began that is not done, in ms by our clock; 0 while there is none.
    began: AtomicU64,
    told: AtomicBool,
}

impl DiskWatch {
    /// Starts the thread. `dir` is the node's own directory, which has the promises, too.
    #[must_use]
    pub fn begin(dir: PathBuf, view: ClusterView) -> Arc<Self> {
        let this = Arc::new(Self::default());
        let watch = this.clone();
        let thread = std::thread::Builder::new().name("disk".into()).spawn(move || {
            loop {
                if view.leads() {
                    watch.began.store(clock::boot_ms(clock::now()).max(1), Ordering::Relaxed);
                    // What can't be written at all is no disk that hangs.
                    let _ = write(&dir.join(FILE));
                    watch.began.store(0, Ordering::Relaxed);
                }
                std::thread::sleep(PROBE_INTERVAL);
            }
        });
        thread.expect("the agent cannot run without the disk monitor thread");
        this
    }

    /// Whether the disk hangs, when that is news.
    pub fn news(&self, now: Time) -> Option<bool> {
        let since = self.began.load(Ordering::Relaxed);
        let waited = Duration::from_millis(clock::boot_ms(now).saturating_sub(since));
        let stalled = since != 0 && waited >= STALL_LIMIT;
        if self.told.swap(stalled, Ordering::Relaxed) == stalled {
            return None;
        }
        let code = "TAN0624";
        if stalled {
            tracing::error!(
                code,
                ?STALL_LIMIT,
                "disk writes are failing or stalled; a primary stops sending heartbeats so that the \
                 cluster can fail over"
            );
        } else {
            tracing::warn!(code, "disk writes have recovered");
        }
        Some(stalled)
    }
}

fn write(path: &Path) -> std::io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(b"1", 0)?;
    file.sync_data()
}
