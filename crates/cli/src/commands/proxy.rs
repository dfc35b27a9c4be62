//! `proxy`: runs the proxy, on a member or standalone.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::Result;
use host_setup::host::declared::proxy::{Discontinuity, Enrollment};
use tokio::signal::unix::{SignalKind, signal};

use crate::client::CONFIG;
use crate::globals::Globals;
use crate::logging::{self, log_to_stderr};

/// Interval at which the proxy of a host that is joining looks for the cluster's settings.
const POLL: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
pub struct Args {
    /// Configuration file, in TOML or, if its name ends in .ini, in PgBouncer's format. Without it, the proxy
    /// enrolls in $TANIST_CLUSTER through $TANIST_SEEDS, with the secret in $TANIST_PROXY_SECRET_FILE.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Read the file as a member's host configuration.
    #[arg(long, hide = true, requires = "config")]
    host: bool,
}

pub fn run(args: &Args, _: &Globals) -> Result<ExitCode> {
    let Some(file) = &args.config else { return run_declared() };
    log_to_stderr();
    let config = match args.host {
        true => {
            let host = host_config::HostConfig::load(file)?;
            logging::configure("proxy", &host.log);
            wait_until_settings_are_known(&host);
            // The declaration may have been corrected in the meantime.
            proxy::member::load(host_config::HostConfig::load(file).unwrap_or(host), file)?
        }
        false => {
            logging::configure("proxy", &logging::from_environment()?);
            proxy::Config::load(file)?
        }
    };
    proxy::run(config)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs a proxy without `--config`: it enrolls with the agents in `$TANIST_SEEDS`, then runs like a member's
/// proxy.
fn run_declared() -> Result<ExitCode> {
    let Some(host) = host_config::HostConfig::load_for_proxy()? else {
        let usage =
            "specify --config <FILE>, or set TANIST_CLUSTER, TANIST_SEEDS and TANIST_PROXY_SECRET_FILE\n";
        clap::Error::raw(clap::error::ErrorKind::MissingRequiredArgument, usage).exit()
    };
    logging::configure("proxy", &host.log);
    log_to_stderr();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    if let Some(enrollment) = runtime.block_on(unless_stopped(Enrollment::begin(&host)))? {
        let discontinuity = enrollment?.keep(proxy::last_heard);
        runtime.spawn(unless_stopped(async { restart(discontinuity.await) }));
        proxy::run(proxy::member::load(host, Path::new(CONFIG))?)?;
    }
    // A DNS lookup in progress must not delay the exit.
    runtime.shutdown_background();
    Ok(ExitCode::SUCCESS)
}

/// Returns `None` on SIGTERM or SIGINT. The handlers are needed because PID 1 receives only the signals that it
/// handles.
async fn unless_stopped<T>(work: impl Future<Output = T>) -> Result<Option<T>> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    tokio::select! {
        done = work => Ok(Some(done)),
        _ = terminate.recv() => Ok(None),
        _ = interrupt.recv() => Ok(None),
    }
}

/// Replaces this process, so that no supervisor is needed. Clients are disconnected: their sessions must not
/// continue on a database that lacks their earlier commits.
fn restart(why: Discontinuity) {
    tracing::warn!("{why}");
    guard::log::wait_until_written();
    let mut args = std::env::args_os();
    let why = Command::new(args.next().unwrap_or_default()).args(args).exec();
    tracing::error!(%why, "could not restart the proxy; exiting");
    guard::log::wait_until_written();
    std::process::exit(1);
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
