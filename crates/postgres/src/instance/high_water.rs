//! Remembers how far the WAL has reached, also across restarts of the agent.
//!
//! The file is not flushed. It is written only after the WAL was, so a crash can only make it too low. It lies in
//! `pg_wal`, and is thus replaced together with the WAL that it describes.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster::{Lsn, Timeline};
use os::sync::Mutex;
use os::{RunAs, durable};

const NOTHING: (Timeline, Lsn) = (Timeline(0), Lsn::ZERO);

pub(super) struct HighWaterMark {
    path: PathBuf,
    owner: RunAs,
    /// The newest end of a record, and its timeline.
    mark: Mutex<(Timeline, Lsn)>,
    /// Held while the file is written or removed.
    file: Mutex<()>,
    is_storing: AtomicBool,
}

impl HighWaterMark {
    pub(super) fn new(pgdata: PathBuf, owner: RunAs) -> Self {
        let (path, mark) = (pgdata.join("pg_wal/tanist.reached"), Mutex::new(NOTHING));
        Self { path, owner, mark, file: Mutex::default(), is_storing: AtomicBool::new(false) }
    }

    pub(super) fn get(&self) -> (Timeline, Lsn) {
        *self.mark.lock()
    }

    /// Returns whether the mark was lower.
    pub(super) fn raise(&self, timeline: Timeline, lsn: Lsn) -> bool {
        let mut mark = self.mark.lock();
        let was_lower = *mark < (timeline, lsn);
        *mark = (timeline, lsn).max(*mark);
        was_lower
    }

    /// The mark in the file, if it is valid.
    pub(super) fn stored(&self) -> Option<(Timeline, Lsn)> {
        let text = self.owner.with_file_permissions(|| fs::read_to_string(&self.path)).ok()?;
        let (timeline, lsn) = text.trim_end().split_once(' ')?;
        let mark =
            (Timeline(u32::from_str_radix(timeline, 16).ok()?), Lsn(u64::from_str_radix(lsn, 16).ok()?));
        (text == line(mark)).then_some(mark)
    }

    /// Writes the file in the background, because a hung volume must not block the probe.
    pub(super) fn store(self: &Arc<Self>) {
        if self.is_storing.swap(true, Ordering::Relaxed) {
            return;
        }
        let this = self.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(why) = this.owner.with_file_permissions(|| this.write()) {
                tracing::debug!(%why, "could not record the end of the WAL");
            }
            this.is_storing.store(false, Ordering::Relaxed);
        });
    }

    fn write(&self) -> io::Result<()> {
        let (_turn, mark) = (self.file.lock(), self.get());
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&self.path)?;
        file.write_all_at(line(mark).as_bytes(), 0)
    }

    pub(super) fn forget(&self) {
        let _turn = self.file.lock();
        *self.mark.lock() = NOTHING;
        if let Err(why) = durable::remove(&self.path) {
            tracing::warn!(%why, "could not remove the record of the previous end of the WAL");
        }
    }
}

/// The length is constant, because `pg_rewind` fails if a file of its source changes in size.
fn line((timeline, lsn): (Timeline, Lsn)) -> String {
    format!("{:08X} {:016X}\n", timeline.0, lsn.0)
}
