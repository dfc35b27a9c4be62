//! Creates the data directory, or makes it match the primary's by a rewind or a re-clone.

mod base_backup;
mod catch_up;
mod clone;
mod collected_wal;
mod diverged_wal;
mod held_wal;
pub(crate) mod initdb;
mod initial_sql;
mod plan;
mod rewind_relay;
pub(crate) mod space;
mod tablespaces;
mod unreplayed_wal;
pub(crate) mod volumes;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster::report::Progress;
use cluster::{Lineage, Lsn};
use os::durable;
use wal::control_file::{ControlFile, DbState};
use wal::{WalPosition, hint_bits, history};

use crate::blocking::off_loop;
use crate::command::watchdog::{STALL_LIMIT, Watchdog};
use crate::command::watched::progress;
use crate::command::{command, watched};
use crate::config::{ServerConfig, upstream};
use crate::error::{Error, Result};
use crate::instance::{Instance, WalScanner};
use crate::layout::{is_vacant, remove_tree};
use crate::lifecycle::{Follower, Lifecycle};
use crate::replication::source::SourceConnector;
use held_wal::HeldWal;
use rewind_relay::RewindRelay;

pub use clone::CloneParams;
pub use diverged_wal::DivergedCommits;
pub use initdb::InitdbOptions;
pub use initial_sql::InitialSql;
pub use rewind_relay::PrimaryDialer;
pub use volumes::Volumes;

/// Attempts at the clean shutdown that `pg_rewind` requires.
const SHUTDOWNS_MAX: u32 = 3;

/// Creates, rewinds and re-clones the data directory.
pub struct Rebuilder {
    pub(crate) pg: Arc<Instance>,
    pub(crate) scanner: Arc<WalScanner>,
    sources: Arc<SourceConnector>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) follower: Arc<Follower>,
    /// Whether `stage_initdb` has succeeded. It is not stored: after a crash the directory is built again.
    is_staged: AtomicBool,
}

impl Rebuilder {
    pub(crate) fn new(
        sources: Arc<SourceConnector>,
        lifecycle: Arc<Lifecycle>,
        follower: Arc<Follower>,
    ) -> Self {
        let (pg, scanner) = (lifecycle.pg.clone(), lifecycle.scanner.clone());
        Self { pg, scanner, sources, lifecycle, follower, is_staged: AtomicBool::new(false) }
    }

    /// Rewinds the data directory to `source`, the history of the primary at `address`, which must have run a
    /// checkpoint since its promotion. Returns the system identifier. A failed rewind may require a re-clone.
    ///
    /// `pg_rewind` cannot run crash recovery while `standby.signal` exists, so the server is first started
    /// without an upstream and shut down cleanly. With a `dialer`, the primary's unused WAL segments are not
    /// copied.
    pub async fn rewind(
        &self,
        address: &str,
        dialer: Option<PrimaryDialer>,
        source: &Lineage,
        report_progress: impl Fn(Progress),
    ) -> Result<u64> {
        report_progress(progress("rewind", None, "shutting down PostgreSQL cleanly"));
        let own = self.shut_down_cleanly().await?;
        let fork = divergence(&own, source)?;
        let program = self.pg.site.programs.rewind()?;
        self.check_hint_bits(own.clone(), source.clone(), fork).await?;
        if self.truncate_if_unreplayed(&own, source, fork).await? {
            return self.after_rebuild(&self.pg.site.dir.pgdata());
        }
        self.checkpoint_abandoned_timeline(&own, source).await?;
        let held = self.hold_wal(own, fork).await?;
        report_progress(progress("rewind", None, "running pg_rewind"));
        let pgdata = self.pg.site.dir.pgdata();
        let (direct, relay) = (self.sources.rewind_source(address)?, self.start_relay(address, dialer).await);
        let source = relay.as_ref().map(|relay| relay.redirect(&direct)).unwrap_or(direct);
        let mut args =
            vec![format!("--target-pgdata={}", pgdata.display()), format!("--source-server={source}")];
        if self.pg.differences().rewind_recovers {
            args.push("--no-ensure-shutdown".to_string());
        }
        args.push("--progress".to_string());
        let command = command(&program, &args, self.pg.site.run_as, self.pg.site.dir.dir());
        let consume_line = |line: &str| watched::progress_in("rewind", line).map(&report_progress).is_some();
        watched::run("pg_rewind", command, &Watchdog::new(STALL_LIMIT), consume_line).await?;
        if let Err(why) = self.restore_wal(held).await {
            tracing::warn!(%why, "could not restore the WAL that pg_rewind removed");
        }
        self.after_rebuild(&pgdata)
    }

