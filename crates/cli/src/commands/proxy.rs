//! `proxy`: the front door, on a database host or alone on an application's.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;

use crate::globals::Globals;
use crate::logging::log_to_stderr;

/// Interval at which the proxy of a host that is joining looks for the cluster's settings.
const POLL: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
pub struct Args {
    /// Configuration file, in TOML or, if its name ends in .ini, in PgBouncer's format.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Read the file as a member's host configuration.
    #[arg(long, hide = true)]
    host: bool,
}

/// Serves clients until it is told to stop.
pub fn run(args: &Args, _: &Globals) -> Result<ExitCode> {
    log_to_stderr();
    let config = match args.host {
        true => {
            let host = host_config::HostConfig::load(&args.config)?;
            wait_until_settings_are_known(&host);
            proxy::member::load(host, &args.config)?
        }
        false => proxy::Config::load(&args.config)?,
    };
    proxy::run(config)?;
    Ok(ExitCode::SUCCESS)
}

fn wait_until_settings_are_known(host: &host_config::HostConfig) {
    if agent::settings::proxy::are_known(host) {
        return;
    }
    tracing::info!("waiting for this host to join the cluster before starting the proxy");
    while !api::settings::proxy::file(host).exists() {
        std::thread::sleep(POLL);
    }
}
