//! Restores a new cluster's database from `[restore]`, on the seed that creates the cluster.
//!
//! The restored copy stays in a staging directory until the bootstrap file exists. A seed that is killed
//! before then still counts as having no data. One that is killed later installs the copy at its next start.

use std::time::{Duration, Instant};

use cluster::Settings;
use cluster::report::Progress;
use host_config::{HostConfig, RestoreSection};
use os::RunAs;
use os::sync::Mutex;
use postgres::config::hba::AuthFileKind;
use postgres::config::parameters;
use postgres::{Error, Programs, Secrets};

use crate::host::restore::source::Source;
use crate::host::restore::workspace::Workspace;
use crate::host::{HostError, RESTORE_RECORD, etcd, restore_in_progress};
use agent::membership::bootstrap;

const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(600);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The secrets and settings that the new cluster takes from a restore that is ready to install.
pub(super) struct Staged {
    pub secrets: Secrets,
    pub settings: Settings,
}

/// Tries the restore once. A failure is logged, and followed by a pause that doubles each time.
pub(super) async fn attempt(
    config: &HostConfig,
    section: &RestoreSection,
    pause: &mut Duration,
) -> Option<Staged> {
    match stage(config, section).await {
        Ok(staged) => return Some(staged),
        Err(why) => {
            *pause = (*pause * 2).clamp(RETRY_MIN, RETRY_MAX);
            tracing::error!("could not restore the database, trying again in {pause:?}: {why}");
        }
    }
    tokio::time::sleep(*pause).await;
    None
}

/// Whether this host is creating the cluster from a restored backup that it has yet to install as its data
/// directory.
pub(super) fn must_install(config: &HostConfig) -> bool {
    config.is_declared() && bootstrap::must_bootstrap(config) && config.data_dir.join(RESTORE_RECORD).exists()
}

pub(super) async fn install(config: &HostConfig) -> Result<(), HostError> {
    let Some(mut work) = open(config)? else { return Ok(()) };
    work.install().await?;
    work.close().map(drop)
}

/// Removes a restore that this host no longer needs.
pub(super) async fn discard(config: &HostConfig) -> Result<(), HostError> {
    let Some(work) = open(config)? else { return Ok(()) };
    work.discard().await
}

/// Opens the workspace of an earlier automatic restore, if any. Fails if the operator started the restore,
/// because its files must not be used or removed automatically.
fn open(config: &HostConfig) -> Result<Option<Workspace>, HostError> {
    match Workspace::open(&config.data_dir)? {
        Some(work) if work.record.pause || work.record.host.is_some() => {
            Err(restore_in_progress(&config.data_dir))
        }
        found => Ok(found),
    }
}

async fn stage(config: &HostConfig, section: &RestoreSection) -> Result<Staged, HostError> {
    let logged = Mutex::new(None::<Instant>);
    let report = |progress: Progress| {
        let mut logged = logged.lock();
        if progress.what == backup::WARNING {
            tracing::warn!("restoring the database: {}", progress.detail);
        } else if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged = Some(Instant::now());
            tracing::info!(percent = progress.percent, "restoring the database: {}", progress.detail);
        }
    };
    let pg_bin = config.postgres.as_ref().ok_or(HostError::NoPostgres)?.bin_dir.as_path();
    let mut settings = config.first_start.settings().map_err(Error::FirstStart)?;
    check_settings(&settings, &Programs::find(pg_bin)?).await?;
    etcd::require_unused_name(config.store.as_ref(), &config.cluster)?;
    let found = open(config)?;
    let mut work = match found {
        Some(work) if work.record.can_continue(section, false) && work.record.pg_bin == pg_bin => {
            work.resume(section.clone(), &report).await?
        }
        other => {
            if let Some(work) = other {
                work.discard().await?;
            }
            let source = Source::examine(section, &config.data_dir, Some(pg_bin), &report).await?;
            Workspace::recover(&config.data_dir, source, false, None, &report).await?
        }
    };
    work.finish(&report).await?;
    let staging = work.staging();
    bootstrap::check_repository(config, &staging).await?;

    let (carried, summary) = (work.settings()?, &work.record.summary);
    settings.parameters = carried.parameters.into_iter().chain(settings.parameters).collect();
    settings.ident = carried.ident;
    settings.memory_mb = config.first_start.memory_mb.unwrap_or(carried.memory_mb);
    settings.wal_volume_mb = config.first_start.wal_volume_mb.unwrap_or(carried.wal_volume_mb);
    if settings.hba.is_empty() {
        settings.hba = carried.hba;
    }
    settings.check().map_err(|why| Error::FirstStart(why.into()))?;
    let (lsn, last_commit) = (summary.lsn.as_deref(), summary.last_commit.as_deref());
    tracing::info!(backup = %summary.backup, backup_ended = %summary.backup_ended, lsn, last_commit, "restored the database");
    for notice in &summary.notices {
        tracing::warn!("{notice}");
    }
    if settings.backup.repository().is_none() {
        tracing::warn!("backups are off in the restored cluster; set backup.repository to a new location");
    }
    Ok(Staged { secrets: work.secrets()?, settings })
}

/// The checks of `[first_start]` that need no data directory.
async fn check_settings(settings: &Settings, programs: &Programs) -> postgres::Result<()> {
    AuthFileKind::Hba.check(&settings.hba)?;
    for (name, value) in &settings.parameters {
        parameters::check(name, value)?;
        // Skip extension parameters, which PostgreSQL cannot validate without their library, and secrets,
        // which must not appear on a command line.
        if !name.contains('.') && !cluster::redact::is_secret_parameter(name) {
            programs.normalized_value(name, value, RunAs::for_server()?).await?;
        }
    }
    Ok(())
}
