//! Handles unarchived WAL: a former primary preserves it, and a primary discards it above the configured
//! limit.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster::Lsn;
use os::durable;
use wal::control_file::ControlFile;

use crate::archive::Archiver;
use crate::archive::status::WalDir;
use crate::blocking::off_loop;
use crate::error::{Error, Result};

impl Archiver {
    /// The directory of the segments that only this member has and that wait to be archived. It is outside the data
    /// directory, so that they survive a restartpoint, a rewind and a re-clone.
    pub fn backlog_dir(&self) -> PathBuf {
        self.pg.site.dir.dir().join("archive-backlog")
    }

    /// The segments that wait for the archiver, which is stopped.
    pub fn unarchived_segments(&self) -> Result<Vec<PathBuf>> {
        let dir = &self.pg.site.dir;
        let wal = WalDir::of(dir, ControlFile::read(&dir.pgdata())?.timeline)?;
        let deferred =
            self.ledger().into_iter().flat_map(|ledger| ledger.deferred).filter(|(_, file)| file.is_needed);
        let names: BTreeSet<String> =
            wal.ready().into_iter().map(|(name, _)| name).chain(deferred.map(|(name, _)| name)).collect();
        Ok(names.iter().map(|name| wal.pg_wal.join(name)).filter(|path| path.exists()).collect())
    }

    /// Whether the backlog directory has room for the given amount of unarchived WAL. Does blocking file I/O.
    pub fn can_keep_backlog(&self, bytes: u64) -> bool {
        let (dir, device) = (&self.pg.site.dir, |path: &Path| fs::metadata(path).ok().map(|file| file.dev()));
        device(dir.dir()) == device(&dir.pgdata().join("pg_wal")) || has_room(dir.dir(), bytes)
    }

    /// Whether the last attempt to move segments to the backlog directory failed.
    pub fn has_unsaved_backlog(&self) -> bool {
        self.state.lock().warnings.contains_key("TAN0463")
    }

    /// Moves the unarchived segments below the LSN `before` to the backlog directory. The new primary has
    /// removed these segments, so they precede its last restartpoint and no rewind needs them.
    pub(super) async fn keep_backlog(&self, before: Lsn) -> Result<()> {
        let (dir, owner, kept) = (self.pg.site.dir.clone(), self.pg.site.run_as, self.backlog_dir());
        off_loop(move || {
            let Ok(control) = ControlFile::read(&dir.pgdata()) else { return Ok(()) };
            let wal = WalDir::of(&dir, control.timeline)?;
            let end = wal.form.segment_of(before.min(control.redo).0);
            for (name, _) in wal
                .ready()
                .into_iter()
                .filter(|(name, number)| *number < end && wal.pg_wal.join(name).exists())
            {
                durable::make_dir(&kept, 0o700, owner)?;
                let from = wal.pg_wal.join(&name);
                owner
                    .with_file_permissions(|| move_file(&from, &kept, &name))
                    .map_err(Error::file("move", &from))?;
                durable::remove(&wal.pg_wal.join(format!("archive_status/{name}.ready")))?;
            }
            Ok(())
        })
        .await
    }

    /// On the primary, marks the unarchived segments as archived, so that a checkpoint removes them. Returns
    /// the first and last segment names. Does nothing and returns `None` unless `is_excessive` holds for
    /// their total size in bytes.
    pub async fn discard_backlog(
        &self,
        is_excessive: impl Fn(u64) -> bool,
    ) -> Result<Option<(String, String)>> {
        let _turn = self.turn.lock().await;
        let Some(mut ledger) = self.ledger().filter(|ledger| ledger.own_from.is_some()) else {
            return Ok(None);
        };
        let wal = WalDir::of(&self.pg.site.dir, ledger.archived.timeline)?;
        let mut names: Vec<String> = wal.ready().into_iter().map(|(name, _)| name).collect();
        names.extend(std::mem::take(&mut ledger.deferred).into_keys());
        names.sort();
        names.dedup();
        if !is_excessive(names.len() as u64 * u64::from(wal.form.segment_bytes)) {
            return Ok(None);
        }
        names.iter().try_for_each(|name| wal.mark(name, "ready", "done"))?;
        // Advance the archived position here, so that `track_archiving` does not record the discarded
        // segments as just archived.
        wal.advance(&mut ledger, Lsn::ZERO);
        self.set_ledger(Some(ledger))?;
        Ok(names.first().cloned().zip(names.pop()))
    }
}

/// Whether `bytes` fit in `dir` while leaving a tenth of the volume free for the database.
fn has_room(dir: &Path, bytes: u64) -> bool {
    rustix::fs::statvfs(dir)
        .is_ok_and(|room| room.f_bavail >= room.f_blocks / 10 + bytes / room.f_frsize.max(1))
}

fn move_file(from: &Path, dir: &Path, name: &str) -> io::Result<()> {
    if fs::rename(from, dir.join(name)).is_err() {
        // A rename fails if `pg_wal` is on another volume, so copy the file instead.
        if !has_room(dir, 0) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let partial = dir.join("partial");
        fs::copy(from, &partial)?;
        File::open(&partial)?.sync_all()?;
        // This fails if a restartpoint has recycled the segment during the copy.
        fs::metadata(from)?;
        fs::rename(partial, dir.join(name))?;
    }
    File::open(dir)?.sync_all()
}
