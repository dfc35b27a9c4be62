//! `reinit`: re-clones a member.

use std::process::ExitCode;

use anyhow::Result;
use api::endpoints;
use cluster::NodeId;

use crate::globals::Globals;
use crate::output::print_done;

#[derive(clap::Args)]
pub struct Args {
    /// Name of the standby to re-clone.
    node: NodeId,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    print_done(&client.call(endpoints::reinit(&args.node)).await?, globals.json)
}
