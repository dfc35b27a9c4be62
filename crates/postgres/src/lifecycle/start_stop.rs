//! Starts, stops and kills the server.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use cluster::epoch::Purpose;
use cluster::report::{Progress, ServerReport};
use cluster::{Lineage, Lsn, MemberId};
use guard::activity::shutdown::ShutdownWatch;
use guard::activity::{Activity, Worker};
use guard::protocol::StartRequest;
use guard::tree;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::{RunAs, durable};
use tokio::time::timeout;
use wal::control_file::{ControlFile, DbState};
use wal::fetch::StagedWal;
use wal::{WalPosition, timelines};

use crate::blocking::off_loop;
use crate::command::environment;
use crate::config::{ServerConfig, Upstream, upstream};
use crate::error::{Error, Result};
use crate::instance::{FailureTracker, Frozen, Instance, LastSeen, POLL, WalScanner, poll_since};
use crate::layout::{NodeDir, TRIGGER_FILE, remove_empty_lost_and_found};
use crate::replication::consumers::{CONFIRMATION_LIMIT, Walsenders, is_walsender};
use crate::replication::slot_copies::SlotCopies;
use crate::replication::sync_standbys::SyncStandbys;
use crate::settings::ConfigManager;

/// A start fails when recovery has not advanced for this long.
pub const START_STALL_LIMIT: Duration = Duration::from_secs(60);
/// A standby that has been idle for this long has replayed all the WAL that it has.
const RECOVERY_IDLE: Duration = Duration::from_secs(1);
/// During a fast shutdown, the server is killed if its checkpoint makes no progress for this long.
pub const STOP_STALL_LIMIT: Duration = Duration::from_secs(10);
/// How long a switchover waits for all standbys to receive the shutdown checkpoint. A slow or failed standby
/// must not prolong the downtime.
pub const SENT_LIMIT: Duration = Duration::from_millis(500);
/// A major upgrade waits longer, because a standby that misses any WAL cannot keep its data files.
const UPGRADE_SENT_LIMIT: Duration = Duration::from_secs(3);
/// How long the agent waits for the guard to kill the server before doing so itself. A responsive guard needs
/// a few milliseconds.
pub const GUARD_KILL_TIMEOUT: Duration = Duration::from_secs(1);
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

const SIGINT: i32 = 2;

/// Starts and stops the server, and guards its files while it is down.
pub struct Lifecycle {
    pub(crate) pg: Arc<Instance>,
    failures: Arc<FailureTracker>,
    last_seen: Arc<LastSeen>,
    pub(crate) scanner: Arc<WalScanner>,
    pub(super) settings: Arc<ConfigManager>,
    pub(super) sync: Arc<SyncStandbys>,
    slot_copies: Arc<SlotCopies>,
    /// Held while a stopped server's files are being changed, even if the action that changes them was
    /// canceled. It prevents starting the server or replacing the directory meanwhile.
    data_dir: Arc<tokio::sync::Mutex<()>>,
    /// The term before whose promotion moving sessions will reconnect.
    pub(super) returning_sessions: os::sync::Mutex<Option<(cluster::Term, MovingSessions)>>,
}

/// The sessions that proxies are moving away from the primary.
#[derive(Clone, Copy, Debug)]
pub struct MovingSessions {
    pub(super) count: usize,
    /// Every transaction before this one had ended when the sessions received their last notifications.
    pub(super) oldest_xid: u32,
}

impl Lifecycle {
    pub(crate) fn new(
        pg: Arc<Instance>,
        failures: Arc<FailureTracker>,
        last_seen: Arc<LastSeen>,
        scanner: Arc<WalScanner>,
        settings: Arc<ConfigManager>,
        sync: Arc<SyncStandbys>,
        slot_copies: Arc<SlotCopies>,
    ) -> Self {
        let (data_dir, returning_sessions) = Default::default();
        Self { pg, failures, last_seen, scanner, settings, sync, slot_copies, data_dir, returning_sessions }
    }

