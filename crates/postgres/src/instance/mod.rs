//! The handle on the local PostgreSQL instance, and the facts about it that several layers share.

mod failure;
mod frozen;
mod high_water;
mod last_seen;
mod segment_switch;
mod wal_scan;

use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use cluster::report::Progress;
use cluster::{Lineage, Lsn, MemberId, Term, Timeline};
use guard::activity::{Activity, Worker};
use guard::client::Client;
use guard::tree;
use nix::sys::signal::Signal;
use os::sync::Mutex;
use os::{RunAs, durable};
use tokio::time::timeout;
use wal::control_file::ControlFile;
use wal::history;

use crate::command::command;
use crate::config::{Archiving, ServerConfig, StandbyMinimums, Transport, include};
use crate::error::{Error, Result};
use crate::layout::{NodeDir, term_of_passfile};
use crate::programs::selected::SelectedPrograms;
use crate::secrets::Keyring;
use crate::sql::SqlConnection;
use cluster::postgres_version::VersionFeatures;

pub use failure::FailureTracker;
pub use frozen::{Frozen, Retraction};
pub use last_seen::LastSeen;
pub(crate) use wal_scan::StoppedEnd;
pub use wal_scan::WalScanner;

/// The polling interval for short waits.
pub const POLL: Duration = Duration::from_millis(4);
/// Work that has not advanced for this long is no longer reported as under way.
pub const PROGRESS_EXPIRES: Duration = Duration::from_secs(3);
/// A checkpoint is given up when the checkpointer has not advanced for this long.
const CHECKPOINT_STALL_LIMIT: Duration = Duration::from_secs(60);
/// The interval between progress reports of a checkpoint.
const CHECKPOINT_POLL: Duration = Duration::from_millis(500);

/// Sleeps for one polling interval. The interval starts short, because clients are waiting, and grows with
/// the time since `began`, up to `POLL`.
pub async fn poll_since(began: Instant) {
    tokio::time::sleep((began.elapsed() / 64).clamp(POLL / 8, POLL)).await;
}

/// The paths, programs and credentials needed to run the local server.
pub struct ServerEnvironment {
    pub dir: NodeDir,
    pub programs: SelectedPrograms,
    pub run_as: RunAs,
    pub secrets: Keyring,
    /// How standbys and clones connect to the primary.
    pub transport: Transport,
    /// The guard starts and kills the postmaster.
    pub guard: Client,
    /// The file that receives the server's stderr.
    pub log: PathBuf,
}

/// The server's files, processes and configuration, and SQL connections to it.
pub struct Instance {
    /// The paths, programs and credentials needed to run the server.
    pub site: ServerEnvironment,
    /// The connection that is kept for maintaining slots and roles. The probe has its own, because a
    /// server that is slow to create a slot would otherwise seem to hang.
    pub(crate) maintenance: tokio::sync::Mutex<Option<SqlConnection>>,
    /// The probe's connection, while its queries succeed.
    pub(crate) shared: Mutex<Weak<SqlConnection>>,
    /// The running server's hot standby limits, such as `max_connections`, as last read.
    pub(crate) running_limits: Mutex<Option<StandbyMinimums>>,
    /// Is alive while the result of `refuse_logins` is.
    login_refusal: Mutex<Weak<()>>,
    /// Is read-locked around the agent's routine commits, and write-locked while a switchover moves sessions.
    /// A proxy cannot tell such a commit from a notification that its listener has missed.
    pub(crate) own_commits: Arc<tokio::sync::RwLock<()>>,
    /// How many reloads have been signaled.
    reloads: AtomicU64,
    config: Mutex<ServerConfig>,
    me: Mutex<Option<MemberId>>,
}

impl Instance {
    pub(crate) fn new(site: ServerEnvironment, config: ServerConfig) -> Self {
        Self {
            site,
            maintenance: tokio::sync::Mutex::default(),
            running_limits: Mutex::default(),
            shared: Mutex::default(),
            login_refusal: Mutex::default(),
            own_commits: Arc::default(),
            reloads: AtomicU64::new(0),
            config: Mutex::new(config),
            me: Mutex::default(),
        }
    }

    pub fn set_member(&self, me: Option<MemberId>) {
        *self.me.lock() = me;
    }

    /// Takes effect at the next start or reload.
    pub fn set_config(&self, config: ServerConfig) {
        *self.config.lock() = config;
    }

    /// The desired configuration, which the running server may not have yet.
    pub fn config(&self) -> ServerConfig {
        self.config.lock().clone()
    }

