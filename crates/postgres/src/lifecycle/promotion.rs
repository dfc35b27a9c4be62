//! Promotes a standby onto the timeline reserved for its term.
//!
//! SQL is used where the server accepts a login, but a promotion never depends on it. A standby refuses or
//! blocks every login while it lacks a snapshot of the failed primary's transactions or holds that primary's
//! lock on a catalog, and only the promotion ends either condition.

use std::sync::Arc;
use std::time::Duration;

use cluster::{Lsn, SyncRule, Timeline};
use guard::activity::{Activity, Worker};
use nix::sys::signal::Signal;
use os::durable;
use tokio::time::timeout;
use wal::control_file::{ControlFile, DbState};
use wal::{WalPosition, between, history, partial, spare, timelines};

use crate::command::run;
use crate::config::include;
use crate::error::{Error, Result};
use crate::instance::{Instance, POLL, PROGRESS_EXPIRES};
use crate::layout::TRIGGER_FILE;
use crate::lifecycle::Lifecycle;
use crate::lifecycle::start_stop::keep_only;
use crate::programs::promotion::{PromotionMethod, offered, usual};
use crate::replication::failover_slots::{FailoverSlots, SlotBackup};
use crate::sql::{SqlConnection, read, text};

/// A promotion is given up when neither replay nor the end of recovery has advanced for this long.
pub const PROMOTE_STALL_LIMIT: Duration = Duration::from_secs(30);
/// A standby that has reached its last WAL segment gets this long to accept a login.
const LOGIN_GRACE: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub struct PromoteParams {
    /// The timeline reserved for this term.
    pub timeline: Timeline,
    /// The synchronous standbys that the first commits wait for.
    pub rule: SyncRule,
    /// The position with which this member won the election.
    pub base: Lsn,
}

pub struct Promoter {
    pg: Arc<Instance>,
    lifecycle: Arc<Lifecycle>,
    failover_slots: Arc<FailoverSlots>,
}

impl Promoter {
    pub(crate) fn new(lifecycle: Arc<Lifecycle>, failover_slots: Arc<FailoverSlots>) -> Self {
        Self { pg: lifecycle.pg.clone(), lifecycle, failover_slots }
    }

    /// Replays all WAL, sets the synchronous standbys, calls `validate` with the next transaction ID, and
    /// promotes. `validate` persists the intent to promote and rechecks the cluster state. The server is
    /// killed if its new timeline or history is not the expected one.
    pub async fn promote<F, W>(&self, params: PromoteParams, validate: F) -> Result<()>
    where
        F: FnOnce(u64) -> W,
        W: Future<Output = Result<()>>,
    {
        let mut dropped_slots = self.failover_slots.lock_dropped().await;
        let log = self.wal_to_promote(params.base, &mut dropped_slots).await?;
        let sql = self.replay_everything(log.end).await?;
        if sql.is_none() {
            // Nothing has shown that replay can reach the end, and a promotion would give up the rest.
            self.lifecycle.scanner.verified_wal_end().await?;
            self.check_damage(log.end)?;
        }
        let method = self.promotion_method().await?;
        let pg_wal = self.pg.site.dir.pgdata().join("pg_wal");
        timelines::complete(&pg_wal, &log.lineage, params.timeline, self.pg.site.run_as)?;
        self.move_spare_segments(&log, params.timeline).await;
        self.apply_initial_sync_rule(sql.as_deref(), &params.rule).await?;
        let next_xid = self.next_xid(sql.as_deref()).await;
        // If the query for the next transaction ID failed, promote without SQL: a catalog lock that blocked
        // it would block `pg_promote()` too.
        let sql = sql.filter(|_| next_xid != 0);
        if let Err(why) = validate(next_xid).await {
            timelines::remove_dangling(&pg_wal)?;
            self.lifecycle.sync.write_names(&self.pg.site.dir, None)?;
            return Err(why);
        }
        // PostgreSQL exits at the end of recovery if someone has removed the standby file.
        self.lifecycle.start_as_standby_next()?;
        self.request_promotion(method, sql.as_deref()).await?;
        self.wait_promoted(sql).await?;
        let verified = self.verify(params.timeline, &log);
        match &verified {
            Ok(()) => self.fill_skipped_timelines(params.timeline),
            Err(_) => self.lifecycle.kill_tree().await?,
        }
        verified
    }