    /// Configures the directory to start as a standby, with a `synchronous_standby_names` that blocks all
    /// commits.
    pub(crate) fn prepare_directory(&self, dir: &NodeDir) -> Result<()> {
        let owner = self.pg.site.run_as;
        upstream::make_standby(dir, self.pg.differences(), owner)?;
        remove_empty_lost_and_found(&dir.pgdata());
        // A trigger file left by a killed server would promote the next one without an election.
        durable::remove(&dir.conf(TRIGGER_FILE))?;
        self.sync.write_names(dir, None)?;
        // On a standby, `max_connections` and similar parameters must be at least the values that its WAL was
        // written with, regardless of the cluster's settings.
        let floor = ControlFile::read(&dir.pgdata()).map(|c| c.limits).unwrap_or_default();
        let config = ServerConfig { floor, ..self.pg.config() };
        config.install(dir, self.pg.differences(), owner)?;
        Ok(())
    }

    /// Starts the server as a standby without an upstream.
    pub async fn start_without_upstream(&self) -> Result<()> {
        self.pg.remove_credentials(None)?;
        self.set_upstream(None).await?;
        self.start().await
    }

    pub(crate) async fn start(&self) -> Result<()> {
        let started = self.start_and_wait().await;
        if let Err(why) = &started {
            self.failures.set_failure(why.to_string());
        }
        started
    }

    async fn start_and_wait(&self) -> Result<()> {
        self.wait_for_data_dir().await;
        let _held = self.settings.lock_files().await;
        if !self.pg.is_running().await? {
            Frozen::read(&self.pg.site.dir)?.map_or(Ok(()), |_| Err(Frozen::refusal()))?;
            self.pg.check_version()?;
            // A fenced server may still hold its memory and its port.
            self.pg.site.guard.kill_tree().await?;
            self.slot_copies.remove_slots_unless_logical()?;
            self.slot_copies.remove_abandoned_slots()?;
            self.prepare_directory(&self.pg.site.dir)?;
            let (pgdata, owner) = (self.pg.site.dir.pgdata(), self.pg.site.run_as);
            let restored = off_loop(move || {
                wal::partial::restore_or_log(&pgdata, owner);
                Ok(())
            });
            restored.await?;
            if let Err(why) = self.settle_timelines().await {
                // After a rewind, the WAL ends before the consistency point until the rest is streamed. Let
                // PostgreSQL decide whether it can start.
                tracing::info!(%why, "could not determine the end of WAL before startup");
            }
            self.scanner.forget_stopped_end();
            self.last_seen.remember(&ServerReport::default());
            let port = self.pg.config().port;
            tree::remove_stale_socket(&self.pg.site.dir.pgdata(), self.pg.site.dir.sockets(), port);
            let pgdata = self.pg.site.dir.pgdata().display().to_string();
            let mut argv =
                vec![self.pg.site.programs.path("postgres").display().to_string(), "-D".into(), pgdata];
            argv.extend(self.pg.config().command_line());
            let mut env = environment();
            env.push(("PG_OOM_ADJUST_FILE".into(), "/proc/self/oom_score_adj".into()));
            let (log, run_as) = (self.pg.site.log.clone(), self.pg.site.run_as);
            self.pg
                .site
                .guard
                .start(StartRequest { argv, env, log, run_as, groups: crate::command::groups(run_as) })
                .await?;
        }
        self.wait_ready().await
    }

    /// Waits until the server accepts connections or has replayed all of its WAL. A standby refuses
    /// connections until it has a complete snapshot of the primary's transactions, so it can remain closed
    /// until it streams from the next primary or is promoted.
    async fn wait_ready(&self) -> Result<()> {
        let pgdata = self.pg.site.dir.pgdata();
        let (began, mut startup) = (Instant::now(), Activity::of(Worker::Startup));
        loop {
            // A rejected login also shows that the server is up.
            if self.pg.pid_file_says_ready() && matches!(self.pg.sql().await, Ok(_) | Err(Error::Sql { .. }))
            {
                return Ok(());
            }
            if !self.pg.is_running().await? {
                return Err(self.failures.start_failure());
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
                return Err(Error::Hung { what: "make progress with recovery", limit: START_STALL_LIMIT });
            }
            tokio::time::sleep((began.elapsed() / 20).clamp(POLL * 3, POLL * 50)).await;
        }
    }

