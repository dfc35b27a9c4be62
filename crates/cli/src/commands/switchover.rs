//! `switchover`: a planned change of leader, without data loss.

use std::process::ExitCode;

use anyhow::Result;
use api::endpoints;
use api::requests::SwitchoverBody;
use cluster::NodeId;

use crate::args::WhenArgs;
use crate::globals::Globals;
use crate::leader_change::{LeaderChange, wait_for_leader};
use crate::output::print_done;

#[derive(clap::Args)]
pub struct Args {
    /// To whom; without it the leader chooses.
    #[arg(long)]
    to: Option<NodeId>,
    #[command(flatten)]
    when: WhenArgs,
    /// Call the planned one off.
    #[arg(long)]
    cancel: bool,
    /// Only say what would happen.
    #[arg(long)]
    dry_run: bool,
    /// Do not wait until it is done.
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    if args.cancel {
        return print_done(&client.call(endpoints::cancel_switchover()).await?, globals.json);
    }
    let before = client.current_status().await?;
    let body = SwitchoverBody { to: args.to.clone(), at_ms: args.when.at, dry_run: args.dry_run };
    let done = client.call(endpoints::switchover(&body)).await?;
    if args.dry_run || args.no_wait || args.when.at.is_some() {
        return print_done(&done, globals.json);
    }
    let done = wait_for_leader(client, &before, LeaderChange::Switchover, args.to.as_ref()).await?;
    print_done(&done, globals.json)
}
