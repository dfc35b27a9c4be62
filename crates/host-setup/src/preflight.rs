//! `tanist run --check`: finds errors that would keep an agent from starting.
//!
//! It writes no file and binds no configured port, so it is safe while an agent is running.

use std::net::TcpListener;

use cluster::address::host_of;
use cluster::command::Kind;
use host_config::{HostConfig, host_port, split_addresses};
use postgres::{Programs, Secrets};

use super::host::{HostError, declared};
use agent::base::error::StartError;
use agent::base::paths::server_dir;
use agent::base::{build, environment, level};
use agent::security::secrets::read_token;
use agent::security::server_tls::own_identity;

#[derive(Debug, thiserror::Error)]
pub enum PreflightError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(
        "TAN0207: the cluster is at compatibility level {agreed}, but this version supports only \
         level {own} and would stop PostgreSQL. Install the version that the other members run"
    )]
    Outdated { agreed: u32, own: u32 },
}

/// Checks the agent's files, compatibility level and listen addresses.
pub fn check(config: &HostConfig) -> Result<(), PreflightError> {
    environment::load(config).map_err(StartError::from)?;
    declared::check(config)?;
    if !declared::must_enroll(config) {
        files(config)?;
    }
    let (agreed, own) = (level::recorded(config), build::level());
    if agreed > own {
        return Err(PreflightError::Outdated { agreed, own });
    }
    for address in split_addresses(&config.listen.api).chain(split_addresses(&config.listen.peers)) {
        let failed = |e: std::io::Error| HostError::Address { address: address.into(), why: e.to_string() };
        TcpListener::bind(host_port(host_of(address), 0)).map_err(failed)?;
    }
    Ok(())
}

fn files(config: &HostConfig) -> Result<(), StartError> {
    own_identity(config)?;
    read_token(&config.token_file)?;
    let secrets = server_dir(config)?.secrets();
    Secrets::load(&secrets)?.ok_or(StartError::NoSecrets(secrets))?;
    if let Some(server) = config.postgres.as_ref().filter(|_| config.kind == Kind::Data) {
        Programs::for_member(&config.data_dir, &server.bin_dir)?;
    }
    Ok(())
}
