//! A private server that replays archived WAL into restored files.
//!
//! It always ends recovery at the target. A paused server would keep the locks of the transactions in progress
//! there, such as that of the `DROP TABLE` which is to be undone.
//!
//! The guard finds the member's server by its working directory and cgroup, and this one shares neither.

mod dropped;
mod files;
mod log;
mod reset;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use cluster::Lsn;
use failover::backup::RestorePlan;
use nix::sys::signal::Signal;
use os::RunAs;
use postgres::blocking::off_loop;
use postgres::command::temporary_server::{Isolation, Lifetime, TemporaryServer};
use postgres::command::watchdog::{STALL_LIMIT, Watchdog};
use postgres::command::watched::progress;
use postgres::sql::{self, SqlConnection};
use postgres::{NodeDir, Programs, Secrets};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::error::{Error, Result};
use crate::pgbackrest::{Pgbackrest, Report, WARNING};
use crate::process;
pub use files::Purpose;
pub(crate) use files::remove_tree;
use files::{Files, State};
use log::Log;

const POLL: Duration = Duration::from_millis(100);
/// The maximum number of server starts. A restart is needed whenever the WAL requires a higher
/// `max_prepared_transactions`.
const STARTS_MAX: u32 = 32;
/// Timeout for a connection or a simple query to a running server.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(120);
/// The niceness of a restore test.
const TEST_NICE: i32 = 5;

/// Where recovery stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    /// The end of the last replayed record.
    pub lsn: Lsn,
    /// When the last replayed transaction ended, as PostgreSQL prints it in UTC.
    pub last_commit: Option<String>,
    /// Notices for the operator about the database at the recovery target, as complete sentences.
    pub notices: Vec<String>,
}

/// The temporary server of one restore. It stops when this value is dropped or this process exits, unless its
/// purpose is [`Purpose::Pause`].
pub struct Recovery {
    files: Files,
    programs: Programs,
    server: TemporaryServer,
    prepared_transactions_max: u32,
}

impl Recovery {
    /// Only names the Unix socket. The server does not listen on TCP.
    pub const PORT: u16 = 5432;

    /// `dir` holds the server's configuration and log, and must be outside `pgdata`. Both paths are absolute.
    #[must_use]
    pub fn new(dir: PathBuf, pgdata: PathBuf, programs: &Programs, run_as: RunAs) -> Self {
        let files = Files { dir, pgdata, run_as };
        let server = TemporaryServer::new(&files.pgdata, files.log(), run_as);
        Self { files, programs: programs.clone(), server, prepared_transactions_max: 0 }
    }

    /// Writes the configuration, once after [`Pgbackrest::restore`]. Blocks on local files.
    pub async fn prepare(&self, source: &Pgbackrest, plan: &RestorePlan, purpose: Purpose) -> Result<()> {
        self.files.remove_generated_settings()?;
        self.files.inherit_settings(purpose, &self.programs).await?;
        let next_xid = dropped::next_xid(&self.files, &self.programs).await;
        self.files.prepare(source, plan, purpose, &self.programs, next_xid)
    }

    /// Starts the server unless it runs, and waits for as long as recovery advances. Sessions are then
    /// read-only by default.
    pub async fn reach_target(&mut self, report: Report<'_>) -> Result<Reached> {
        for _ in 0..STARTS_MAX {
            let state = self.files.state()?;
            let pid = match self.postmaster() {
                Some(pid) => pid,
                None => self.start(state.purpose).await?,
            };
            if let Some(mut reached) = while_advancing(pid, self.replay(&state, report)).await? {
                let files = self.files.clone();
                off_loop(move || {
                    files.stop_fetching();
                    Ok(())
                })
                .await?;
                reached.notices = dropped::undo(&self.connect(sql::DATABASE).await?, state.next_xid).await?;
                self.files.save(&State { reached: Some(reached.lsn), ..state })?;
                return Ok(reached);
            }
        }
        Err(self.log().failure())
    }

