//! Clones the database into the staging directory, with the first of the host's methods that works.
//!
//! A backup may belong to another cluster or an abandoned timeline, lack pages, or be older than any available
//! WAL. These cases are detected here, while the next method can still be tried.
//!
//! The old data directory is untouched, except by `prepare_copy` when the two copies do not fit.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::report::Progress;
use cluster::{Lineage, Lsn, Timeline};
use os::durable;
use tokio::time::sleep;
use wal::ScanStart;
use wal::control_file::ControlFile;

use crate::blocking::off_loop;
use crate::command::watchdog::{STALL_LIMIT, Watchdog};
use crate::command::watched::progress;
use crate::command::{command, watched, without_secrets};
use crate::config::replica::{CloneMethod, ReplicaMethods};
use crate::error::{Error, Result};
use crate::observe::copy::DataFiles;
use crate::rebuild::Rebuilder;
use crate::rebuild::plan::ClonePlan;
use crate::rebuild::space::tree_bytes;
use crate::rebuild::tablespaces::Tablespace;
use crate::rebuild::volumes::Volumes;

/// Files left by backup tools that would interfere with how Tanist starts the server.
const BACKUP_TOOL_FILES: [&str; 3] = ["recovery.signal", "recovery.conf", "postmaster.pid"];
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct CloneParams<'a> {
    /// The server that the copy is to follow, `host:port`.
    pub address: &'a str,
    /// The current term's timeline. For another cluster, its primary's timeline, or 0 if that is unknown.
    pub timeline: Timeline,
    /// The cluster's system identifier; 0: not known yet.
    pub sysid: u64,
    /// The base backup's rate limit in MB/s; 0 means unlimited.
    pub rate_mb: u32,
    /// Acknowledged commits may depend on the local data, so an older backup must not replace it.
    pub is_needed: bool,
    /// Whether deleting the old data first is allowed when there is no room for both copies.
    pub may_discard: bool,
    /// Whether a base backup copies pages with wrong checksums instead of failing.
    pub allows_invalid_pages: bool,
    pub replica: &'a ReplicaMethods,
}

impl Rebuilder {
    /// Clones the database into the staging directory, trying each method in turn. If all fail, returns the
    /// last error, unless one was a checksum failure, which shows that the source is damaged.
    pub(super) async fn make_copy(
        &self,
        params: CloneParams<'_>,
        plan: &ClonePlan,
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        let mut failure = Error::BadCopy("no clone method is configured".to_string());
        let from_primary = [CloneMethod::Basebackup];
        let mut methods =
            if params.is_needed && self.pg.has_data() { &from_primary[..] } else { &params.replica.methods };
        while let [method, rest @ ..] = methods {
            report_progress(progress("clone", Some(0), &format!("starting {}", method.as_ref())));
            let Err(why) = self.copy_by(method, params, plan, report_progress).await else {
                tracing::info!("cloned the data directory with method {}", method.as_ref());
                return Ok(());
            };
            tracing::warn!(%why, "clone method {} failed", method.as_ref());
            self.clear_copy(plan)?;
            methods = if matches!(why, Error::BackupLacksPages(_)) { &from_primary } else { rest };
            if !failure.is_checksum_failure() {
                failure = why;
            }
        }
        Err(failure)
    }

    async fn copy_by(
        &self,
        method: &CloneMethod,
        params: CloneParams<'_>,
        plan: &ClonePlan,
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        let (fresh, spaces) = (self.pg.site.dir.pgdata_new(), &plan.spaces);
        match method {
            CloneMethod::Basebackup => self.full_backup(params, plan, report_progress).await?,
            CloneMethod::Incremental(base) => {
                self.incremental_backup(base, params, spaces, report_progress).await?
            }
            CloneMethod::Pgbackrest(words) => {
                let mut words = words.clone();
                words.extend([format!("--pg1-path={}", fresh.display()), "--type=standby".to_string()]);
                words.extend(spaces.iter().map(|s| format!("--tablespace-map={}", s.by_oid())));
                words.push("restore".to_string());
                self.restore("pgbackrest", &words, params, plan, report_progress).await?;
            }
            CloneMethod::Command(words) => {
                self.restore("replica.command", words, params, plan, report_progress).await?
            }
        }
        let found = ControlFile::read(&fresh)?.sysid;
        if params.sysid != 0 && found != params.sysid {
            return Err(Error::WrongSystem { pgdata: fresh, found, expected: params.sysid });
        }
        self.change_volumes(&plan.volumes, Volumes::relocate_wal).await?;
        match method {
            CloneMethod::Basebackup | CloneMethod::Incremental(_) => Ok(()),
            CloneMethod::Pgbackrest(_) | CloneMethod::Command(_) => {
                self.complete(&fresh, params, report_progress).await
            }
        }
    }

