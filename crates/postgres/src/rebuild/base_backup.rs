//! Takes a full or incremental `pg_basebackup` from the primary.
//!
//! `-R` is never used, because only `config::upstream` may set a server's upstream.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::report::Progress;
use tokio::time::sleep;

use crate::command::watchdog::{STALL_LIMIT, Watchdog};
use crate::command::watched::{self, progress};
use crate::error::{Error, Result};
use crate::layout::remove_tree;
use crate::rebuild::plan::ClonePlan;
use crate::rebuild::tablespaces::Tablespace;
use crate::rebuild::{CloneParams, Rebuilder, collected_wal, space};
use crate::replication::pacing::APPLICATION;

/// The time that a killed base backup gets to stop writing, and the primary to release its slot.
const EXIT_WAIT: Duration = Duration::from_secs(1);
/// How long a base backup waits for its slot on the primary, and how often it looks.
const SLOT_WAIT: Duration = Duration::from_secs(10);
const SLOT_POLL: Duration = Duration::from_millis(100);

impl Rebuilder {
    /// Starts again without the rate limit if the WAL that is written meanwhile would fill the volume.
    pub(super) async fn full_backup(
        &self,
        mut params: CloneParams<'_>,
        plan: &ClonePlan,
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        let mappings = plan.spaces.iter().map(|s| mapping(&s.source_path, &s.fresh()));
        let args: Vec<String> = mappings.chain(plan.volumes.waldir_option()).collect();
        let into = self.pg.site.dir.pgdata_new();
        let pg_wal = plan.volumes.wal_staging().unwrap_or_else(|| into.join("pg_wal"));
        let room = space::room_for_wal(&pg_wal, &plan.parts);
        loop {
            let duration = plan.bytes.checked_div(u64::from(params.rate_mb) << 20).map(Duration::from_secs);
            let bytes = tokio::select! {
                result = self.base_backup(params, &into, args.clone(), report_progress) => return result,
                bytes = collected_wal::until_too_large(&pg_wal, room, duration) => bytes,
            };
            sleep(EXIT_WAIT).await;
            if params.rate_mb == 0 {
                return Err(Error::TooMuchWal { path: pg_wal, collected_mb: bytes >> 20 });
            }
            tracing::warn!(
                "restarting the base backup without clone_rate_mb, because its WAL would fill the volume"
            );
            self.clear_copy(plan)?;
            params.rate_mb = 0;
        }
    }

    /// Combines the backup in `base` with an incremental backup from the primary. `base` is only read, so it
    /// can be reused.
    pub(super) async fn incremental_backup(
        &self,
        base: &str,
        params: CloneParams<'_>,
        spaces: &[Tablespace],
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        if !self.pg.site.programs.path("pg_combinebackup").exists() {
            let why = "an incremental backup requires pg_combinebackup (PostgreSQL 17 or later)";
            return Err(Error::BadCopy(why.to_string()));
        }
        let increment = self.increment();
        let mut args: Vec<String> = spaces.iter().map(|s| mapping(&s.source_path, &s.increment())).collect();
        args.push(format!("--incremental={base}/backup_manifest"));
        self.base_backup(params, &increment, args, report_progress).await?;
        report_progress(progress("clone", None, "running pg_combinebackup"));
        let mut args: Vec<String> = spaces.iter().map(|s| mapping(&s.increment(), &s.fresh())).collect();
        args.push(format!("--output={}", self.pg.site.dir.pgdata_new().display()));
        args.extend([base.to_string(), increment.display().to_string()]);
        watched::run_quiet("pg_combinebackup", self.pg.program("pg_combinebackup", &args), STALL_LIMIT)
            .await?;
        self.clear_increment(spaces)?;
        // The steps above do not detect corrupt files in `base`.
        let args = ["--no-parse-wal".to_string(), base.to_string()];
        watched::run_quiet("pg_verifybackup", self.pg.program("pg_verifybackup", &args), STALL_LIMIT).await
    }

    pub(super) fn clear_increment(&self, spaces: &[Tablespace]) -> Result<()> {
        spaces.iter().try_for_each(|space| remove_tree(&space.increment()))?;
        remove_tree(&self.increment())
    }

    fn increment(&self) -> PathBuf {
        self.pg.site.dir.pgdata_new().with_extension("increment")
    }

    async fn base_backup(
        &self,
        params: CloneParams<'_>,
        into: &Path,
        mut args: Vec<String>,
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        // The primary paces the connections that have the usual name.
        let suffix = if params.rate_mb == 0 { ":unlimited" } else { "" };
        args.extend([
            format!(
                "--dbname={} application_name={APPLICATION}{suffix}",
                self.sources.replication_source(params.address)?
            ),
            format!("--pgdata={}", into.display()),
        ]);
        // This member has no slot in another cluster, so `pg_basebackup` creates a temporary one there.
        if self.sources.access_to(params.address).is_none() {
            let slot = self.pg.me()?.slot_name();
            self.wait_for_slot(params.address, &slot).await;
            args.push(format!("--slot={slot}"));
        }
        args.extend(
            ["--wal-method=stream", "--checkpoint=fast", "--no-password", "--progress"].map(String::from),
        );
        if params.rate_mb > 0 {
            args.push(format!("--max-rate={}M", params.rate_mb));
        }
        if params.allows_invalid_pages {
            args.push("--no-verify-checksums".to_string());
        }
        let watchdog = Watchdog::new(STALL_LIMIT);
        let consume_line = |line: &str| {
            // The primary's checkpoint cannot be observed from here. Keepalives detect a lost host.
            let waits = line == "waiting for checkpoint";
            watchdog.set_waiting(waits);
            if waits {
                report_progress(progress("clone", Some(0), "waiting for a checkpoint on the primary"));
            }
            waits || watched::progress_in("clone", line).map(report_progress).is_some()
        };
        watched::run("pg_basebackup", self.pg.program("pg_basebackup", &args), &watchdog, consume_line).await
    }

    /// Waits until the primary's agent has created the slot of a new member. `pg_basebackup` would notice its
    /// absence only after a checkpoint, and each failure delays the next attempt. Errors are left for it to report.
    async fn wait_for_slot(&self, address: &str, slot: &str) {
        let query =
            format!("SELECT to_json(count(*) > 0) FROM pg_replication_slots WHERE slot_name = '{slot}'");
        let began = Instant::now();
        while began.elapsed() < SLOT_WAIT
            && matches!(self.sources.query_remote(address, &query).await, Ok(false))
        {
            sleep(SLOT_POLL).await;
        }
    }
}

fn mapping(from: &Path, to: &Path) -> String {
    let escaped = |path: &Path| path.display().to_string().replace('=', "\\=");
    format!("--tablespace-mapping={}={}", escaped(from), escaped(to))
}