    /// Whether the server's next start has `wal_level = logical`, from the cluster's settings or ALTER SYSTEM.
    pub fn is_logical(&self) -> Result<bool> {
        let altered = include::altered_value(&self.site.dir, "wal_level")?;
        Ok(altered
            .map_or_else(|| self.config.lock().is_logical(), |level| level.eq_ignore_ascii_case("logical")))
    }

    pub(crate) fn me(&self) -> Result<MemberId> {
        let me = self.me.lock().clone();
        me.ok_or_else(|| Error::Canceled("this host is not a cluster member yet".to_string()))
    }

    /// Whether `command` is the one that archives to the backup repository.
    pub(crate) fn is_repository_command(&self, command: &str) -> bool {
        matches!(&self.config.lock().archiving, Archiving::Command(ours) if ours == command)
    }

    pub(crate) fn port(&self) -> u16 {
        self.config.lock().port
    }

    pub(crate) async fn sql(&self) -> Result<SqlConnection> {
        if self.login_refusal.lock().strong_count() > 0 {
            return Err(Error::NotReady("the database system is shutting down".to_string()));
        }
        SqlConnection::connect(&self.site.dir, self.port()).await
    }

    /// Makes `sql` fail at once until the result is dropped. A postmaster that shuts down starts a process for
    /// each login that it refuses, which delays the shutdown.
    #[must_use]
    pub(crate) fn refuse_logins(&self) -> Arc<()> {
        let refusal = Arc::new(());
        *self.login_refusal.lock() = Arc::downgrade(&refusal);
        refusal
    }

    /// Reuses the probe's connection if it is open, because a login takes longer than most steps of a
    /// failover. Otherwise opens a new one. Use it only for single statements that return at once and leave
    /// the session unchanged.
    pub(crate) async fn shared_sql(&self) -> Result<Arc<SqlConnection>> {
        let shared = self.shared.lock().upgrade();
        match shared.filter(|sql| !sql.is_closed()) {
            Some(sql) => Ok(sql),
            None => self.sql().await.map(Arc::new),
        }
    }

    /// Whether the guard reports a running postmaster.
    pub(crate) async fn is_running(&self) -> Result<bool> {
        Ok(self.site.guard.status().await?.postmaster.is_some())
    }