    /// Ends the server of an interrupted restore, and returns whether [`Self::reach_target`] can continue its recovery.
    /// If not, the files must be restored and prepared again.
    pub async fn suspend(&mut self) -> Result<bool> {
        self.shut_down(Signal::SIGQUIT).await?;
        if !self.files.is_recovering() {
            return self.discard().await.map(|()| false);
        }
        let files = self.files.clone();
        Ok(off_loop(move || {
            files.kill_processes();
            files.stop_fetching();
            Ok(true)
        })
        .await?)
    }

    /// The directory of the temporary server's socket, which only root and the server's user can enter.
    #[must_use]
    pub fn sockets(&self) -> PathBuf {
        self.files.sockets()
    }

    /// Connects as a superuser.
    pub async fn connect(&self, database: &str) -> Result<SqlConnection> {
        let (dir, began) = (NodeDir::with_sockets(&self.files.dir, self.sockets())?, Instant::now());
        loop {
            match SqlConnection::connect_to(&dir, Self::PORT, database).await {
                Err(postgres::Error::Hung { .. }) if began.elapsed() < ANSWER_LIMIT => sleep(POLL).await,
                connected => return Ok(connected?),
            }
        }
    }

    /// Replaces the passwords of Tanist's roles and optionally of the `superuser`, removes link roles and disables
    /// subscriptions, in one transaction. Returns notices for the operator. Safe to call again.
    pub async fn reset_catalogs(&self, secrets: &Secrets, superuser: bool) -> Result<Vec<String>> {
        Ok(reset::catalogs(&self.connect(sql::DATABASE).await?, secrets, superuser).await?)
    }

    /// Shuts the server down cleanly, and leaves only the data directory.
    pub async fn stop(&mut self) -> Result<()> {
        self.shut_down(Signal::SIGINT).await?;
        if self.files.control()?.state != wal::control_file::DbState::ShutDown {
            return Err(self.log().failure());
        }
        self.files.finish()
    }

    /// Starts a database that [`Self::stop`] has left as a hot standby, which cannot be changed and writes no WAL.
    pub async fn begin_inspection(&mut self) -> Result<()> {
        self.files.inherit_settings(Purpose::InPlace, &self.programs).await?;
        self.files.prepare_inspection(&self.programs)?;
        loop {
            let pid = self.start(Purpose::InPlace).await?;
            if while_advancing(pid, async { Ok(self.server.wait_until_ready().await) }).await? {
                return Ok(());
            }
            if !self.files.drop_inherited_settings()? {
                return Err(self.log().failure());
            }
        }
    }

    /// Returns the database to its state before the inspection, which an earlier process may have begun.
    pub async fn end_inspection(&mut self) -> Result<()> {
        if !self.files.dir.exists() {
            return Ok(());
        }
        self.shut_down(Signal::SIGQUIT).await?;
        let files = self.files.clone();
        off_loop(move || Ok(files.finish_inspection())).await?
    }

    /// Ends the server, if there is one, and removes its configuration. The caller removes the data directory.
    pub async fn discard(&mut self) -> Result<()> {
        // Without our configuration directory, any server in the data directory is not ours.
        if !self.files.dir.exists() {
            return Ok(());
        }
        self.shut_down(Signal::SIGQUIT).await?;
        let files = self.files.clone();
        off_loop(move || Ok(files.remove())).await?
    }

    async fn start(&mut self, purpose: Purpose) -> Result<i32> {
        let files = self.files.clone();
        off_loop(move || {
            files.kill_processes();
            Ok(files.reset_fetched_wal())
        })
        .await??;
        let files = &self.files;
        let nice = if purpose == Purpose::Test { TEST_NICE } else { 0 };
        let mut command = process::background(&self.programs.path("postgres"), nice, files.run_as);
        files.make_sockets()?;
        command.args(files.arguments(&mut self.prepared_transactions_max)?);
        let lifetime = if purpose == Purpose::Pause { Lifetime::Detached } else { Lifetime::Owned };
        self.server.start(command, Isolation::Passive { major: self.programs.version.major() }, lifetime)?;
        self.postmaster().ok_or_else(|| self.log().failure())
    }

