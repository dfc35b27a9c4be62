//! Has a running server take what is agreed: files first, then a reload.
//!
//! Judged by how the files are, so it may be repeated at any time, and a change that a dying
//! agent left half made is made whole by the next.
//!
//! Never restarts a server: what only a start changes waits for one, and says so.

use std::sync::atomic::Ordering;

use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::perform::Hands;

const SIGHUP: i32 = 1;

impl Hands {
    /// Writes the configuration where it differs, and has a running server read it; `again`: in
    /// any case. A server that is down reads it when it starts.
    ///
    /// # Errors
    /// `NotReady` while the server starts, `File`, `Guard`, `BadParameter`.
    pub async fn keep_configured(&self, again: bool) -> Result<()> {
        let starts = || Error::NotReady("it is starting".to_string());
        let held = self.configuring.try_lock().map_err(|_| starts())?;
        if !self.has_data() || self.site.guard.status().await?.postmaster.is_none() {
            return Ok(());
        }
        let (config, dir) = (self.config(), self.site.dir.clone());
        let (differences, owner) = (self.site.programs.differences, self.site.run_as);
        // Without the floor of a start: PostgreSQL then says itself what waits for the next.
        let changed = off_loop(move || config.install(&dir, differences, owner)).await?;
        drop(held);
        self.access_owed.store(false, Ordering::Release);
        if changed || again {
            self.owe_reload();
        }
        self.reload_if_owed().await.map(|_| ())
    }

    /// Whether a file that was only to be judged may still be there.
    #[must_use]
    pub fn owes_access(&self) -> bool {
        self.access_owed.load(Ordering::Acquire)
    }

    /// A file was put right that a running server has not read.
    pub(super) fn owe_reload(&self) {
        self.reload_owed.store(true, Ordering::Release);
    }

    /// Has a running server read its files, if it may not have read the newest. Returns
    /// whether that was so.
    pub(super) async fn reload_if_owed(&self) -> Result<bool> {
        let owed = self.reload_owed.load(Ordering::Acquire);
        // A server that is down reads the files when it starts.
        if owed && self.site.guard.status().await?.postmaster.is_some() {
            // One that has just begun has no handler yet, and would die of the signal.
            if !self.says_it_runs() {
                return Err(Error::NotReady("it is starting".to_string()));
            }
            self.site.guard.signal(SIGHUP).await?;
            self.look_for_pending();
        }
        self.reload_owed.store(false, Ordering::Release);
        Ok(owed)
    }
}
