//! `agent`: the agent, which the guard starts. Hidden.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use agent::host::declared;
use anyhow::Result;
use host_config::HostConfig;
use tokio::runtime::{Builder, Runtime};

pub use super::run::Args;
use crate::globals::Globals;
use crate::logging::{self, log_to_guard};

/// The interval at which a host that is not yet a member reads its declaration again.
const DECLARATION_POLL: Duration = Duration::from_secs(2);

pub fn run(args: &Args, _: &Globals) -> Result<ExitCode> {
    log_to_guard();
    let config = HostConfig::load(&args.config)?;
    logging::configure("agent", &config.log);
    // Heartbeats run on one thread, which is cheapest when idle. Work that may block on a disk or on
    // PostgreSQL has two other threads, so a blocked action delays neither heartbeats, the probe nor the next
    // action.
    let (heartbeats, actions) = (runtime("agent", 1)?, runtime("actions", 2)?);
    if config.is_declared() {
        let (config, file) = (config.clone(), args.config.clone());
        std::thread::Builder::new()
            .name("declaration".into())
            .spawn(move || exit_if_changed(&config, &file))?;
    }
    let agent = agent::start::run(config, actions.handle().clone(), proxy::member::check);
    let ended = heartbeats.block_on(async { heartbeats.spawn(agent).await });
    guard::log::wait_until_written();
    ended??;
    Ok(ExitCode::SUCCESS)
}

/// Lets the guard start a new agent if the declaration changes while this host waits to create or join its cluster.
fn exit_if_changed(config: &HostConfig, file: &Path) {
    while declared::must_enroll(config) {
        let is_changed = |new: HostConfig| {
            new != *config
                && agent::guard_socket(&new) == agent::guard_socket(config)
                && new.data_dir == config.data_dir
        };
        if HostConfig::load(file).is_ok_and(is_changed) {
            tracing::info!("the declaration has changed; restarting the agent");
            agent::restart_agent();
        }
        std::thread::sleep(DECLARATION_POLL);
    }
}

fn runtime(name: &str, threads: usize) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    // Child programs die with the thread that started them, and `block_in_place` can retire any worker.
    builder.thread_keep_alive(Duration::from_secs(u32::MAX.into()));
    Ok(builder.thread_name(name).worker_threads(threads).enable_all().build()?)
}