    /// Waits until recovery reaches the target. Returns `None` if the server must restart with other
    /// settings.
    async fn replay(&mut self, state: &State, report: Report<'_>) -> Result<Option<Reached>> {
        let mut reported = String::new();
        loop {
            let (is_running, log) = (self.postmaster().is_some(), self.log());
            if !is_running {
                if let Some(lsn) = log.uncommitted_drop() {
                    return self.files.stop_before(lsn).map(|()| None);
                }
                // The source's settings may need a library or memory that this host lacks. Recovery rarely
                // needs them.
                if !log.began_recovery() && self.files.drop_inherited_settings()? {
                    let detail = format!("starting without the settings of the source: {}", log.cause());
                    report(progress(WARNING, None, &detail));
                    return Ok(None);
                }
                return if log.needs_more_prepared_transactions() { Ok(None) } else { Err(log.failure()) };
            }
            let step = match log.outage() {
                Some(why) => Some(progress("waiting", None, why)),
                None => log
                    .last_segment()
                    .map(|name| progress("recovery", None, &format!("replaying WAL segment {name}"))),
            };
            if let Some(step) = step.filter(|step| step.detail != reported) {
                reported.clone_from(&step.detail);
                report(step);
            }
            let has_stopped = log.stopped_at_target() || state.reached.is_some();
            if (log.is_ready() || state.reached.is_some())
                && let Some(reached) = self.position(state).await?
            {
                // Before version 13, PostgreSQL promotes without an error when the WAL ends too early.
                let is_at_end = state.end_after.is_some_and(|lsn| reached.lsn > lsn);
                return if has_stopped || is_at_end { Ok(Some(reached)) } else { Err(log.ended_early()) };
            }
            sleep(POLL).await;
        }
    }

    /// Queries where replay stopped; `None` until the server accepts connections.
    async fn position(&self, state: &State) -> Result<Option<Reached>> {
        const QUERY: &str = "SELECT pg_last_wal_replay_lsn() AS lsn, pg_last_xact_replay_timestamp() AS time";
        let connection = match self.connect(sql::DATABASE).await {
            Err(Error::Postgres(postgres::Error::NotReady(_) | postgres::Error::Unreachable(_))) => {
                return Ok(None);
            }
            connected => connected?,
        };
        let rows = connection.rows_within("report its position", QUERY, ANSWER_LIMIT).await?;
        Ok(rows.first().map(|row| Reached {
            lsn: state.reached.or_else(|| sql::read(row, "lsn")).unwrap_or(Lsn(0)),
            last_commit: sql::read(row, "time"),
            notices: Vec::new(),
        }))
    }

    async fn shut_down(&mut self, signal: Signal) -> Result<()> {
        let Some(pid) = self.postmaster() else { return Ok(()) };
        while_advancing(pid, async {
            self.server.shut_down(signal).await;
            Ok(())
        })
        .await
    }

    /// The running postmaster, which an earlier process may have started.
    pub(crate) fn postmaster(&mut self) -> Option<i32> {
        self.server.postmaster()
    }

    fn log(&self) -> Log {
        Log::read(&self.files.log())
    }
}

pub(crate) async fn while_advancing<T>(postmaster: i32, work: impl Future<Output = Result<T>>) -> Result<T> {
    let watchdog = Watchdog::new(STALL_LIMIT);
    tokio::select! {
        result = work => result,
        () = watchdog.stalled(postmaster) => {
            Err(Error::Recovery(format!("the server made no progress for {STALL_LIMIT:?}")))
        }
    }
}