    /// Before PostgreSQL 16, `pg_rewind` takes the target's timeline from its last checkpoint. It would overlook a
    /// promotion that no checkpoint has followed.
    async fn checkpoint_abandoned_timeline(&self, own: &WalPosition, source: &Lineage) -> Result<()> {
        let timeline = own.lineage.timeline;
        if source.contains(timeline) || ControlFile::read(&self.pg.site.dir.pgdata())?.timeline == timeline {
            return Ok(());
        }
        // `pg_rewind` reads the WAL since the last common checkpoint.
        let keep = if self.pg.differences().wal_limits { "wal_keep_size" } else { "wal_keep_segments" };
        self.lifecycle.run_single_user(&[(keep, "1000000")]).await
    }

    async fn check_hint_bits(&self, own: WalPosition, source: Lineage, fork: Lsn) -> Result<()> {
        let pgdata = self.pg.site.dir.pgdata();
        if off_loop(move || Ok(hint_bits::may_survive_rewind(&pgdata, &own, &source, fork)?)).await? {
            return Err(Error::UnsafeRewind(
                "the discarded WAL may end a transaction that began before the last common checkpoint",
            ));
        }
        Ok(())
    }

    async fn start_relay(&self, address: &str, dialer: Option<PrimaryDialer>) -> Option<RewindRelay> {
        let relay = RewindRelay::start(&self.pg, &self.sources, address, dialer?).await;
        relay.inspect_err(|why| tracing::warn!(%why, "pg_rewind will copy unused WAL segments too")).ok()
    }

    /// Starts and cleanly stops the server, and returns the end of WAL. Retries if a stalled
    /// shutdown ends in a kill, because that costs less than a re-clone.
    async fn shut_down_cleanly(&self) -> Result<WalPosition> {
        for _ in 0..SHUTDOWNS_MAX {
            self.lifecycle.start_without_upstream().await?;
            self.lifecycle.stop().await?;
            let state = ControlFile::read(&self.pg.site.dir.pgdata())?.state;
            if matches!(state, DbState::ShutDown | DbState::ShutDownInRecovery) {
                break;
            }
        }
        let end = self.scanner.verified_wal_end().await?;
        if self.scanner.damage().is_some() {
            // The data files can hold changes from beyond the damage.
            return Err(Error::UnsafeRewind("its WAL is damaged"));
        }
        Ok(end)
    }

    async fn hold_wal(&self, own: WalPosition, switch: Lsn) -> Result<HeldWal> {
        let (pgdata, owner) = (self.pg.site.dir.pgdata(), self.pg.site.run_as);
        let control = ControlFile::read(&pgdata)?;
        let form = control.form()?;
        // If the last checkpoint does not precede the switch point, recovery needs an earlier one, whose redo
        // point is unknown.
        let redo = if control.checkpoint < switch { control.redo } else { Lsn::ZERO };
        let hold = move || {
            let mut held = HeldWal::open(pgdata.join("pg_wal"), form, &own.lineage, own.end);
            if let Err(why) = held.copy_newest(redo..switch) {
                tracing::warn!(%why, "could not copy the newest WAL before the rewind");
                // The disk may be full, so discard the WAL copied so far.
                drop(held);
                return HeldWal::open(pgdata.join("pg_wal"), form, &own.lineage, own.end);
            }
            held
        };
        self.lifecycle.change_data_dir(move || Ok(owner.with_file_permissions(hold))).await
    }