    pub(crate) async fn reload(&self) -> Result<()> {
        self.site.guard.signal(Signal::SIGHUP as i32).await?;
        self.reloads.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Reloads the configuration after `delay`, unless another reload happens first.
    pub(crate) fn reload_within(self: &Arc<Self>, delay: Duration) {
        let (pg, before) = (self.clone(), self.reloads.load(Ordering::Relaxed));
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            // A server that is down or starting reads the files anyway.
            if pg.reloads.load(Ordering::Relaxed) == before && pg.pid_file_says_ready() {
                let _ = pg.reload().await;
            }
        });
    }

    /// Whether the title of a walreceiver says that it has received WAL.
    pub(crate) fn is_receiving(&self) -> bool {
        let titles = self.walreceivers().into_iter().filter_map(guard::activity::title);
        titles.into_iter().any(|title| title.contains(" streaming "))
    }

    pub(crate) fn newest_lineage(&self, timeline: Timeline) -> Result<Lineage> {
        let pg_wal = self.site.dir.pgdata().join("pg_wal");
        let timeline = if timeline == Timeline(0) {
            ControlFile::read(&self.site.dir.pgdata())
                .map_or(Timeline(0), |c| c.timeline.max(c.min_recovery_timeline))
        } else {
            timeline
        };
        Ok(history::lineage(&pg_wal, timeline)?)
    }

    /// The timeline history according to the control file and the history files.
    pub fn lineage(&self) -> Lineage {
        self.newest_lineage(Timeline(0)).unwrap_or_default()
    }

    pub(crate) async fn replayed(&self) -> Result<Lsn> {
        let sql = self.shared_sql().await?;
        let lsn = sql.value("report its replay position", "SELECT pg_last_wal_replay_lsn()").await?;
        lsn.parse().map_err(|_| Error::BadAnswer(format!("invalid LSN '{lsn}'")))
    }

    /// When the last commit that this standby has replayed since its start was made, in Unix milliseconds.
    pub async fn last_replayed_commit_ms(&self) -> Result<Option<u64>> {
        let query =
            "SELECT coalesce((extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8::text, '')";
        Ok(self.shared_sql().await?.value("report its last commit", query).await?.parse().ok())
    }

    /// Runs a checkpoint and waits for it to complete.
    pub async fn checkpoint(&self) -> Result<()> {
        let sql = self.sql().await?;
        self.await_checkpointer(sql.run("run a checkpoint", "CHECKPOINT"), |_| ()).await
    }

    /// Runs two checkpoints to shorten the next shutdown. The second writes the pages dirtied during the
    /// first. In between, it may begin a new WAL segment, which shortens the start of replication afterward.
    pub async fn prepare(&self, report_progress: impl Fn(Progress)) -> Result<()> {
        let sql = self.sql().await?;
        let twice = async {
            sql.run("run a checkpoint", "CHECKPOINT").await?;
            if let Err(why) = segment_switch::run(&sql).await {
                tracing::debug!(%why, "could not begin a new WAL segment");
            }
            sql.run("run a checkpoint", "CHECKPOINT").await
        };
        self.await_checkpointer(twice, report_progress).await
    }

    /// Awaits a `statement` that blocks on a checkpoint. Fails if the checkpointer stalls.
    pub(crate) async fn await_checkpointer(
        &self,
        statement: impl Future<Output = Result<()>>,
        report_progress: impl Fn(Progress),
    ) -> Result<()> {
        let (pgdata, mut checkpointer) = (self.site.dir.pgdata(), Activity::of(Worker::Checkpointer));
        let mut statement = pin!(statement);
        while checkpointer.idle_time(&pgdata) < CHECKPOINT_STALL_LIMIT {
            match timeout(CHECKPOINT_POLL, &mut statement).await {
                Ok(done) => return done,
                Err(_) => report_progress(checkpoint_progress("checkpoint", &checkpointer)),
            }
        }
        Err(Error::Hung { what: "make progress with a checkpoint", limit: CHECKPOINT_STALL_LIMIT })
    }

    pub(crate) fn program(&self, name: &str, args: &[String]) -> std::process::Command {
        command(&self.site.programs.path(name), args, self.site.run_as, self.site.dir.dir())
    }

    /// Finds walreceivers by process title, because `pg_stat_wal_receiver` is empty while one is connecting.
    pub(crate) fn walreceivers(&self) -> Vec<i32> {
        self.processes_titled("walreceiver")
    }

    pub(crate) fn processes_titled(&self, word: &str) -> Vec<i32> {
        let title = |pid| guard::activity::title(pid).is_some_and(|title| title.contains(word));
        tree::pids_where(&self.site.dir.pgdata(), title)
    }

    /// Removes the replication password files of all terms except `keep`.
    pub(crate) fn remove_credentials(&self, keep: Option<Term>) -> Result<()> {
        let secrets = self.site.dir.secrets();
        let Ok(entries) = std::fs::read_dir(&secrets) else { return Ok(()) };

        for entry in entries.flatten() {
            let term = term_of_passfile(&entry.path().display().to_string());
            if term.is_some() && term != keep {
                durable::remove(&entry.path())?;
            }
        }
        Ok(())
    }

    /// Whether the data directory is initialized. An unreadable directory counts as initialized, so that it
    /// is not replaced.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.site.dir.pgdata().join("PG_VERSION").try_exists().unwrap_or(true)
    }

    pub(crate) fn check_version(&self) -> Result<()> {
        let pgdata = self.site.dir.pgdata();
        let found = durable::text_if_exists(&pgdata.join("PG_VERSION"))?.trim().to_string();
        let programs = self.site.programs.version.major();
        if found == programs.to_string() {
            Ok(())
        } else {
            Err(Error::WrongMajor { pgdata, found, programs })
        }
    }

    /// Reads the status in `postmaster.pid`, which the postmaster writes after installing its signal handlers
    /// (`PM_STATUS_READY` and `PM_STATUS_STANDBY` in PostgreSQL's source).
    pub(crate) fn pid_file_says_ready(&self) -> bool {
        matches!(self.pid_file_status().as_str(), "ready" | "standby")
    }

    pub(crate) fn pid_file_status(&self) -> String {
        let text = std::fs::read_to_string(self.site.dir.pgdata().join("postmaster.pid"));
        text.unwrap_or_default().lines().nth(7).unwrap_or_default().trim().to_string()
    }

    /// What is specific to the server's major version.
    pub(crate) fn differences(&self) -> &'static VersionFeatures {
        self.site.programs.differences
    }
}

/// A progress report for a checkpoint. It has no percentage, because PostgreSQL does not report the size in
/// advance.
pub fn checkpoint_progress(what: &str, checkpointer: &Activity) -> Progress {
    let detail = format!("writing dirty buffers, {} MB so far", checkpointer.bytes_written() >> 20);
    Progress { what: what.to_string(), percent: None, detail }
}
