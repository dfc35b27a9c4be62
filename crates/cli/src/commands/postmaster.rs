//! `postmaster`: runs PostgreSQL inside its own systemd unit. Hidden.

use std::process::ExitCode;

use anyhow::{Context, Result};
use host_config::HostConfig;

pub use super::run::Args;
use super::run::unit;
use crate::globals::Globals;

pub fn run(args: &Args, _: &Globals) -> Result<ExitCode> {
    let config = HostConfig::load(&args.config)?;
    let refused = "TAN0841: this unit is managed by Tanist and cannot be started directly (use 'systemctl start tanist' or 'tanist restart')";
    let in_order = unit(&config).context(refused)?.serve(&agent::pgdata(&config)).context(refused)?;
    Ok(if in_order { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
