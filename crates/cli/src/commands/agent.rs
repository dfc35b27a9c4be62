//! `agent`: the agent, which the guard starts. Hidden.

use std::process::ExitCode;

use anyhow::Result;
use host_config::HostConfig;
use tokio::runtime::{Builder, Runtime};

pub use super::run::Args;
use crate::globals::Globals;
use crate::logging::{self, log_to_guard};

pub fn run(args: &Args, _: &Globals) -> Result<ExitCode> {
    log_to_guard();
    let config = HostConfig::load(&args.config)?;
    logging::configure("agent", &config.log);
    // Heartbeats keep to one thread, which costs least at rest; what may wait
    // for a disk or a server runs on others and never delays them.
    // Two of them, so that a blocking action delays neither the probe nor the next action.
    let (heartbeats, actions) = (runtime("agent", 1)?, runtime("actions", 2)?);
    let agent = agent::start::run(config, actions.handle().clone(), proxy::member::check);
    let ended = heartbeats.block_on(async { heartbeats.spawn(agent).await });
    guard::log::wait_until_written();
    ended??;
    Ok(ExitCode::SUCCESS)
}

fn runtime(name: &str, threads: usize) -> Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    Ok(builder.thread_name(name).worker_threads(threads).enable_all().build()?)
}