    /// Kills all server processes and waits until they are gone. Then marks the directory as a standby at
    /// once, because the host may crash next.
    ///
    /// If the guard is frozen or blocked on a disk, kills the processes directly: they must stop
    /// acknowledging commits.
    pub async fn kill_tree(&self) -> Result<()> {
        self.kill_by(self.pg.site.guard.kill_tree()).await
    }

    /// As `kill_tree`, but returns once no process can run again, without waiting for their memory to be freed.
    pub async fn fence(&self) -> Result<()> {
        self.kill_by(self.pg.site.guard.fence()).await
    }

    async fn kill_by(
        &self,
        request: impl Future<Output = std::result::Result<(), guard::client::Error>>,
    ) -> Result<()> {
        self.scanner.forget_stopped_end();
        match timeout(GUARD_KILL_TIMEOUT, request).await {
            Ok(killed) => killed?,
            Err(_) => self.kill_without_guard().await?,
        }
        // Stop reusing the shared SQL connection. It may still look open, because the last backend to exit
        // keeps its socket while it frees the shared buffers.
        *self.pg.shared.lock() = Weak::new();
        // Leave a directory of another major version alone: PostgreSQL 12 refuses to start with a
        // `recovery.conf`.
        if self.pg.has_data() && self.pg.check_version().is_ok() {
            upstream::make_standby(&self.pg.site.dir, self.pg.differences(), self.pg.site.run_as)?;
        }
        Ok(())
    }

    async fn kill_without_guard(&self) -> Result<()> {
        let pgdata = self.pg.site.dir.pgdata();
        let killing = tokio::task::spawn_blocking(move || tree::kill_all(&pgdata));
        let gone = killing.await.unwrap_or(false);
        tracing::warn!(gone, "the guard is not responding; the agent killed PostgreSQL directly");
        if gone {
            return Ok(());
        }
        let why =
            format!("the guard is not responding, and server processes remain after {:?}", tree::KILL_LIMIT);
        Err(Error::Guard { request: "kill the server", why })
    }

    /// Performs a fast shutdown, and kills the server if the shutdown stalls.
    pub async fn stop(&self) -> Result<()> {
        if self.pg.is_running().await? {
            // The server may have just exited.
            let _ = self.pg.site.guard.signal(SIGINT).await;
            let (pgdata, mut watch) = (self.pg.site.dir.pgdata(), ShutdownWatch::new(STOP_STALL_LIMIT));
            let mut woken = Instant::now();
            while !has_stalled(&mut watch, &pgdata) && self.pg.is_running().await? {
                tokio::time::sleep(POLL).await;
                if !self.pg.differences().upstream_reloads && woken.elapsed() >= WAKE_INTERVAL {
                    self.wake_startup_process();
                    woken = Instant::now();
                }
            }
        }
        self.kill_tree().await
    }

    /// In old releases such as 12.3, a startup process that is about to retry streaming overlooks a shutdown
    /// request for 5 s. Before PostgreSQL 13, every election waits for such a shutdown.
    fn wake_startup_process(&self) {
        for pid in self.pg.processes_titled(": startup ") {
            let _ = kill(Pid::from_raw(pid), Signal::SIGHUP);
        }
    }

    /// Stops the server only if `pid` is still its postmaster, so a repeated request is harmless. Runs
    /// checkpoints first, while the server still serves clients.
    pub async fn stop_if_postmaster(&self, pid: u32, report_progress: impl Fn(Progress)) -> Result<()> {
        let runs = self.pg.site.guard.status().await?.postmaster;
        if runs.is_none_or(|p| p.unsigned_abs() != pid) {
            return Ok(());
        }
        if let Err(why) = self.pg.prepare(report_progress).await {
            tracing::info!(%why, "stopping PostgreSQL without a preliminary checkpoint");
        }
        let uncopied = self.slot_copies.ready_to_place();
        self.stop().await?;
        if let Err(why) = self.slot_copies.place_slot_copies(&uncopied).await {
            tracing::warn!(%why, "could not copy logical slots; starting PostgreSQL without them");
        }
        Ok(())
    }

