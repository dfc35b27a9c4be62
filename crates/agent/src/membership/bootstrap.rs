//! Decides how the store starts, and creates the cluster on its first member.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::standby::StandbyLink;
use backup::Pgbackrest;
use cluster::command::{Change, Command, Kind, StandbyChange};
use cluster::policy::Sizing;
use host_config::HostConfig;
use postgres::config::ServerConfig;
use postgres::layout::{is_vacant, remove_tree};
use postgres::{Error, InitdbOptions, LocalServer};
use store::embedded::RaftStartMode;
use store::{Store, SubmitError};
use tokio::runtime::Handle;
use wal::control_file::ControlFile;

use super::join::RETRY_INTERVAL;
use super::open_store;
use super::retired_store::was_retired;
use crate::base::paths::{self, store_dir};
use crate::base::random::random_number;
use crate::base::sizing::initial_sizing;
use crate::base::{clock, level};
use crate::standby_cluster;

/// The retry interval while an adopted data directory is missing, or the source cluster's replication
/// password cannot be stored.
const FILE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Chooses between reopening the store and bootstrapping one; `None` means that this host must join. Fails if
/// the existing store is not of the configured kind.
pub fn known_start(config: &HostConfig) -> Result<Option<RaftStartMode>, String> {
    if open_store::was_member(config)? {
        return Ok(Some(RaftStartMode::Restart));
    }
    Ok(must_bootstrap(config).then_some(RaftStartMode::Bootstrap))
}

/// Whether this host has a bootstrap file and has not left a cluster before.
#[must_use]
pub fn must_bootstrap(config: &HostConfig) -> bool {
    config.bootstrap.as_ref().is_some_and(|f| f.exists()) && !was_retired(&store_dir(config))
}

/// Stages the database that `[first_start]` declares, and returns the options for `Action::Initdb`. This
/// precedes the creation of the store, so that an invalid value never enters the cluster state.
pub async fn prepare(
    config: &HostConfig,
    local: &Arc<LocalServer>,
    runtime: &Handle,
) -> postgres::Result<Arc<InitdbOptions>> {
    let section = &config.first_start;
    let options = Arc::new(InitdbOptions {
        locale: section.locale.clone(),
        encoding: section.encoding.clone(),
        wal_segment_mb: section.wal_segment_mb,
        database: section.database.clone(),
        sql: postgres::InitialSql { text: section.sql.clone(), files: section.sql_files.clone() },
        role: section.user.clone().zip(section.password_file.clone()),
    });
    if config.restore.is_some() && must_bootstrap(config) && creates_database(config) {
        let why = "[restore] was added after this host began an empty cluster; remove the section, or empty data_dir on every seed";
        return Err(Error::FirstStart(why.into()));
    }
    let for_database = host_config::FirstStart {
        trusted_proxies: Vec::new(),
        memory_mb: None,
        wal_volume_mb: None,
        ..section.clone()
    };
    // With `[restore]`, the restore has already applied `[first_start]`.
    if for_database.is_default() || config.restore.is_some() || !must_bootstrap(config) {
        return Ok(options);
    }
    if !creates_database(config) {
        tracing::warn!("ignoring [first_start], because this host does not create a new database");
        return Ok(options);
    }
    let cluster::Settings { parameters, hba, .. } = section.settings().map_err(Error::FirstStart)?;
    let server = ServerConfig { parameters, hba, sizing: initial_sizing(config), ..local.pg.config() };
    let (local, config) = (local.clone(), config.clone());
    tracing::info!("creating the database as declared in [first_start]");
    // Run this on another runtime, because the guard kills an agent whose main thread blocks on the disk.
    let stage = async move {
        local.rebuilder.stage_initdb(&options, &server).await?;
        check_repository(&config, &local.site().dir.pgdata_new()).await.map(|()| options)
    };
    runtime.spawn(stage).await.map_err(|why| Error::Canceled(why.to_string()))?
}

/// Checks the backup repository of `[first_start]` from this host. `staged` is the new data directory.
pub async fn check_repository(config: &HostConfig, staged: &Path) -> postgres::Result<()> {
    let settings = &config.first_start.backup;
    let Some(repository) = settings.repository() else { return Ok(()) };
    let refused = |why: backup::Error| Error::FirstStart(format!("backup.repository: {why}"));
    // The cluster has no stanza yet, so any existing one belongs to another cluster.
    let tool = Pgbackrest::new(config.data_dir.join("pgbackrest.first"), "", paths::owner(config)?);
    tool.configure(settings, staged).map_err(refused)?;
    let checked = tool.check(&repository, staged).await.map_err(refused);
    checked.and(remove_tree(&tool.dir))
}

/// Whether this host runs initdb for a new cluster. False for an adopted or restored server, a standby
/// cluster and RDS, which are described in the bootstrap file.
fn creates_database(config: &HostConfig) -> bool {
    let is_plain = config.bootstrap.as_ref().is_some_and(|file| file.metadata().is_ok_and(|m| m.len() == 0));
    config.kind == Kind::Data && is_plain && is_vacant(&paths::pgdata(config))
}

