//! Lets limits fall that a standby must not have below its primary's.
//!
//! Every server of ours starts as a standby, and PostgreSQL refuses to start one with less than
//! the control file says its WAL was written with. So a lower limit would never take effect. It
//! does when the server that was just elected was shut down cleanly before: then it has replayed
//! all there is, and PostgreSQL in single-user mode writes the new limits into the log, as its
//! start as a primary would (`XLOG_PARAMETER_CHANGE`, 176 bytes with its checkpoint). Standbys
//! learn of them by that record, and may follow.
//!
//! Safe for what was acknowledged: nobody connects, no transaction runs, and the log only grows,
//! on a server that nobody else has succeeded. Should another be elected after all, this is a tail
//! like any other, and is rewound.
//!
//! Never runs on a server that crashed: that one recovers as a standby, with the limits it had.

use os::durable;
use wal::control_file::{ControlFile, DbState};

use crate::command::run;
use crate::config::parameters::ON_COMMAND_LINE;
use crate::config::{ServerConfig, StandbyMinimums, upstream};
use crate::error::Result;
use crate::instance::Instance;
use crate::lifecycle::Lifecycle;

/// What has to be so in single-user mode: nothing that an extension does, and no waiting.
const ALONE: [(&str, &str); 3] =
    [("shared_preload_libraries", ""), ("synchronous_commit", "local"), ("synchronous_standby_names", "")];

impl Lifecycle {
    /// Writes lower limits into the log of a server that is down and was elected, if any are
    /// asked for. Returns whether it did.
    ///
    /// # Errors
    /// `Os`, `Guard`, `ProgramFailed`; the server can be started as before.
    pub async fn lower_limits(&self) -> Result<bool> {
        let pg = &self.pg;
        let pgdata = pg.site.dir.pgdata();
        if !pg.has_data() || pg.is_running().await? {
            return Ok(false);
        }
        let control = ControlFile::read(&pgdata)?;
        let config = ServerConfig { floor: StandbyMinimums::default(), ..pg.config() };
        let wished = limits_of(pg, &config);
        if control.state != DbState::ShutDown || !wished.is_below(&control.limits) {
            return Ok(false);
        }
        let _held = self.settings.lock_files().await;
        self.wait_for_data_dir().await;
        pg.site.guard.kill_tree().await?;
        let (owner, features) = (pg.site.run_as, pg.differences());
        config.install(&pg.site.dir, features, owner)?;
        self.scanner.forget_stopped_end();
        // PostgreSQL has no standby in single-user mode. Every start of ours puts the file back first.
        durable::remove(&pg.site.dir.conf(upstream::standby_file(features)))?;
        let mut args = vec!["--single".to_string(), "-D".into(), pgdata.display().to_string()];
        let always = ON_COMMAND_LINE.iter().chain(&ALONE);
        args.extend(always.flat_map(|(name, value)| ["-c".to_string(), format!("{name}={value}")]));
        args.push("postgres".to_string());
        let ran = run("postgres", pg.program("postgres", &args)).await;
        upstream::make_standby(&pg.site.dir, features, owner)?;
        ran?;
        tracing::info!(from = ?control.limits, to = ?wished, "recorded lower hot standby parameters in the WAL");
        Ok(true)
    }
}

/// What a server would run with.
fn limits_of(pg: &Instance, config: &ServerConfig) -> StandbyMinimums {
    let all = config.in_force(&pg.site.dir, pg.differences());
    // What can't be read as a number says nothing, and is for PostgreSQL to judge.
    let limit = |name: &str| all.get(name).and_then(|v| v.trim().parse().ok()).unwrap_or(u32::MAX);
    StandbyMinimums::of(limit)
}
