//! Starts and stops a standby's replication from the primary.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Term;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::durable;
use os::sync::Mutex;
use wal::ScanStart;

use crate::blocking::off_loop;
use crate::config::{Upstream, upstream};
use crate::error::{Error, Result};
use crate::instance::{Instance, WalScanner, poll_since};
use crate::lifecycle::Lifecycle;
use crate::replication::source::{SourceConnector, split_address};
use crate::replication::sync_standbys::SyncStandbys;
use crate::roles::REPLICATION;

/// How long `cut` waits for the walreceivers to exit.
pub const CUT_LIMIT: Duration = Duration::from_secs(5);

/// The maximum delay of the reload that clears a standby's upstream. Until then, the standby keeps retrying
/// its former primary, but has no password.
const RELOAD_DELAY: Duration = Duration::from_millis(250);

/// Connects the standby to a primary and disconnects it.
pub struct Follower {
    pg: Arc<Instance>,
    scanner: Arc<WalScanner>,
    sync: Arc<SyncStandbys>,
    sources: Arc<SourceConnector>,
    lifecycle: Arc<Lifecycle>,
    /// Held while WAL from the archive is put into `pg_wal`.
    feeding: Mutex<()>,
}

impl Follower {
    pub(crate) fn new(sources: Arc<SourceConnector>, lifecycle: Arc<Lifecycle>) -> Self {
        let (pg, scanner, sync) = (lifecycle.pg.clone(), lifecycle.scanner.clone(), lifecycle.sync.clone());
        Self { pg, scanner, sync, sources, lifecycle, feeding: Mutex::default() }
    }

    /// Ensures that this standby can no longer acknowledge commits. Removes the password file first, so that
    /// a walreceiver with an outdated configuration cannot log in; then clears the upstream settings; then
    /// terminates every walreceiver. On PostgreSQL 11 and 12, clearing an upstream stops the server, unless
    /// it is a paused, delayed standby.
    pub async fn cut(&self) -> Result<()> {
        self.pg.remove_credentials(None)?;
        if !self.pg.has_data() {
            return Ok(());
        }
        // Removing the password file stops further WAL segments from being restored from the archive. Wait
        // for the one in progress.
        drop(self.feeding.lock());
        let needs_credential =
            upstream::term_on_disk(&self.pg.site.dir, self.pg.differences()).is_ok_and(|term| term.is_some());
        if !(needs_credential && self.would_lose_pause().await) {
            self.lifecycle.set_upstream(None).await?;
        }
        // An aborted promotion may have left `synchronous_standby_names` empty, which a standby must never
        // have.
        let had_rule = self.sync.write_names(&self.pg.site.dir, None)?;
        if !self.pg.is_running().await? {
            // An operator may have started a standby without the guard.
            if !needs_credential {
                return Ok(());
            }
        } else if needs_credential && !had_rule && self.pg.pid_file_says_ready() && !self.pg.is_receiving() {
            // The stream has ended and cannot reconnect. Defer the reload, because it wakes every backend and
            // the election triggers a reload anyway.
            self.pg.reload_within(RELOAD_DELAY);
        } else {
            // A server that has just exited acknowledges nothing, so the error is harmless.
            let _ = self.pg.reload().await;
        }
        let began = Instant::now();
        let mut quiet = 0;
        loop {
            let receivers = self.pg.walreceivers();
            quiet = if receivers.is_empty() { quiet + 1 } else { 0 };
            // Require two empty checks in a row, because a walreceiver may have just been forked.
            if quiet >= 2 {
                return Ok(());
            }
            for pid in &receivers {
                let _ = kill(Pid::from_raw(*pid), Signal::SIGTERM);
            }
            if let Some(pid) = receivers.first().filter(|_| began.elapsed() > CUT_LIMIT) {
                return Err(Error::WalReceiverStillRunning { pid: pid.unsigned_abs(), limit: CUT_LIMIT });
            }
            poll_since(began).await;
        }
    }

    /// Streams from the primary of `term` at `address`. Starts the server if it is down.
    pub async fn follow(&self, term: Term, address: &str) -> Result<()> {
        let (dir, owner) = (&self.pg.site.dir, self.pg.site.run_as);
        if !self.pg.has_data() {
            return Err(Error::StartFailed("the data directory does not exist".to_string()));
        }
        self.cut_off_torn_record(term).await?;
        let (host, port) = split_address(address)?;
        let (password, link_role, transport) = match self.sources.access_to(address) {
            Some(credentials) => (credentials.password, Some(credentials.source.role), credentials.transport),
            None => (self.pg.site.secrets.shown().replication, None, self.pg.site.transport.clone()),
        };
        let credential = password.passfile_line(link_role.as_deref().unwrap_or(REPLICATION));
        durable::replace_if_changed(&dir.passfile(term), credential.as_bytes(), owner)?;
        self.pg.remove_credentials(Some(term))?;
        let (me, delay_s) = (self.pg.me()?, self.pg.config().delay_s);
        let syncs_slots = link_role.is_none() && self.copies_slots().await;
        let up = Upstream { term, host, port, me, link_role, transport, syncs_slots, delay_s };
        self.lifecycle.set_upstream(Some(&up)).await?;
        if !self.pg.is_running().await? {
            return self.lifecycle.start().await;
        }
        // Reload even if the file is unchanged: the agent that wrote it may have died before reloading.
        self.pg.reload().await
    }

