//! `failover`: forces the election of a new primary.

use std::process::ExitCode;

use anyhow::Result;
use api::endpoints;
use api::requests::{CommandOutcome, FailoverBody};
use cluster::NodeId;

use crate::globals::Globals;
use crate::leader_change::{LeaderChange, wait_for_leader};
use crate::output::print_done;
use crate::output::terminal::{confirm, is_interactive};

#[derive(clap::Args)]
pub struct Args {
    /// Member to promote [default: chosen by the election].
    #[arg(long)]
    to: Option<NodeId>,
    /// Permanently lost members, separated by commas; commits that only they received are lost. The member in --to
    /// can be named if its WAL is damaged, and gives up the unreadable part.
    #[arg(long, value_delimiter = ',', value_name = "NODE")]
    accept_loss: Vec<NodeId>,
    /// Show what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Return without waiting for completion.
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    // The request includes the current term, so that a duplicate cannot cause a second failover.
    let before = client.current_status().await?;
    let (to, accept_loss) = (args.to.clone(), args.accept_loss.clone());
    let mut body = FailoverBody { term: Some(before.term), to, accept_loss, dry_run: true };
    let needs_consent = !args.accept_loss.is_empty() || before.rds.is_some();
    let mut is_confirmed = false;
    if !args.dry_run && !globals.yes && (needs_consent || is_interactive()) {
        let preview = client.call(endpoints::failover(&body)).await?;
        if needs_consent || preview.warning.is_some() {
            confirm(&preview.said)?;
            is_confirmed = true;
        }
    }
    body.dry_run = args.dry_run;
    let done = client.call(endpoints::failover(&body)).await?;
    if args.dry_run || args.no_wait {
        return print_done(&done, globals.json);
    }
    if !is_confirmed && let Some(warning) = &done.warning {
        eprintln!("Warning: {warning}.");
    }
    let completed = wait_for_leader(client, &before, LeaderChange::Failover, args.to.as_ref()).await?;
    print_done(&CommandOutcome { warning: done.warning, ..completed }, globals.json)
}
