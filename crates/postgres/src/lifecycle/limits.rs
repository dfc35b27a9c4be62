//! Lowers limits such as `max_connections`, which a standby must not have below its primary's.
//!
//! Every server starts as a standby, and PostgreSQL refuses to start a standby with lower limits than its
//! control file records, so a lower limit would never take effect. An elected server that was shut down
//! cleanly is therefore first run in single-user mode. This writes the new limits to the WAL
//! (`XLOG_PARAMETER_CHANGE`, 176 bytes with its checkpoint), and the standbys can lower theirs once they have
//! replayed it.
//!
//! Acknowledged commits are safe: no client connects, and WAL is only appended. If another member is elected
//! after all, these records are rewound. A server that crashed recovers as a standby with its old limits.

use wal::control_file::{ControlFile, DbState};

use crate::config::{ServerConfig, StandbyMinimums};
use crate::error::Result;
use crate::lifecycle::Lifecycle;

impl Lifecycle {
    /// If limits such as `max_connections` were lowered, writes the new values to the WAL of the elected
    /// primary while it is stopped. Returns whether it did. After an error, the server can still be started.
    pub async fn lower_limits(&self) -> Result<bool> {
        let pg = &self.pg;
        let pgdata = pg.site.dir.pgdata();
        if !pg.has_data() || pg.is_running().await? {
            return Ok(false);
        }
        let control = ControlFile::read(&pgdata)?;
        // A clean shutdown leaves a file for each prepared transaction, and no server starts without room for them.
        let prepared = std::fs::read_dir(pgdata.join("pg_twophase")).map_or(0, Iterator::count);
        let max_prepared_transactions = u32::try_from(prepared).unwrap_or(u32::MAX);
        let floor = StandbyMinimums { max_prepared_transactions, ..StandbyMinimums::default() };
        let config = ServerConfig { floor, ..pg.config() };
        let wanted = config.limits(&pg.site.dir, pg.differences());
        if control.state != DbState::ShutDown || !wanted.is_below(&control.limits) {
            return Ok(false);
        }
        let _held = self.settings.lock_files().await;
        self.wait_for_data_dir().await;
        pg.site.guard.kill_tree().await?;
        config.install(&pg.site.dir, pg.differences(), pg.site.run_as)?;
        self.run_single_user(&[]).await?;
        tracing::info!(from = ?control.limits, to = ?wanted, "recorded lower hot standby parameters in the WAL");
        Ok(true)
    }
}