    /// Whether to enable `sync_replication_slots`. It stays off until the server runs with `wal_level =
    /// logical`, because early releases of PostgreSQL 17 would exit.
    async fn copies_slots(&self) -> bool {
        if !self.pg.config().has_copied_slots(self.pg.differences()) {
            return false;
        }
        // If the server is down or starting, it will come up with the configured `wal_level`.
        let Ok(sql) = self.pg.shared_sql().await else { return true };
        sql.value("show its wal_level", "SHOW wal_level").await.ok().is_none_or(|level| level == "logical")
    }

    /// Before the first connection in a term, removes the last WAL record if it is incomplete and continues
    /// into a later segment. Otherwise PostgreSQL would resume streaming at that segment and acknowledge WAL
    /// that has a gap.
    async fn cut_off_torn_record(&self, term: Term) -> Result<()> {
        let known = upstream::term_on_disk(&self.pg.site.dir, self.pg.differences())?;
        if known == Some(term) {
            return Ok(());
        }
        if known.is_some() {
            // Replication from an earlier term is still configured, and must not add WAL during the check.
            self.cut().await?;
        }
        if !self.would_stream_past_gap().await {
            return Ok(());
        }
        self.lifecycle.stop_and_cut_off().await?;
        if self.would_stream_past_gap().await {
            return Err(Error::StartFailed(
                "the WAL ends with an incomplete record that cannot be truncated".to_string(),
            ));
        }
        Ok(())
    }

    async fn would_stream_past_gap(&self) -> bool {
        let replayed = self.scanner.replayed_at_least().await;
        let (pgdata, from) = (self.pg.site.dir.pgdata(), self.scanner.scan_start(replayed));
        let looked = off_loop(move || {
            let look = |from| wal::unfinished::would_stream_past_gap(&pgdata, from);
            Ok(look(from).or_else(|_| look(ScanStart::Redo))?)
        });
        looked.await.unwrap_or_else(|why| {
            // This is expected after a rewind, when the WAL ends before the consistency point.
            tracing::info!(%why, "could not determine whether the WAL ends with an incomplete record");
            false
        })
    }

    /// Resumes WAL replay. A paused server does not connect to a primary.
    pub async fn resume_replay(&self) -> Result<()> {
        self.pg.shared_sql().await?.rows("resume replay", "SELECT pg_wal_replay_resume()").await.map(drop)
    }

    /// Whether this is a paused, delayed standby that would have to be stopped to change its upstream.
    async fn would_lose_pause(&self) -> bool {
        if self.pg.differences().upstream_reloads || self.pg.config().delay_s == 0 {
            return false;
        }
        let Ok(sql) = self.pg.shared_sql().await else { return false };
        let paused = sql.value("report whether replay is paused", "SELECT pg_is_wal_replay_paused()").await;
        paused.is_ok_and(|paused| paused == "t")
    }

    /// Whether the server was told to replicate from the primary of `term`, and has not since been
    /// disconnected by `cut`.
    pub fn follows_in(&self, term: Term) -> bool {
        self.pg.site.dir.passfile(term).exists()
    }

    /// Runs `change` only if the server still follows the primary of `term`. This keeps any action, even a
    /// canceled one, from adding WAL after `cut` has stopped replication.
    pub(crate) fn while_following(&self, term: Term, change: impl FnOnce() -> Result<()>) -> Result<()> {
        let _held = self.feeding.lock();
        if self.follows_in(term) { change() } else { Err(Error::Canceled("the term has ended".to_string())) }
    }

    /// Writes the current replication password to the password file, for the standby's next connection.
    pub async fn renew_credential(&self) -> Result<()> {
        let (dir, secrets) = (self.pg.site.dir.clone(), self.pg.site.secrets.clone());
        let features = self.pg.differences();
        off_loop(move || match upstream::term_on_disk(&dir, features)? {
            Some(term) => overwrite_existing(
                &dir.passfile(term),
                &secrets.shown().replication.passfile_line(REPLICATION),
            ),
            None => Ok(()),
        })
        .await
    }
}

/// Overwrites the password file in place. Never creates it, because a concurrent `cut` may have removed it to
/// stop replication.
fn overwrite_existing(path: &Path, line: &str) -> Result<()> {
    let mut file = match OpenOptions::new().read(true).write(true).open(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(Error::file("open", path))?,
    };
    let mut there = String::new();
    file.read_to_string(&mut there).map_err(Error::file("read", path))?;
    if there == line {
        return Ok(());
    }
    let length = u64::try_from(line.len()).unwrap_or_default();
    let written = file.write_all_at(line.as_bytes(), 0).and_then(|()| file.set_len(length));
    written.and_then(|()| file.sync_all()).map_err(Error::file("write", path))
}
