//! `router`: lists the routers other than the proxy, and forgets retired ones.

use std::process::ExitCode;

use anyhow::Result;
use api::endpoints;
use cluster::NodeId;
use itertools::Itertools;

use crate::globals::Globals;
use crate::output::{self, print_done, summary};

#[derive(clap::Subcommand)]
pub enum Args {
    /// List the virtual IPs and the routers that 'tanist steer' updates, and where each points.
    List,
    /// Stop expecting the routers of a 'tanist steer' that was stopped for good.
    Forget {
        /// The name in its certificate, as 'router list' shows it.
        name: NodeId,
    },
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    match args {
        Args::List => {
            let status = client.current_status().await?;
            let lines = status.routers.iter().map(|router| summary::router(&status, router)).join("\n");
            let text = if lines.is_empty() {
                "There is no virtual IP, and no 'tanist steer' has reported."
            } else {
                &lines
            };
            output::finish(globals.json, &status.routers, text)
        }
        Args::Forget { name } => {
            print_done(&client.call(endpoints::forget_routers(name.as_str())).await?, globals.json)
        }
    }
}
