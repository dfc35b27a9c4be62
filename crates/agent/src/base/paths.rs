//! Where this host keeps its files and sockets.

use std::path::PathBuf;

use cluster::command::Kind;
use host_config::HostConfig;
use postgres::{NodeDir, RunAs};

#[must_use]
pub fn guard_socket(config: &HostConfig) -> PathBuf {
    let short = config.postgres.as_ref().and_then(|p| p.socket_dir.clone());
    short.unwrap_or_else(|| config.data_dir.join("run")).join("guard.sock")
}

#[must_use]
pub fn pgdata(config: &HostConfig) -> PathBuf {
    config.data_dir.join("pgdata")
}

/// Where a witness keeps WAL.
#[must_use]
pub fn wal_dir(config: &HostConfig) -> PathBuf {
    config.data_dir.join("wal")
}

/// The directory of the state store and the election state.
#[must_use]
pub fn store_dir(config: &HostConfig) -> std::path::PathBuf {
    config.data_dir.join("store")
}

/// The server's directories. Fails if the socket path is too long.
pub fn server_dir(config: &HostConfig) -> Result<NodeDir, postgres::Error> {
    match config.postgres.as_ref().and_then(|p| p.socket_dir.as_ref()) {
        Some(sockets) => NodeDir::with_sockets(&config.data_dir, sockets),
        None => NodeDir::new(&config.data_dir),
    }
}

/// The owner of the server's directory. A witness may lack the PostgreSQL user, and then uses the current
/// one.
pub fn owner(config: &HostConfig) -> Result<RunAs, postgres::Error> {
    RunAs::for_server()
        .or_else(|why| if config.kind == Kind::Data { Err(why.into()) } else { Ok(RunAs::current()) })
}