    /// Performs the fast shutdown of a switchover or a cutover. Watches the control file, because the postmaster also
    /// waits for the archiver and the logger. Returns `None` if the shutdown checkpoint stalled for
    /// `stall_limit` and the server was killed.
    ///
    /// The `successors` get `catch_up_limit` longer than other standbys to receive the last WAL.
    pub async fn shut_down_for_handover(
        &self,
        stall_limit: Duration,
        cutover: Option<&Purpose>,
        successors: &[MemberId],
        catch_up_limit: Duration,
    ) -> Result<Option<WalPosition>> {
        let is_upgrade = cutover.is_some_and(Purpose::is_upgrade);
        let senders = match cutover {
            Some(_) => Walsenders::find(&self.pg, successors).await?,
            // A switchover must also get away from a server that no longer answers.
            None => match tokio::time::timeout(SENT_LIMIT, Walsenders::find(&self.pg, successors)).await {
                Ok(Ok(senders)) => senders,
                Ok(Err(_)) | Err(_) => Walsenders::default(),
            },
        };
        self.pg.site.guard.signal(SIGINT).await?;
        let _refusal = self.pg.refuse_logins();
        let patience = match cutover {
            Some(Purpose::Upgrade(_)) => CONFIRMATION_LIMIT,
            // A restore discards the changes that the consumers have yet to confirm.
            Some(Purpose::Restore(_)) => Duration::ZERO,
            None => stall_limit,
        };
        senders.end_logical_after(patience).await;
        let (pgdata, mut watch) = (self.pg.site.dir.pgdata(), ShutdownWatch::new(stall_limit));
        let (began, walsenders, mut clean) = (Instant::now(), self.pg.processes_titled("walsender"), None);
        while clean.is_none() && !has_stalled(&mut watch, &pgdata) {
            poll_since(began).await;
            // A read can fail while the control file is being rewritten, so it is retried.
            clean = wal::clean_shutdown(&pgdata).ok().flatten();
        }
        // Walsenders send the shutdown checkpoint after the control file records it, and exit once the
        // standby has flushed it (`WalSndDone` in walsender.c).
        let (sent, limit) = (Instant::now(), if is_upgrade { UPGRADE_SENT_LIMIT } else { SENT_LIMIT });
        while sent.elapsed() < limit && walsenders.iter().any(is_walsender) {
            poll_since(sent).await;
        }
        while clean.is_some()
            && sent.elapsed() < limit + catch_up_limit
            && senders.of_successors.iter().any(is_walsender)
        {
            poll_since(sent).await;
        }
        self.fence().await?;
        Ok(clean.map(|c| WalPosition {
            replay: c.wal.end,
            end: c.wal.end,
            last_start: c.wal.record.start,
            lineage: c.wal.lineage,
        }))
    }

    /// Writes the upstream, or clears it for `None`. A server that cannot reload it is stopped *before* the
    /// file changes. The file therefore always describes the running server, even after an agent crash, and a
    /// repeated call stops nothing.
    pub(crate) async fn set_upstream(&self, to: Option<&Upstream>) -> Result<()> {
        let (dir, features) = (&self.pg.site.dir, self.pg.differences());
        if !features.upstream_reloads && !upstream::is_on_disk(dir, to, features)? {
            self.stop().await?;
        }
        upstream::write(dir, to, features, self.pg.site.run_as).map(drop)
    }

