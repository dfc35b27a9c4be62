//! Lets a delayed standby follow a restore in place, by removing the abandoned WAL that it has not replayed.

use std::path::Path;

use cluster::Lineage;
use os::durable;
use wal::control_file::{ControlFile, DbState};
use wal::page::WalFormat;
use wal::segment;

use crate::error::{Error, Result};
use crate::rebuild::{Rebuilder, divergence};

impl Rebuilder {
    /// Removes the WAL that `source` lacks, and returns the system identifier. Fails if replay has reached the
    /// segment in which the histories part.
    pub async fn discard_unreplayed_wal(&self, source: &Lineage) -> Result<u64> {
        let own = self.shut_down_cleanly().await?;
        let pgdata = self.pg.site.dir.pgdata();
        let control = ControlFile::read(&pgdata)?;
        let form = control.form()?;
        let first = form.segment_of(divergence(&own, source)?.0);
        let replayed = form.segment_of(control.min_recovery.max(control.checkpoint).0);
        if control.state != DbState::ShutDownInRecovery || replayed >= first {
            return Err(Error::UnsafeRewind("it may have replayed WAL that a restore in place discarded"));
        }
        let pg_wal = pgdata.join("pg_wal");
        self.lifecycle.change_data_dir(move || remove_from(&pg_wal, &form, first)).await?;
        self.after_rebuild(&pgdata)
    }
}

/// Removes the segments from number `first` on.
fn remove_from(pg_wal: &Path, form: &WalFormat, first: u64) -> Result<()> {
    for file in segment::list(pg_wal, form.segment_bytes)?.iter().rev().filter(|file| file.number >= first) {
        let name = file.file_name(form.segment_bytes);
        durable::remove(&pg_wal.join(&name))?;
        durable::remove(&pg_wal.join(format!("archive_status/{name}.done")))?;
    }
    Ok(())
}