    /// Runs pgBackRest or a custom restore command as the server's user.
    async fn restore(
        &self,
        name: &'static str,
        words: &[String],
        params: CloneParams<'_>,
        plan: &ClonePlan,
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        let (program, args) =
            words.split_first().ok_or_else(|| Error::BadCopy(format!("{name} is not configured")))?;
        let (fresh, spaces) = (self.pg.site.dir.pgdata_new(), &plan.spaces);
        plan.volumes.create_staging()?;
        let mut command = command(Path::new(program), args, self.pg.site.run_as, self.pg.site.dir.dir());
        command
            .env("PGDATA", &fresh)
            .env("TANIST_NAME", self.pg.config().node)
            .env("TANIST_SOURCE", self.sources.replication_source(params.address)?)
            .env("TANIST_TABLESPACES", spaces.iter().map(Tablespace::by_oid).collect::<Vec<_>>().join("\n"));
        let directories = spaces.iter().map(Tablespace::fresh).chain([fresh]).collect();
        let (watchdog, limit) = (Watchdog::new(STALL_LIMIT), params.replica.limit);
        tokio::select! {
            ended = watched::run(name, command, &watchdog, |_| false) => match ended {
                Err(Error::ProgramFailed { program, why }) => {
                    Err(Error::ProgramFailed { program, why: without_secrets(why, args) })
                }
                other => other,
            },
            () = tokio::time::sleep(limit.unwrap_or_default()), if limit.is_some() => {
                let why = format!("timed out after {:?} (replica.limit_s)", limit.unwrap_or_default());
                Err(Error::ProgramFailed { program: name, why })
            }
            never = report_growth(name, (directories, plan.bytes), &watchdog, report_progress) => match never {},
        }
    }

    /// Checks that a restored directory can follow the primary, and adds the history files and WAL that it
    /// needs.
    async fn complete(
        &self,
        fresh: &Path,
        params: CloneParams<'_>,
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        for name in BACKUP_TOOL_FILES {
            durable::remove(&fresh.join(name))?;
        }
        for directory in ["", "pg_wal", "pg_wal/archive_status"] {
            let owner = self.pg.site.run_as;
            owner.with_file_permissions(|| durable::make_dir(&fresh.join(directory), 0o700, owner))?;
        }
        let control = ControlFile::read(fresh)?;
        let remote = self.remote_wal(params, fresh, &control.form()?).await?;
        let label = durable::text_if_exists(&fresh.join("backup_label"))?;
        let pgdata = fresh.to_owned();
        // The scan is allowed to fail, because most backups contain no WAL.
        let own = off_loop(move || Ok(wal::scan_end(&pgdata, ScanStart::Redo).ok())).await?;
        let fits = remote.lineage.owner_of(control.checkpoint) == control.timeline
            && own.as_ref().is_none_or(|own| own.lineage.can_follow(own.end, &remote.lineage));
        if !fits {
            let timeline = control.timeline;
            return Err(Error::BadCopy(format!(
                "its timeline {timeline} has diverged from the primary's history"
            )));
        }
        self.compare_with_old_data(fresh, backup_start(&label).unwrap_or(control.redo), &remote.lineage)
            .await?;
        remote.install_histories(fresh, self.pg.site.run_as)?;
        let from = own.map(|own| own.end).or_else(|| backup_start(&label)).unwrap_or(control.redo);
        self.fetch_for_copy(fresh, from, &remote, params, report_progress).await?;
        // A custom command may not have flushed its files.
        let args = ["--sync-only".to_string(), format!("--pgdata={}", fresh.display())];
        watched::run_quiet("initdb", self.pg.program("initdb", &args), STALL_LIMIT).await
    }

    /// Keeps a backup that began at `start` from replacing data that it should have, but lacks.
    async fn compare_with_old_data(&self, fresh: &Path, start: Lsn, primary: &Lineage) -> Result<()> {
        let (pgdata, fresh) = (self.pg.site.dir.pgdata(), fresh.to_owned());
        let fork = self.pg.lineage().common_end(Lsn(u64::MAX), primary).unwrap_or(Lsn::ZERO);
        off_loop(move || {
            let (Ok(old), backup) = (DataFiles::open(&pgdata), DataFiles::open(&fresh)?) else {
                return Ok(());
            };
            // Data that is older than the backup may have pages that were removed for a good reason.
            if old.sysid() != backup.sysid() || old.redo.min(fork) < start {
                return Ok(());
            }
            match old.find_loss_in(&backup, start)? {
                Some(file) => Err(Error::BackupLacksPages(file)),
                None => Ok(()),
            }
        })
        .await
    }
}

/// Parses the WAL start location of a `backup_label`.
pub(super) fn backup_start(label: &str) -> Option<Lsn> {
    label.strip_prefix("START WAL LOCATION: ")?.split_whitespace().next()?.parse().ok()
}

/// Reports the size of `directories` as the progress of a copy of about `total` bytes (0: unknown).
async fn report_growth(
    name: &str,
    (directories, total): (Vec<PathBuf>, u64),
    watchdog: &Watchdog,
    report_progress: &impl Fn(Progress),
) -> Infallible {
    let mut pause = REPORT_INTERVAL;
    loop {
        sleep(pause).await;
        let began = std::time::Instant::now();
        let directories = directories.clone();
        let bytes = off_loop(move || Ok(directories.iter().map(|f| tree_bytes(f)).sum::<u64>())).await;
        // Measuring a million files must not keep a core busy.
        pause = (began.elapsed() * 10).clamp(REPORT_INTERVAL, STALL_LIMIT / 4);
        let bytes = bytes.unwrap_or(0);
        watchdog.set_output_bytes(bytes);
        // A backup may be larger than the database is now.
        let percent = (bytes * 100).checked_div(total).and_then(|p| u8::try_from(p.min(99)).ok());
        report_progress(progress("clone", percent, &format!("{} MB copied by {name}", bytes >> 20)));
    }
}
