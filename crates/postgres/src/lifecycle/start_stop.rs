//! Starting, stopping, killing.

use std::path::Path;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use cluster::report::{Progress, ServerReport};
use guard::activity::{Activity, Worker};
use guard::protocol::Start;
use guard::tree;
use os::durable;
use tokio::time::timeout;
use wal::control_file::{ControlFile, DbState};

use crate::command::{ENVIRONMENT, command, run};
use crate::config::include;
use crate::config::parameters::ON_COMMAND_LINE;
use crate::config::{ServerConfig, upstream};
use crate::error::{Error, Result};
use crate::layout::{NodeDir, TRIGGER_FILE};
use crate::perform::Hands;
use crate::secrets::SUPERUSER_FILE;
use crate::wal_end::WalEnd;

/// A start fails when recovery has not advanced for this long.
pub const START_STALL_LIMIT: Duration = Duration::from_secs(60);
/// A standby that has been idle for this long has replayed all the WAL that it has.
const RECOVERY_IDLE: Duration = Duration::from_secs(1);
/// An orderly stop ends in a kill when its checkpoint has not advanced for this long.
pub const STOP_STALL_LIMIT: Duration = Duration::from_secs(10);
/// Longest that a shutdown for a switchover waits until all standbys have it: one
/// that is slow or gone is no reason to stay away.
pub const SENT_LIMIT: Duration = Duration::from_millis(500);
/// A guard that has not killed the server after so long is not waited for: one that
/// runs takes some milliseconds.
pub const GUARD_KILLS: Duration = Duration::from_secs(1);
/// Between two looks at something that is about to change.
pub const LOOK: Duration = Duration::from_millis(4);

const SIGINT: i32 = 2;

/// A file that stays the same for so long is whole: half of one must not be put in its place.
const WRITTEN_AFTER: Duration = Duration::from_millis(100);

