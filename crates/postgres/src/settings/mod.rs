//! Applies the cluster's settings to a running server: writes the files, then reloads.
//!
//! Each step compares with the files on disk, so it is idempotent and the next agent completes an interrupted
//! change. The server is never restarted here; settings that need a restart are reported as pending.

pub mod pending;
pub mod roles;
pub(crate) mod shared_memory;
pub(crate) mod trial_start;
pub mod validate;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use os::durable;

use crate::blocking::off_loop;
use crate::config::include;
use crate::config::parameters::NOTICE;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::{MAIN_CONF, MEMBER_CONF};
use crate::settings::pending::PendingRestart;

/// A file is rewritten only after it has been unchanged for this long, in case an editor is still writing it.
const WRITTEN_AFTER: Duration = Duration::from_millis(100);

/// Keeps the configuration files and the running server in line with the agreed settings.
pub struct ConfigManager {
    pg: Arc<Instance>,
    pending: Arc<PendingRestart>,
    /// Held while configuration files are written. During a server start, it is held until the server has
    /// read them.
    files: tokio::sync::Mutex<()>,
    /// Whether a reload is needed for the server to see the files on disk. Initially true, in case the
    /// previous agent died between writing and reloading.
    reload_owed: AtomicBool,
    /// `pg_hba.conf` and `pg_ident.conf` may still hold lines that were written only to be validated.
    access_owed: AtomicBool,
}

impl ConfigManager {
    pub(crate) fn new(pg: Arc<Instance>, pending: Arc<PendingRestart>) -> Self {
        Self {
            pg,
            pending,
            files: tokio::sync::Mutex::default(),
            reload_owed: AtomicBool::new(true),
            access_owed: AtomicBool::new(false),
        }
    }

    /// Updates the configuration files of a running server, and reloads if they changed or `force_reload` is
    /// set. Returns `NotReady` while the server starts.
    pub async fn keep_configured(&self, force_reload: bool) -> Result<()> {
        let starts = || Error::NotReady("the server is starting".to_string());
        let held = self.files.try_lock().map_err(|_| starts())?;
        if !self.pg.has_data() || !self.pg.is_running().await? {
            return Ok(());
        }
        let (config, dir) = (self.pg.config(), self.pg.site.dir.clone());
        let (features, owner) = (self.pg.differences(), self.pg.site.run_as);
        // Unlike at startup, do not raise parameters such as `max_connections` to the minimum that a standby
        // needs. PostgreSQL then reports a lowered value as pending restart.
        let changed = off_loop(move || config.install(&dir, features, owner)).await?;
        drop(held);
        self.access_owed.store(false, Ordering::Release);
        if changed || force_reload {
            self.owe_reload();
        }
        self.reload_if_owed().await.map(|_| ())
    }

    /// Whether the authentication files may still hold lines that were written only for validation.
    pub fn has_trial_auth_files(&self) -> bool {
        self.access_owed.load(Ordering::Acquire)
    }

    /// Records that a file has changed since the last reload.
    fn owe_reload(&self) {
        self.reload_owed.store(true, Ordering::Release);
    }

    /// Reloads a running server if a reload is pending. Returns whether one was.
    async fn reload_if_owed(&self) -> Result<bool> {
        let owed = self.reload_owed.load(Ordering::Acquire);
        // A server that is down reads the files when it starts.
        if owed && self.pg.is_running().await? {
            // Under an older guard, SIGHUP kills a postmaster that has not installed its handlers yet.
            if !self.pg.pid_file_says_ready() {
                return Err(Error::NotReady("the server is starting".to_string()));
            }
            self.pg.reload().await?;
            self.pending.note_reload();
        }
        self.reload_owed.store(false, Ordering::Release);
        Ok(owed)
    }

    /// Whether `tanist.follows` is unset, both in the running server and for the next start.
    pub async fn is_notice_cleared(&self) -> Result<bool> {
        if self.pg.config().notice.is_some() {
            return Ok(false);
        }
        if !self.pg.is_running().await? {
            return Ok(true);
        }
        let shown = format!("SELECT 1 WHERE current_setting('{NOTICE}', true) <> ''");
        Ok(self.pg.sql().await?.rows("report its notice setting", &shown).await?.is_empty())
    }

    /// Reverts overrides of managed settings in ALTER SYSTEM and `postgresql.conf`, and reloads. Returns
    /// whether anything had to be done, even just the reload. After an error, the next call finishes the
    /// work.
    pub async fn revert_overrides(&self) -> Result<bool> {
        if include::strip_overrides(&self.pg.site.dir, self.pg.site.run_as)? {
            self.owe_reload();
        }
        let stripped = self.reload_if_owed().await?;
        self.keep_include_last().await?;
        self.restore_member_file().await?;
        Ok(self.reload_if_owed().await? || stripped)
    }

    /// Rewrites `MEMBER_CONF` if it was removed, because PostgreSQL would reload without it and report no
    /// error.
    async fn restore_member_file(&self) -> Result<()> {
        let dir = &self.pg.site.dir;
        // A `tanist.conf` written by an earlier release does not include `MEMBER_CONF`, so there is nothing
        // to restore.
        if dir.conf(MEMBER_CONF).exists()
            || !durable::text_if_exists(&dir.conf(MAIN_CONF))?.contains(MEMBER_CONF)
        {
            return Ok(());
        }
        let busy = || Error::NotReady("the configuration files are being written".to_string());
        let _held = self.files.try_lock().map_err(|_| busy())?;
        if self.pg.is_running().await? {
            tracing::warn!("{MEMBER_CONF} was removed from the data directory; writing it again");
            self.pg.config().install_member(dir, self.pg.differences(), self.pg.site.run_as)?;
            self.owe_reload();
        }
        Ok(())
    }

    /// Moves the include of `tanist.conf` back to the end of `postgresql.conf`. Skips a stopped server: its
    /// directory may be incomplete, and its next start does this anyway.
    async fn keep_include_last(&self) -> Result<()> {
        let Some(text) = include::overriding_text(&self.pg.site.dir)? else { return Ok(()) };
        tokio::time::sleep(WRITTEN_AFTER).await;
        let busy = || Error::NotReady("the configuration files are being written".to_string());
        let _held = self.files.try_lock().map_err(|_| busy())?;
        if !self.pg.is_running().await? {
            return Ok(());
        }
        if include::overriding_text(&self.pg.site.dir)? != Some(text) {
            return Err(busy());
        }
        tracing::warn!(
            "postgresql.conf overrode settings that Tanist manages; moved the include of tanist.conf \
             back to the end"
        );
        include::include_ours_last(&self.pg.site.dir, self.pg.site.run_as)?;
        self.owe_reload();
        Ok(())
    }

    /// Keeps anything else from writing the configuration files or starting the server.
    pub(crate) async fn lock_files(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.files.lock().await
    }
}
