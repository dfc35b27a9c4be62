//! `health`: one health check as an exit status, for scripts, and for container images without an HTTP client.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use api::{Client, ClientError};
use serde::de::IgnoredAny;

use crate::globals::Globals;
use crate::local_host::HostArgs;
use crate::{client, output};

const CONNECT_LIMIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CLUSTER: &str = "cluster";

#[derive(clap::Args)]
pub struct Args {
    /// Health check to request from the agent. `cluster` passes once all members have settled.
    #[arg(default_value = "readiness", value_parser = ["liveness", "readiness", "primary", "replica", CLUSTER])]
    check: String,
    /// Check the agent of this host configuration file [default: the first agent of --api].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check instead that the proxy at this address can serve clients.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["check", "config"])]
    proxy: Option<String>,
    /// Repeat the check until it passes, for at most this long, such as 2m.
    #[arg(long, value_name = "DURATION", value_parser = crate::args::duration_ms)]
    wait: Option<u64>,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let limit = Duration::from_millis(args.wait.unwrap_or(0));
    if let Some(address) = &args.proxy {
        repeat(limit, async || check_proxy(address).await).await?;
    } else {
        let host = HostArgs { config: args.config.clone() };
        let client = if host.config.is_some() { client::of_host(&host.load()?) } else { globals.client()? };
        if args.check == CLUSTER {
            repeat(limit, async || check_cluster(&client).await).await?;
        } else {
            repeat(limit, async || check_agent(client.clone(), &args.check).await).await?;
        }
    }
    output::finish(globals.json, &serde_json::json!({ "healthy": true }), "Healthy.")
}

/// Repeats `check` until it passes. After `limit`, returns its last error.
async fn repeat(limit: Duration, check: impl AsyncFn() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    loop {
        let result = check().await;
        if result.is_ok() || began.elapsed() >= limit {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn check_proxy(address: &str) -> Result<()> {
    let failed = || format!("TAN0088: could not connect to the proxy at {address}");
    let asked = tokio::time::timeout(CONNECT_LIMIT, proxy::readiness::ask(address)).await;
    if let Some(why) = asked.with_context(failed)?.with_context(failed)? {
        bail!("TAN0088: the proxy at {address} is not ready: {why}");
    }
    Ok(())
}

async fn check_cluster(client: &Client) -> Result<()> {
    if let Some(why) = client.current_status().await?.why_unsettled() {
        bail!("TAN0088: the cluster has not settled: {why}. See 'tanist status'");
    }
    Ok(())
}

async fn check_agent(mut client: Client, check: &str) -> Result<()> {
    // The first agent is this host's own. No other may answer in its place.
    client.urls.truncate(1);
    client.token = None;
    match client.get::<IgnoredAny>(&format!("/{check}")).await {
        Ok(IgnoredAny) => Ok(()),
        Err(ClientError::Refused(problem)) => {
            bail!("TAN0088: the {check} check failed: {}. See 'tanist status'", problem.what)
        }
        Err(why) => Err(why.into()),
    }
}