    async fn restore_wal(&self, held: HeldWal) -> Result<()> {
        let (pgdata, owner) = (self.pg.site.dir.pgdata(), self.pg.site.run_as);
        let label = durable::text_if_exists(&pgdata.join("backup_label"))?;
        let Some(redo) = clone::backup_start(&label) else { return Ok(()) };
        let timeline = ControlFile::read(&pgdata)?.min_recovery_timeline;
        let lineage = history::lineage(&pgdata.join("pg_wal"), timeline)?;
        let restore = move || owner.with_file_permissions(|| held.restore(&lineage, redo));
        let segments = self.lifecycle.change_data_dir(restore).await?;
        if segments > 0 {
            tracing::info!(segments, "restored WAL that pg_rewind removed and recovery needs");
        }
        Ok(())
    }

    /// Re-clones the data directory. Stops the server only after the storage checks pass. Keeps the old data
    /// until the clone is complete, unless there is no room for both and `params.may_discard` is set.
    pub async fn copy_from(
        &self,
        params: CloneParams<'_>,
        report_progress: impl Fn(Progress),
    ) -> Result<u64> {
        let plan = self.plan_copy(params, self.settled_volumes().await?).await?;
        self.lifecycle.stop().await?;
        self.prepare_copy(&plan).await?;
        self.make_copy(params, &plan, &report_progress).await?;
        upstream::make_standby(
            &self.pg.site.dir.with_staged_pgdata(),
            self.pg.differences(),
            self.pg.site.run_as,
        )?;
        report_progress(progress("clone", Some(100), "replacing the old data directory"));
        self.install_copy(&plan).await?;
        self.after_rebuild(&self.pg.site.dir.pgdata())
    }

    /// Drops the slots and replaces the configuration copied from the primary. Returns the system identifier.
    fn after_rebuild(&self, pgdata: &Path) -> Result<u64> {
        self.scanner.forget_stopped_end();
        self.scanner.forget_scans();
        for slot in fs::read_dir(pgdata.join("pg_replslot")).into_iter().flatten().flatten() {
            remove_tree(&slot.path())?;
        }
        upstream::write(&self.pg.site.dir, None, self.pg.differences(), self.pg.site.run_as)?;
        self.lifecycle.prepare_directory(&self.pg.site.dir)?;
        Ok(ControlFile::read(pgdata)?.sysid)
    }

    /// Builds the data directory of a new cluster and validates `config` against it, without installing it.
    pub async fn stage_initdb(&self, options: &InitdbOptions, config: &ServerConfig) -> Result<()> {
        self.is_staged.store(false, Ordering::Release);
        let volumes = self.vacant_volumes().await?;
        volumes.clear_staging()?;
        if let Err(why) = initdb::build(&self.pg, &volumes, options, config).await {
            volumes.clear_staging()?;
            return Err(initdb::explain(why));
        }
        self.is_staged.store(true, Ordering::Release);
        Ok(())
    }

    /// Installs a new data directory, which starts as a standby. It is built first, unless this process
    /// has staged it already.
    pub async fn initdb(&self, options: &InitdbOptions) -> Result<()> {
        let volumes = self.vacant_volumes().await?;
        if !self.is_staged.swap(false, Ordering::AcqRel) {
            volumes.clear_staging()?;
            initdb::build(&self.pg, &volumes, options, &self.pg.config()).await?;
        }
        self.lifecycle.prepare_directory(&self.pg.site.dir.with_staged_pgdata())?;
        volumes.install()
    }

    async fn vacant_volumes(&self) -> Result<Volumes> {
        let (volumes, pgdata) = (self.settled_volumes().await?, self.pg.site.dir.pgdata());
        if is_vacant(&pgdata) { Ok(volumes) } else { Err(Error::DirectoryExists(pgdata)) }
    }
}

/// The first position at which the local history differs from `source`.
fn divergence(own: &WalPosition, source: &Lineage) -> Result<Lsn> {
    let end = own.lineage.common_end(own.end, source);
    end.ok_or(Error::UnsafeRewind("it has no timeline in common with the primary"))
}