    fn check_damage(&self, needed: Lsn) -> Result<()> {
        match self.lifecycle.scanner.damage() {
            Some(damage) if damage.at < needed => {
                Err(wal::WalError::EndsEarly { end: damage.at, known: needed }.into())
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Renames recycled WAL segments for the new timeline. The server cannot be restarted until this
    /// finishes, so a canceled promotion never renames files under a restarted server.
    async fn move_spare_segments(&self, log: &WalPosition, timeline: Timeline) {
        let (pgdata, log) = (self.pg.site.dir.pgdata(), log.clone());
        // A failure here is safe, because the promotion flushes the directory anyway when it writes its
        // history file.
        if let Err(why) =
            self.lifecycle.change_data_dir(move || Ok(spare::move_to(&pgdata, &log, timeline)?)).await
        {
            tracing::warn!(%why, "could not rename recycled WAL segments; the promotion may take longer");
        }
    }

    /// Creates the segments of skipped timelines in the background. Only a lagging standby needs them, and it
    /// retries.
    fn fill_skipped_timelines(&self, timeline: Timeline) {
        let (pgdata, owner) = (self.pg.site.dir.pgdata(), self.pg.site.run_as);
        tokio::task::spawn_blocking(move || {
            match between::fill(&pgdata, timeline, owner) {
                Ok(made) => {
                    tracing::debug!(made, "created the shared WAL segment for intermediate timelines")
                }
                Err(why) => {
                    tracing::warn!(%why, "could not create WAL segments for intermediate timelines; a lagging standby may \
                     need to be re-cloned")
                }
            }
            partial::restore_or_log(&pgdata, owner);
        });
    }

    /// Returns the end of the WAL. Fails if that precedes `base`, because the WAL was damaged or the disk was
    /// restored after the election. First restarts the server in two cases:
    ///
    /// - It has the history file of a newer timeline but no WAL from it, because recovery may already target that
    ///   timeline and would be promoted from there.
    /// - It has dropped logical slots whose synchronized copies have not arrived.
    async fn wal_to_promote(&self, base: Lsn, dropped_slots: &mut Vec<SlotBackup>) -> Result<WalPosition> {
        let log = self.lifecycle.scanner.wal_end().await?;
        if log.end < base {
            return Err(wal::WalError::EndsEarly { end: log.end, known: base }.into());
        }
        if timelines::has_strays(&self.pg.site.dir.pgdata().join("pg_wal"), log.lineage.timeline)? {
            tracing::warn!(timeline = %log.lineage.timeline, "restarting PostgreSQL to discard abandoned timelines");
        } else if !dropped_slots.is_empty() {
            tracing::warn!("restarting PostgreSQL to restore logical slots that were not synchronized yet");
        } else {
            return Ok(log);
        }
        self.lifecycle.kill_tree().await?;
        let (pg, slots) = (self.pg.clone(), std::mem::take(dropped_slots));
        let change = move || {
            for slot in slots {
                if let Err(why) = slot.restore(&pg) {
                    tracing::warn!(%why, "could not restore a logical slot; promoting without it");
                }
            }
            keep_only(&pg.site.dir.pgdata(), &log.lineage, pg.site.run_as)
        };
        self.lifecycle.change_data_dir(change).await?;
        self.lifecycle.start_without_upstream().await?;
        self.lifecycle.scanner.wal_end().await
    }

    /// Waits until replay reaches the LSN `needed`, or stalls. Returns the connection that confirmed the
    /// position, or `None` if the server cannot be queried. In that case the promotion itself replays the
    /// remaining WAL.
    async fn replay_everything(&self, needed: Lsn) -> Result<Option<Arc<SqlConnection>>> {
        let pgdata = self.pg.site.dir.pgdata();
        let segment_bytes = ControlFile::read(&pgdata)?.segment_bytes;
        let (mut startup, mut kept, mut replayed) = (Activity::of(Worker::Startup), None, Lsn::ZERO);
        loop {
            let position = self.resume_and_read_replay(&mut kept).await;
            let idle = startup.idle_time(&pgdata);
            match position {
                // The position is NULL directly after initdb, when there is nothing to replay.
                Ok(position) if position.is_none_or(|at| at >= needed) => return Ok(kept),
                Ok(Some(at)) if at > replayed => {
                    replayed = at;
                    startup.note_progress();
                }
                Ok(_) if idle >= PROMOTE_STALL_LIMIT => {
                    return Err(Error::ReplayBehind { replayed, needed, limit: PROMOTE_STALL_LIMIT });
                }
                Ok(_) => {}
                Err(Error::NotInRecovery) => return Err(Error::NotInRecovery),
                Err(why) => {
                    self.lifecycle.check_running().await?;
                    let reached = startup.segment_start(segment_bytes).unwrap_or(0);
                    let at_end = reached + u64::from(segment_bytes) >= needed.0;
                    if idle >= if at_end { LOGIN_GRACE } else { PROGRESS_EXPIRES } {
                        tracing::warn!(%why, "PostgreSQL does not accept connections; promoting it without querying its replay position");
                        return Ok(None);
                    }
                    tokio::time::sleep(POLL * 10).await;
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Resumes paused replay and returns the replay position. The connection stays in `kept` only on success.
    async fn resume_and_read_replay(&self, kept: &mut Option<Arc<SqlConnection>>) -> Result<Option<Lsn>> {
        let sql = match kept.take() {
            Some(sql) => sql,
            None => self.pg.shared_sql().await?,
        };
        let query = "SELECT pg_last_wal_replay_lsn() AS lsn, pg_is_in_recovery() AS standby, \
            CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS paused";
        let rows = sql.rows("report its replay position", query).await?;
        let row = rows.first().ok_or_else(|| Error::BadAnswer("the query returned no rows".to_string()))?;
        if text(row, "standby") != Some("t") {
            return Err(Error::NotInRecovery);
        }
        if text(row, "paused") == Some("t") {
            sql.rows("resume replay", "SELECT pg_wal_replay_resume()").await?;
        }
        *kept = Some(sql);
        Ok(read(row, "lsn"))
    }

    /// The first transaction ID of the new timeline; 0 if the server cannot be queried.
    async fn next_xid(&self, sql: Option<&SqlConnection>) -> u64 {
        let query = if self.pg.differences().xid8 {
            "SELECT pg_snapshot_xmax(pg_current_snapshot())"
        } else {
            "SELECT txid_snapshot_xmax(txid_current_snapshot())"
        };
        let Some(sql) = sql else { return 0 };
        let xid = sql.value("report the next transaction ID", query).await;
        xid.ok().and_then(|xid| xid.parse().ok()).unwrap_or(0)
    }

    /// Applies the term's first synchronous standbys. If the server cannot be queried, the probe confirms the
    /// change later. That is safe, because the previous setting blocks all commits.
    async fn apply_initial_sync_rule(&self, sql: Option<&SqlConnection>, rule: &SyncRule) -> Result<()> {
        if let Some(sql) = sql {
            match self.lifecycle.sync.apply_first_rule(sql, rule).await {
                Err(Error::Sql { .. } | Error::Hung { .. } | Error::Unreachable(_)) => {}
                confirmed => return confirmed,
            }
        }
        include::strip_overrides(&self.pg.site.dir, self.pg.site.run_as)?;
        self.lifecycle.sync.write_names(&self.pg.site.dir, Some(rule))?;
        self.pg.reload().await?;
        self.lifecycle.sync.note_in_force(rule);
        Ok(())
    }

    /// Waits until the server has left recovery, which can involve more replay and a checkpoint. Fails if
    /// that work stalls.
    async fn wait_promoted(&self, mut sql: Option<Arc<SqlConnection>>) -> Result<()> {
        let pgdata = self.pg.site.dir.pgdata();
        let mut workers = [Worker::Startup, Worker::Checkpointer].map(Activity::of);
        while !self.has_left_recovery(&mut sql).await? {
            if workers.iter_mut().map(|worker| worker.idle_time(&pgdata)).min() > Some(PROMOTE_STALL_LIMIT) {
                return Err(Error::PromotionTimeout(PROMOTE_STALL_LIMIT));
            }
            tokio::time::sleep(POLL / 2).await;
        }
        Ok(())
    }

    async fn has_left_recovery(&self, kept: &mut Option<Arc<SqlConnection>>) -> Result<bool> {
        if kept.is_none() {
            self.lifecycle.check_running().await?;
            if ControlFile::read(&self.pg.site.dir.pgdata())?.state != DbState::InProduction {
                return Ok(false);
            }
        }
        let sql = match kept.take() {
            Some(sql) => sql,
            None => match self.pg.shared_sql().await {
                Ok(sql) => sql,
                // The postmaster admits clients only once the startup process has exited.
                Err(why) => return Ok(!matches!(why, Error::NotReady(_))),
            },
        };
        let Ok(recovers) = sql.value("report its recovery status", "SELECT pg_is_in_recovery()").await else {
            return Ok(false);
        };
        *kept = Some(sql);
        Ok(recovers == "f")
    }

    /// Checks that the server chose the reserved timeline, and that its history file continues our WAL.
    fn verify(&self, expected: Timeline, log: &WalPosition) -> Result<()> {
        let pgdata = self.pg.site.dir.pgdata();
        // The end-of-recovery record sets `min_recovery_timeline`; only the first checkpoint updates
        // `timeline`.
        let control = ControlFile::read(&pgdata)?;
        let found = control.timeline.max(control.min_recovery_timeline);
        if found != expected {
            return Err(Error::WrongTimeline { found, expected });
        }
        let text = history::read(&pgdata.join("pg_wal"), expected)?.ok_or(Error::WrongHistory(expected))?;
        history::verify(expected, &text, &log.lineage, log.end).map_err(|why| {
            tracing::error!(%why, "the history file does not match the timeline reserved for this term");
            Error::WrongHistory(expected)
        })
    }

    /// Prepares the configured promotion method. If this host lacks it, falls back to the default, so that a
    /// preference never blocks a failover.
    async fn promotion_method(&self) -> Result<PromotionMethod> {
        let programs = &self.pg.site.programs;
        let method = offered(self.pg.config().promotion, programs).unwrap_or_else(|| usual(programs));
        if method == PromotionMethod::TriggerFile {
            // If the method was just chosen, the server may not have loaded the trigger file's name yet.
            self.lifecycle.settings.keep_configured(false).await?;
        }
        Ok(method)
    }

    /// Tells the server to leave recovery. Without a connection, or if `pg_promote()` fails, writes the
    /// `promote` file and signals the postmaster, as `pg_ctl` does.
    async fn request_promotion(&self, method: PromotionMethod, sql: Option<&SqlConnection>) -> Result<()> {
        let (dir, owner) = (&self.pg.site.dir, self.pg.site.run_as);
        tracing::info!(way = ?method, "promoting PostgreSQL");
        let Some(sql) = sql else { return self.signal_promotion().await };
        match method {
            PromotionMethod::Function => match sql.rows("be promoted", "SELECT pg_promote(false)").await {
                Ok(_) => Ok(()),
                Err(_) => self.signal_promotion().await,
            },
            PromotionMethod::PgCtl => {
                let pgdata = format!("--pgdata={}", dir.pgdata().display());
                let args = ["promote".to_string(), "--no-wait".to_string(), pgdata];
                let asking = run("pg_ctl", self.pg.program("pg_ctl", &args));
                let asked = timeout(PROMOTE_STALL_LIMIT, asking).await;
                asked.map_err(|_| Error::PromotionTimeout(PROMOTE_STALL_LIMIT))?.map(drop)
            }
            PromotionMethod::TriggerFile => {
                durable::replace(&dir.conf(TRIGGER_FILE), b"", owner)?;
                // Wakes the startup process, which otherwise checks for the file only periodically.
                self.pg.reload().await
            }
        }
    }

    async fn signal_promotion(&self) -> Result<()> {
        durable::replace(&self.pg.site.dir.pgdata().join("promote"), b"", self.pg.site.run_as)?;
        Ok(self.pg.site.guard.signal(Signal::SIGUSR1 as i32).await?)
    }
}