/// The settings of the configuration file, if this host creates the database.
fn declared_settings(config: &HostConfig) -> Option<cluster::Settings> {
    let mut settings = config.first_start.settings().ok().filter(|_| creates_database(config))?;
    settings.parameters.entry(cluster::policy::STANDBY_FEEDBACK.into()).or_insert_with(|| "on".into());
    Some(settings)
}

/// Initializes the cluster state unless it already exists, then removes the bootstrap file.
pub async fn claim(config: &HostConfig, store: &Store) {
    // The file holds an adopted server's settings, a standby cluster's link or an observer's RDS instances.
    // It is empty for a new database.
    let mut first = config.bootstrap.as_ref().and_then(|f| std::fs::read(f).ok()).unwrap_or_default();
    let rds = (config.kind == Kind::Witness)
        .then(|| serde_json::from_slice(&std::mem::take(&mut first)).ok())
        .flatten();
    let pgdata = paths::pgdata(config);
    let link = serde_json::from_slice::<StandbyLink>(&first).ok();
    let keep =
        |link: &StandbyLink| standby_cluster::keep_password(&paths::server_dir(config)?, &link.password);
    while let Some(Err(why)) = link.as_ref().map(keep) {
        tracing::error!(%why, "could not store the link's password");
        tokio::time::sleep(FILE_RETRY_INTERVAL).await;
    }
    // Wait for the adopted data directory, so that initdb does not create an empty one in its place.
    while link.is_none() && !first.is_empty() && ControlFile::read(&pgdata).is_err() {
        tracing::error!("TAN0052: the adopted data directory is missing; move it to '{}'", pgdata.display());
        tokio::time::sleep(FILE_RETRY_INTERVAL).await;
    }
    // A standby cluster must not use the backup repository of its source.
    let backup = cluster::backup::BackupSettings::default();
    let linked = link.as_ref().map(|link| cluster::Settings { backup, ..link.settings.clone() });
    let declared = declared_settings(config);
    let first = linked
        .or(declared)
        .map(|settings| sized(config, settings))
        .unwrap_or_else(|| serde_json::from_slice(&first).unwrap_or_default());
    let mut settings = cluster::Settings { durability: config.durability, ..first };
    if rds.is_none() && link.is_none() {
        settings.proxy = api::settings::proxy::recommended();
        settings.verification_interval_s = cluster::policy::VERIFICATION_INTERVAL_S;
    }
    let (cluster, members) = (config.cluster.clone(), config.registrations());
    let there = ControlFile::read(&pgdata);
    let change = Change::Claim {
        cluster,
        settings: Box::new(settings),
        members,
        store: random_number(),
        adopts: there.ok().map(|found| newest_timeline(&pgdata).unwrap_or(found.timeline)),
        rds,
    };
    let change = match link {
        Some(StandbyLink { source, .. }) => {
            Change::Standby(StandbyChange::Begin { claim: Box::new(change), source })
        }
        None => change,
    };
    let command = Command { at_ms: clock::unix_ms(), by: config.name.clone(), change };
    let mut logged = None;
    loop {
        match store.submit(command.clone()).await {
            Ok(_) => break level::raise_new_cluster(config, store).await,
            Err(SubmitError::Refused(cluster::CommandRefusal::ClusterExists(_))) => break,
            Err(why) if logged.as_ref() == Some(&why) => {}
            Err(why) => {
                tracing::warn!(%why, "could not initialize the cluster state yet");
                logged = Some(why);
            }
        }
        tokio::time::sleep(RETRY_INTERVAL.0).await;
    }
    if let Some(file) = &config.bootstrap
        && let Err(why) = std::fs::remove_file(file)
    {
        tracing::warn!(%why, "could not remove the bootstrap file; remove it manually");
    }
}

fn sized(config: &HostConfig, mut settings: cluster::Settings) -> cluster::Settings {
    let Sizing { memory_mb, wal_volume_mb } = initial_sizing(config);
    (settings.memory_mb, settings.wal_volume_mb) = (memory_mb, wal_volume_mb);
    let chosen: Vec<_> = settings
        .sized_parameters()
        .map(|(name, value)| format!("{name}={value}{}", Sizing::version_note(&name)))
        .collect();
    if !chosen.is_empty() {
        tracing::info!(memory_mb, wal_volume_mb, "sized the new cluster: {}", chosen.join(", "));
    }
    settings
}

/// The timeline on which the WAL ends. A standby's control file may be several promotions behind.
fn newest_timeline(pgdata: &Path) -> Option<cluster::Timeline> {
    let scanned = tokio::task::block_in_place(|| wal::scan_end(pgdata, wal::ScanStart::Redo));
    scanned.ok().map(|end| end.lineage.timeline)
}
