//! Removes diverged WAL that a standby has not replayed. Its data files then need no rewind.

use cluster::{Lineage, Lsn};
use wal::WalPosition;
use wal::control_file::{ControlFile, DbState};

use crate::error::{Error, Result};
use crate::rebuild::{Rebuilder, divergence};

impl Rebuilder {
    /// Lets a delayed standby follow a restore in place, and returns the system identifier. Fails if replay has
    /// reached the segment in which the histories part.
    pub async fn discard_unreplayed_wal(&self, source: &Lineage) -> Result<u64> {
        let own = self.shut_down_cleanly().await?;
        let pgdata = self.pg.site.dir.pgdata();
        let control = ControlFile::read(&pgdata)?;
        let form = control.form()?;
        let segment_start = Lsn(form.segment_start(form.segment_of(divergence(&own, source)?.0)));
        if !is_replay_before(&control, segment_start) || control.min_recovery == segment_start {
            return Err(Error::UnsafeRewind("it may have replayed WAL that a restore in place discarded"));
        }
        self.truncate_wal(segment_start).await?;
        self.after_rebuild(&pgdata)
    }

    /// Removes the WAL after `fork` if none of it has been replayed, and returns whether it did. `pg_rewind` would
    /// report that no rewind is required, and the next start would replay that WAL.
    pub(super) async fn truncate_if_unreplayed(
        &self,
        own: &WalPosition,
        source: &Lineage,
        fork: Lsn,
    ) -> Result<bool> {
        if own.end <= fork || !is_replay_before(&ControlFile::read(&self.pg.site.dir.pgdata())?, fork) {
            return Ok(false);
        }
        if !source.contains(own.lineage.timeline) {
            return Err(Error::UnsafeRewind("it has unreplayed WAL of an abandoned timeline"));
        }
        self.truncate_wal(fork).await?;
        tracing::info!("removed the diverged WAL after {fork}, which had not been replayed");
        Ok(true)
    }

    async fn truncate_wal(&self, end: Lsn) -> Result<()> {
        let pgdata = self.pg.site.dir.pgdata();
        self.lifecycle.change_data_dir(move || Ok(wal::unfinished::truncate(&pgdata, end)?)).await
    }
}

/// Whether the data files hold no change from the WAL that begins at `position`.
fn is_replay_before(control: &ControlFile, position: Lsn) -> bool {
    control.state == DbState::ShutDownInRecovery
        && control.checkpoint < position
        && control.min_recovery <= position
}
