//! Sets up a host that is configured with `seeds`, by creating or joining the cluster.
//!
//! This runs in the agent, so the guard provides the directory lock and the signal handling while a host
//! waits. If the host is killed before it has a bootstrap file or a state store, the setup starts over.

pub mod api_access;
mod credentials;
mod from_backup;
pub mod liveness;
pub mod objection;
pub mod proxy;
mod rounds;
mod wait_log;

use std::path::{Path, PathBuf};

use cluster::command::Kind;
use guard::client::Client as Guard;
use guard::protocol::{GuardEvent, ShutdownWait};
use host_config::{ConfigError, HostConfig, UnknownVariable};
use postgres::Programs;
use postgres::layout::is_vacant;
use rustix::fs::Access;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use wal::control_file::ControlFile;

use super::HostError;
use agent::base::error::StartError;
use agent::base::paths;
use agent::membership::admit::shared_secret::SharedSecret;
use agent::membership::bootstrap;
use agent::membership::retired_store::RetiredStore;
use agent::monitor::probes::KEEPALIVE_INTERVAL;

/// Checks a host configured with `seeds` for errors that retrying cannot fix. Writes nothing.
pub fn check(config: &HostConfig) -> Result<(), HostError> {
    if config.is_declared() {
        check_writable(&config.data_dir)?;
    }
    // The remaining checks apply only before joining. An existing member can start without the shared secret.
    if !must_enroll(config) {
        return Ok(());
    }
    if let Some(unknown) = config.unknown_variables().into_iter().find(UnknownVariable::is_critical) {
        return Err(HostError::Declared(ConfigError::Declaration(unknown.to_string()).to_string()));
    }
    let read = |file: Option<&Path>| file.map(SharedSecret::read).transpose().map_err(HostError::Declared);
    if read(config.secret_file.as_deref())? == read(config.proxy_secret_file.as_deref())? {
        let why =
            "TAN0061: secret_file and proxy_secret_file contain the same secret. Create another for proxies";
        return Err(HostError::Declared(why.into()));
    }
    paths::server_dir(config)?;
    major(config)?;
    config.restore.as_ref().map(super::restore::source::parse).transpose()?;
    let pgdata = paths::pgdata(config);
    let is_unknown = !is_vacant(&pgdata) && ControlFile::read(&pgdata).is_err() && !config.tls.cert.exists();
    if is_unknown || config.data_dir.join("PG_VERSION").exists() {
        return Err(HostError::Declared(format!(
            "TAN0071: '{}' contains data that does not belong to a member. Nothing was changed; use an empty \
             data_dir, or 'tanist adopt' for an existing server",
            config.data_dir.display()
        )));
    }
    Ok(())
}

/// Whether this host has yet to create or join its cluster. False for a member that is moving to a forced new
/// store.
#[must_use]
pub fn must_enroll(config: &HostConfig) -> bool {
    let store = paths::store_dir(config);
    config.is_declared()
        && matches!(bootstrap::known_start(config), Ok(None))
        && RetiredStore::of(&store).incarnation == 0
        && !store.with_extension("founded").exists()
}

/// Returns when this host has its credentials, and responds to the guard in the meantime.
pub async fn enroll(
    config: &HostConfig,
    guard: &Guard,
    events: &mut mpsc::UnboundedReceiver<GuardEvent>,
    runtime: &Handle,
) -> Result<(), StartError> {
    for unknown in config.unknown_variables() {
        tracing::warn!("ignoring {unknown}");
    }
    if !must_enroll(config) && !from_backup::must_install(config) {
        return Ok(());
    }
    // The server of a removed member may still be running.
    guard.kill_tree().await?;
    let mut rounds = runtime.spawn(set_up(config.clone()));
    loop {
        tokio::select! {
            ended = &mut rounds => {
                let ended = ended.map_err(|why| StartError::Store(why.to_string()))?;
                return ended.map_err(|why| StartError::Store(why.to_string()));
            }
            Some(GuardEvent::Stopping) = events.recv() => guard.wait_for(ShutdownWait::Nothing).await?,
            () = tokio::time::sleep(KEEPALIVE_INTERVAL) => guard.status().await.map(|_| ())?,
        }
    }
}

/// Removes this host's pledge to let one seed create the cluster. The host now has a state store, which
/// already prevents it from creating a second cluster.
pub fn forget_pledge(config: &HostConfig, runtime: &Handle) {
    if !config.is_declared() {
        return;
    }
    let file = record_file(config);
    runtime.spawn(async move {
        if let Err(why) = os::durable::remove(&file) {
            tracing::warn!(%why, "could not remove the founding record");
        }
    });
}

async fn set_up(config: HostConfig) -> Result<(), HostError> {
    if must_enroll(&config) {
        rounds::run(config.clone()).await?;
    }
    if from_backup::must_install(&config) {
        from_backup::install(&config).await?;
    }
    Ok(())
}

fn record_file(config: &HostConfig) -> PathBuf {
    config.data_dir.join("founding.json")
}

fn major(config: &HostConfig) -> Result<Option<u32>, HostError> {
    let Some(server) = config.postgres.as_ref().filter(|_| config.kind == Kind::Data) else {
        return Ok(None);
    };
    if server.bin_dir.as_os_str().is_empty() {
        let why =
            "TAN0039: could not find a PostgreSQL installation. Install one, or set TANIST_POSTGRES_BIN_DIR";
        return Err(HostError::Declared(why.into()));
    }
    Ok(Some(Programs::for_member(&config.data_dir, &server.bin_dir)?.version.major()))
}

fn check_writable(dir: &Path) -> Result<(), HostError> {
    let nearest = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
    // The dot makes the call fail for anything but a directory.
    rustix::fs::access(nearest.join("."), Access::WRITE_OK).map_err(|why| {
        HostError::Declared(format!(
            "TAN0062: could not write to data directory '{}': {why}. Nothing was started; make it writable for \
             user ID {}, or set TANIST_DATA_DIR",
            dir.display(),
            os::RunAs::current().uid
        ))
    })
}