    /// Stops a standby that cannot switch to the new primary, and removes the incomplete record that it is
    /// waiting for. The next start discards the timelines from which it has no WAL.
    pub async fn stop_and_cut_off(&self) -> Result<()> {
        self.stop().await?;
        let pgdata = self.pg.site.dir.pgdata();
        let keep = self.pg.site.dir.lost().join("unfinished");
        let cut = self.change_data_dir(move || {
            if tree::is_alive(&pgdata) {
                return Err(Error::Orphans { count: tree::pids(&pgdata).len(), pgdata });
            }
            Ok(wal::unfinished::cut_off(&pgdata, &keep)?)
        });
        match cut.await {
            Ok(true) => tracing::warn!("truncated the WAL after the last complete record"),
            Ok(false) => {}
            // Let PostgreSQL decide whether it can use the WAL as it is.
            Err(why) => tracing::warn!(%why, "could not truncate the WAL after the last complete record"),
        }
        Ok(())
    }

    /// Installs fetched WAL in `pg_wal`, up to the given LSN in the given timeline history. Even if the
    /// caller is canceled, nothing starts the server or replaces the directory until this finishes.
    pub async fn put_in_place(&self, staged: StagedWal, lineage: Lineage, to: Lsn) -> Result<()> {
        let is_damaged = self.scanner.damage().is_some();
        let scanner = self.scanner.clone();
        self.change_data_dir(move || {
            if is_damaged {
                staged.keep_local_tail(to)?;
            }
            let installed = staged.finish(&lineage, to);
            // Clear the cached end of WAL even after a failure, because some segments may have been installed.
            scanner.forget_stopped_end();
            Ok(installed?)
        })
        .await
    }

    /// Adjusts the history files so that the latest timeline is the one on which the WAL ends. The server
    /// must be down.
    async fn settle_timelines(&self) -> Result<()> {
        let (pgdata, owner) = (self.pg.site.dir.pgdata(), self.pg.site.run_as);
        let scan = self.scanner.wal_end_from(None).await;
        // A newer timeline may have records beyond the damage.
        let is_damaged = self.scanner.damage().is_some();
        off_loop(move || {
            let pg_wal = pgdata.join("pg_wal");
            let settled =
                if is_damaged { Ok(()) } else { scan.and_then(|s| keep_only(&pgdata, &s.lineage, owner)) };
            timelines::remove_dangling(&pg_wal)?;
            settled
        })
        .await
    }

    /// Ensures that a promoted server next starts as a standby, even if it is started by hand.
    pub fn start_as_standby_next(&self) -> Result<()> {
        upstream::make_standby_again(&self.pg.site.dir, self.pg.differences(), self.pg.site.run_as)
    }

    pub(crate) async fn check_running(&self) -> Result<()> {
        self.pg.site.guard.status().await?.postmaster.map(drop).ok_or_else(|| self.failures.start_failure())
    }

    /// Runs `change` to its end even if the action is cancelled. Until then the server is not started and its
    /// directory is not replaced.
    pub(crate) async fn change_data_dir<T: Send + 'static>(
        &self,
        change: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let held = self.data_dir.clone().lock_owned().await;
        off_loop(move || {
            let _held = held;
            change()
        })
        .await
    }

    /// Waits until a change to the files that is under way has ended.
    pub(crate) async fn wait_for_data_dir(&self) {
        drop(self.data_dir.lock().await);
    }
}

fn has_stalled(watch: &mut ShutdownWatch, pgdata: &Path) -> bool {
    let stall = watch.stall(pgdata);
    stall.inspect(|why| tracing::warn!(%why, "PostgreSQL shutdown has stalled: killing the server")).is_some()
}

/// Writes the missing timeline history files of `lineage`, and removes those of newer timelines.
pub(super) fn keep_only(pgdata: &Path, lineage: &Lineage, owner: RunAs) -> Result<()> {
    let (control, pg_wal) = (ControlFile::read(pgdata)?, pgdata.join("pg_wal"));
    timelines::complete(&pg_wal, lineage, lineage.timeline, owner)?;
    if !timelines::has_strays(&pg_wal, lineage.timeline)? {
        return Ok(());
    }
    wal::half_streamed::set_aside(pgdata)?;
    let newest = lineage.timeline.max(control.timeline).max(control.min_recovery_timeline);
    let removed = timelines::forget_newer(&pg_wal, newest)?;
    tracing::warn!(removed, "removed the history files of timelines that have no WAL records");
    Ok(())
}
