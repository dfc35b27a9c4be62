//! `agent`: the agent, which the guard starts. Hidden.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use agent::membership::start_error;
use agent::{StartError, start};
use anyhow::Result;
use guard::client::Client as Guard;
use host_config::HostConfig;
use host_setup::host::declared;
use tokio::runtime::{Builder, Handle, Runtime};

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
    let agent = {
        let runtime = actions.handle().clone();
        async move {
            let ended = serve(&config, runtime).await;
            if let Err(why) = &ended {
                start_error::announce(&config, why).await;
            }
            ended
        }
    };
    let ended = heartbeats.block_on(async { heartbeats.spawn(agent).await });
    guard::log::wait_until_written();
    ended??;
    Ok(ExitCode::SUCCESS)
}

/// Makes this host a member if it is not one yet, and runs its agent with the API and the RDS observer.
async fn serve(config: &HostConfig, runtime: Handle) -> Result<(), StartError> {
    let (guard, mut news) = Guard::connect(&agent::guard_socket(config)).await?;
    let mut liveness = declared::liveness::serve(config).await?;
    declared::enroll(config, &guard, &mut news, &runtime).await?;
    let agent = start::assemble(config.clone(), guard, news, runtime.clone(), proxy::member::check).await?;
    let context = &agent.dispatcher.context;
    declared::forget_pledge(config, &runtime);
    runtime.spawn(declared::objection::run(config.clone(), context.shared.clone()));
    runtime.spawn(rds_observer::observe(config.name.clone(), context.store.clone(), context.shared.clone()));
    liveness.shutdown().await;
    api_server::serve(agent.dispatcher.clone()).await?;
    agent.run().await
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
