//! Has a running server take what is agreed: files first, then a reload.
//!
//! Judged by how the files are, so it may be repeated at any time, and a change that a dying
//! agent left half made is made whole by the next.
//!
//! Never restarts a server: what only a start changes waits for one, and says so.

pub mod pending;
pub mod roles;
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

/// A file that stays the same for so long is whole: half of one must not be put in its place.
const WRITTEN_AFTER: Duration = Duration::from_millis(100);

/// Keeps the configuration files and the running server in line with the agreed settings.
pub struct ConfigManager {
    pg: Arc<Instance>,
    pending: Arc<PendingRestart>,
    /// Held while configuration files are written, and from then until a start has read them.
    files: tokio::sync::Mutex<()>,
    /// The server may not have read the files on disk. True at first, because the previous agent may have
    /// died between writing and reloading.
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

    /// Writes the configuration where it differs, and has a running server read it; `again`: in
    /// any case. A server that is down reads it when it starts.
    ///
    /// # Errors
    /// `NotReady` while the server starts, `Os`, `Guard`, `BadParameter`.
    pub async fn keep_configured(&self, again: bool) -> Result<()> {
        let starts = || Error::NotReady("the server is starting".to_string());
        let held = self.files.try_lock().map_err(|_| starts())?;
        if !self.pg.has_data() || !self.pg.is_running().await? {
            return Ok(());
        }
        let (config, dir) = (self.pg.config(), self.pg.site.dir.clone());
        let (features, owner) = (self.pg.differences(), self.pg.site.run_as);
        // Without the floor of a start: PostgreSQL then says itself what waits for the next.
        let changed = off_loop(move || config.install(&dir, features, owner)).await?;
        drop(held);
        self.access_owed.store(false, Ordering::Release);
        if changed || again {
            self.owe_reload();
        }
        self.reload_if_owed().await.map(|_| ())
    }

    /// Whether a file that was only to be judged may still be there.
    pub fn owes_access(&self) -> bool {
        self.access_owed.load(Ordering::Acquire)
    }

    /// A file was put right that a running server has not read.
    fn owe_reload(&self) {
        self.reload_owed.store(true, Ordering::Release);
    }

    /// Has a running server read its files, if it may not have read the newest. Returns
    /// whether that was so.
    async fn reload_if_owed(&self) -> Result<bool> {
        let owed = self.reload_owed.load(Ordering::Acquire);
        // A server that is down reads the files when it starts.
        if owed && self.pg.is_running().await? {
            // One that has just begun has no handler yet, and would die of the signal.
            if !self.pg.pid_file_says_ready() {
                return Err(Error::NotReady("the server is starting".to_string()));
            }
            self.pg.reload().await?;
            self.pending.look_for_pending();
        }
        self.reload_owed.store(false, Ordering::Release);
        Ok(owed)
    }

    /// Whether our server shows no notice, and would show none after a start.
    ///
    /// # Errors
    /// It runs and can't be asked.
    pub async fn has_withdrawn(&self) -> Result<bool> {
        if self.pg.config().notice.is_some() {
            return Ok(false);
        }
        if !self.pg.is_running().await? {
            return Ok(true);
        }
        let shown = format!("SELECT 1 WHERE current_setting('{NOTICE}', true) <> ''");
        Ok(self.pg.sql().await?.rows("report its notice setting", &shown).await?.is_empty())
    }

    /// Takes back what ALTER SYSTEM or `postgresql.conf` has set of ours, and has a
    /// running server read its settings again. Returns whether there was anything to
    /// do, also when only the reload was missing.
    ///
    /// # Errors
    /// `Os`, `Guard`, `NotReady` while the server starts: the next look does what is left.
    pub async fn take_back_overrides(&self) -> Result<bool> {
        if include::strip_overrides(&self.pg.site.dir, self.pg.site.run_as)? {
            self.owe_reload();
        }
        let stripped = self.reload_if_owed().await?;
        self.keep_include_last().await?;
        self.restore_member_file().await?;
        Ok(self.reload_if_owed().await? || stripped)
    }

    /// PostgreSQL does not fail a reload when this file is missing, so it is written again at once.
    async fn restore_member_file(&self) -> Result<()> {
        let dir = &self.pg.site.dir;
        // The `tanist.conf` of an earlier release does not include it.
        if dir.conf(MEMBER_CONF).exists()
            || !durable::text_if_there(&dir.conf(MAIN_CONF))?.contains(MEMBER_CONF)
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

    /// A server that is down gets it with its start, and its directory may be half made.
    async fn keep_include_last(&self) -> Result<()> {
        let Some(text) = include::overruling(&self.pg.site.dir)? else { return Ok(()) };
        tokio::time::sleep(WRITTEN_AFTER).await;
        let busy = || Error::NotReady("the configuration files are being written".to_string());
        let _held = self.files.try_lock().map_err(|_| busy())?;
        if !self.pg.is_running().await? {
            return Ok(());
        }
        if include::overruling(&self.pg.site.dir)? != Some(text) {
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