impl Hands {
    /// Whether there is a data directory at all.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.site.dir.pgdata().join("PG_VERSION").exists()
    }

    /// Makes a fresh data directory that will only ever start as a standby. It
    /// gets its name when it is whole: one that was left half made is no start.
    ///
    /// # Errors
    /// `DirectoryExists`, `ProgramFailed`, `File`.
    pub async fn initdb(&self) -> Result<()> {
        let (making, pgdata) = (self.site.dir.being_made(), self.site.dir.pgdata());
        let volumes = self.settled_volumes().await?;
        if !self.site.dir.is_vacant() {
            return Err(Error::DirectoryExists(pgdata));
        }
        volumes.clear_staging()?;
        let path = |p: &std::path::Path| p.display().to_string();
        let pwfile = self.site.dir.secrets().join(SUPERUSER_FILE);
        let mut args: Vec<String> =
            ["--auth=scram-sha-256", "--data-checksums", "--encoding=UTF8", "--locale=C.UTF-8"]
                .iter()
                .map(ToString::to_string)
                .collect();
        args.extend(["--username=postgres".into(), "--wal-segsize=4".into()]);
        args.extend(self.site.programs.differences.initdb_quiet.then(|| "--no-instructions".into()));
        args.extend([format!("--pwfile={}", path(&pwfile)), format!("--pgdata={}", path(&making.pgdata()))]);
        args.extend(volumes.waldir_option());
        let program = self.site.programs.path("initdb");
        run("initdb", command(&program, &args, self.site.run_as, self.site.dir.dir())).await?;
        self.prepare_in(&making)?;
        volumes.install()
    }

    /// Writes everything that a start relies on: a standby, cut off, whose
    /// commits nobody can acknowledge (C-9, I10).
    pub(super) fn prepare_directory(&self) -> Result<()> {
        self.prepare_in(&self.site.dir)
    }

    fn prepare_in(&self, dir: &NodeDir) -> Result<()> {
        let owner = self.site.run_as;
        upstream::make_standby(dir, self.site.programs.differences, owner)?;
        super::replica::remove_empty_lost_and_found(&dir.pgdata());
        // One that a killed server never saw would open the next without a term.
        durable::remove(&dir.conf(TRIGGER_FILE))?;
        self.write_names(dir, None)?;
        // What its WAL was written with binds a standby, whatever is agreed.
        let floor = ControlFile::read(&dir.pgdata()).map(|c| c.limits).unwrap_or_default();
        let config = ServerConfig { floor, ..self.config() };
        config.install(dir, self.site.programs.differences, owner)?;
        Ok(())
    }

    /// Starts the server as a standby that streams from nobody.
    ///
    /// # Errors
    /// `StartFailed`, `PortTaken`, `Guard`, `File`.
    pub async fn start_cut(&self) -> Result<()> {
        self.remove_credentials(None)?;
        self.set_upstream(None).await?;
        self.start().await
    }

    pub(super) async fn start(&self) -> Result<()> {
        let started = self.start_and_wait().await;
        if let Err(why) = &started {
            self.set_failure(why.to_string());
        }
        started
    }

    async fn start_and_wait(&self) -> Result<()> {
        drop(self.cutting.lock().await);
        let _held = self.configuring.lock().await;
        if self.site.guard.status().await?.postmaster.is_none() {
            self.check_version()?;
            self.remove_slots_unless_logical()?;
            self.prepare_directory()?;
            let (pgdata, owner) = (self.site.dir.pgdata(), self.site.run_as);
            let restored = crate::blocking::off_loop(move || {
                wal::partial::restore_or_tell(&pgdata, owner);
                Ok(())
            });
            restored.await?;
            if let Err(why) = self.settle_timelines().await {
                // A rewound directory's log ends before the point at which it is consistent
                // until the rest has been streamed; the server itself judges what is there.
                tracing::info!(%why, "the end of the log can't be told before this start");
            }
            self.forget_still();
            self.remember(&ServerReport::default());
            let port = self.config().port;
            tree::remove_stale_socket(&self.site.dir.pgdata(), self.site.dir.sockets(), port);
            let pgdata = self.site.dir.pgdata().display().to_string();
            let mut argv =
                vec![self.site.programs.path("postgres").display().to_string(), "-D".into(), pgdata];
            argv.extend(ON_COMMAND_LINE.iter().flat_map(|(k, v)| ["-c".to_string(), format!("{k}={v}")]));
            let env = ENVIRONMENT.iter().map(|(k, v)| ((*k).to_string(), (*v).to_string())).collect();
            let (log, run_as) = (self.site.log.clone(), self.site.run_as);
            self.site.guard.start(Start { argv, env, log, run_as }).await?;
        }
        self.wait_ready().await
    }

    pub(super) fn check_version(&self) -> Result<()> {
        let pgdata = self.site.dir.pgdata();
        let found = durable::text_if_there(&pgdata.join("PG_VERSION"))?.trim().to_string();
        let programs = self.site.programs.version.major();
        if found == programs.to_string() {
            Ok(())
        } else {
            Err(Error::WrongMajor { pgdata, found, programs })
        }
    }

    /// Waits until the server accepts connections, or has replayed all of its WAL without doing so.
    /// A standby accepts none until it has a complete snapshot of the primary's transactions, which
    /// may take WAL from the next primary, or its own promotion.
    async fn wait_ready(&self) -> Result<()> {
        let pgdata = self.site.dir.pgdata();
        let (began, mut startup) = (Instant::now(), Activity::of(Worker::Startup));
        loop {
            match self.sql().await {
                // A server that refuses our login is running.
                Ok(_) | Err(Error::Sql { .. }) if self.says_it_runs() => return Ok(()),
                Ok(_) | Err(_) => {}
            }
            if self.site.guard.status().await?.postmaster.is_none() {
                return Err(self.start_failure());
            }
            let idle = startup.idle_time(&pgdata);
            let follows = |control: ControlFile| {
                control.state == DbState::InArchiveRecovery
                    && startup.segment_start(control.segment_bytes).is_some()
            };
            if idle >= RECOVERY_IDLE && ControlFile::read(&pgdata).is_ok_and(follows) {
                return Ok(());
            }
            if idle >= START_STALL_LIMIT {
                return Err(Error::Hung { what: "advance in its recovery", limit: START_STALL_LIMIT });
            }
            // Each refused login forks a backend and writes a line to the server's log.
            tokio::time::sleep((began.elapsed() / 20).clamp(LOOK * 3, LOOK * 50)).await;
        }
    }

    /// Kills everything of the server; returns when nothing is left. The
    /// directory is made to start as a standby at once: a crash may come next.
    ///
    /// A guard that stands still (it was stopped, or waits for a disk) is not waited for:
    /// what must not acknowledge any more is killed without it.
    ///
    /// # Errors
    /// `Guard`, `File`.
    pub async fn kill_tree(&self) -> Result<()> {
        self.forget_still();
        match timeout(GUARD_KILLS, self.site.guard.kill_tree()).await {
            Ok(killed) => killed?,
            Err(_) => self.kill_without_guard().await?,
        }
        // A directory of another major is left alone: 12 would not start with the file of 11.
        if self.has_data() && self.check_version().is_ok() {
            upstream::make_standby(&self.site.dir, self.site.programs.differences, self.site.run_as)?;
        }
        Ok(())
    }

    async fn kill_without_guard(&self) -> Result<()> {
        let pgdata = self.site.dir.pgdata();
        let killing = tokio::task::spawn_blocking(move || tree::kill_all(&pgdata));
        let gone = killing.await.unwrap_or(false);
        tracing::warn!(gone, "the guard does not answer: the server was killed without it");
        if gone {
            return Ok(());
        }
        let why =
            format!("it does not answer, and after {:?} something of the server was left", tree::KILL_LIMIT);
        Err(Error::Guard { deed: "kill the server", why })
    }

    /// Stops the server in order, or kills it when its shutdown stops advancing.
    ///
    /// # Errors
    /// `Guard`, `File`.
    pub async fn stop(&self) -> Result<()> {
        if self.site.guard.status().await?.postmaster.is_some() {
            // One that ended meanwhile needs no signal.
            let _ = self.site.guard.signal(SIGINT).await;
            let (pgdata, mut checkpointer) = (self.site.dir.pgdata(), Activity::of(Worker::Checkpointer));
            while checkpointer.idle_time(&pgdata) < STOP_STALL_LIMIT
                && self.site.guard.status().await?.postmaster.is_some()
            {
                tokio::time::sleep(LOOK).await;
            }
        }
        self.kill_tree().await
    }

    /// Stops the server in order if `pid` is still its postmaster: whoever asks twice stops it
    /// once. What it has in memory is written first, while it still serves.
    ///
    /// # Errors
    /// `Guard`, `File`.
    pub async fn stop_that(&self, pid: u32, tell: impl Fn(Progress)) -> Result<()> {
        let runs = self.site.guard.status().await?.postmaster;
        if runs.is_none_or(|p| p.unsigned_abs() != pid) {
            return Ok(());
        }
        if let Err(why) = self.prepare(tell).await {
            tracing::info!(%why, "it is stopped without a checkpoint before");
        }
        let uncopied: Vec<_> = self.uncopied().values().flatten().cloned().collect();
        self.stop().await?;
        if let Err(why) = self.place_slot_copies(&uncopied).await {
            tracing::warn!(%why, "it is started without new copies of logical slots");
        }
        Ok(())
    }

    /// P1 of a switchover: a fast shutdown, watched by the control file and not
    /// by the postmaster's end, which waits for archiver and logger too. `None`
    /// when the shutdown checkpoint did not advance for `stall_limit` and the tree was killed.
    ///
    /// # Errors
    /// `Guard`, `File`.
    pub async fn shut_down_for_handover(&self, stall_limit: Duration) -> Result<Option<WalEnd>> {
        self.site.guard.signal(SIGINT).await?;
        let (pgdata, mut checkpointer) = (self.site.dir.pgdata(), Activity::of(Worker::Checkpointer));
        let mut clean = None;
        while clean.is_none() && checkpointer.idle_time(&pgdata) < stall_limit {
            tokio::time::sleep(LOOK).await;
            // A control file that is being rewritten is looked at again.
            clean = wal::clean_shutdown(&pgdata).ok().flatten();
        }
        // Walsenders send the shutdown checkpoint after the control file has it, and
        // leave when it was flushed (PostgreSQL's walsender.c, WalSndDone).
        let sent = Instant::now();
        while sent.elapsed() < SENT_LIMIT && !self.titled("walsender").is_empty() {
            tokio::time::sleep(LOOK).await;
        }
        self.kill_tree().await?;
        Ok(clean.map(|c| WalEnd {
            replay: c.wal.end,
            end: c.wal.end,
            last_start: c.wal.record.start,
            lineage: c.wal.lineage,
        }))
    }

    /// Takes back what ALTER SYSTEM or `postgresql.conf` has set of ours, and has a
    /// running server read its settings again. Returns whether there was anything to
    /// do, also when only the reload was missing.
    ///
    /// # Errors
    /// `File`, `Guard`, `NotReady` while the server starts: the next look does what is left.
    pub async fn take_back_overrides(&self) -> Result<bool> {
        if include::strip_overrides(&self.site.dir, self.site.run_as)? {
            self.owe_reload();
        }
        let stripped = self.reload_if_owed().await?;
        self.keep_last_word().await?;
        Ok(self.reload_if_owed().await? || stripped)
    }

    /// A server that is down gets it with its start, and its directory may be half made.
    async fn keep_last_word(&self) -> Result<()> {
        let Some(text) = include::overruling(&self.site.dir)? else { return Ok(()) };
        tokio::time::sleep(WRITTEN_AFTER).await;
        let busy = || Error::NotReady("its settings are being written".to_string());
        let _held = self.configuring.try_lock().map_err(|_| busy())?;
        if self.site.guard.status().await?.postmaster.is_none() {
            return Ok(());
        }
        if include::overruling(&self.site.dir)? != Some(text) {
            return Err(busy());
        }
        tracing::warn!("postgresql.conf overrode settings of ours; our include is its last line again");
        include::include_ours_last(&self.site.dir, self.site.run_as)?;
        self.owe_reload();
        Ok(())
    }

    /// The last line of `postmaster.pid`, which the postmaster writes once its handlers
    /// are there (PM_STATUS_READY and PM_STATUS_STANDBY of miscadmin.h).
    pub(super) fn says_it_runs(&self) -> bool {
        let text = std::fs::read_to_string(self.site.dir.pgdata().join("postmaster.pid"));
        let status = text.unwrap_or_default().lines().nth(7).unwrap_or_default().trim().to_string();
        matches!(status.as_str(), "ready" | "standby")
    }

    pub(super) fn forget_still(&self) {
        *self.still.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Removes a directory and everything below; one that is not there is gone already.
pub(super) fn remove_tree(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::file("remove", path)(e)),
        Ok(()) | Err(_) => Ok(()),
    }
}
