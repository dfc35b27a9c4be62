//! `switchover`: a planned change of the primary, without data loss.

use std::process::ExitCode;

use anyhow::Result;
use api::endpoints;
use api::requests::{CommandOutcome, SwitchoverBody};
use cluster::NodeId;

use crate::args::{WhenArgs, duration_ms};
use crate::globals::Globals;
use crate::leader_change::{LeaderChange, wait_for_leader};
use crate::output::print_done;
use crate::output::terminal::{confirm, is_interactive};

#[derive(clap::Args)]
pub struct Args {
    /// Standby to promote [default: chosen by the primary].
    #[arg(long)]
    to: Option<NodeId>,
    #[command(flatten)]
    when: WhenArgs,
    /// Time that open transactions get to finish, such as 5s [default: the setting switchover_grace_ms].
    #[arg(long, value_name = "DURATION", value_parser = grace_ms)]
    grace: Option<u64>,
    /// Cancel the scheduled switchover.
    #[arg(long)]
    cancel: bool,
    /// Show what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Return without waiting for completion.
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    if args.cancel {
        return print_done(&client.call(endpoints::cancel_switchover().idempotent()).await?, globals.json);
    }
    let before = client.current_status().await?;
    let body = SwitchoverBody {
        assume_vote: false,
        to: args.to.clone(),
        at_ms: args.when.at,
        grace_ms: args.grace,
        dry_run: args.dry_run,
    };
    let mut is_warned = false;
    // A dry run takes time, and a cluster without problems has nothing to warn about.
    if !args.dry_run && !globals.yes && is_interactive() && !before.problems.is_empty() {
        let preview = SwitchoverBody { dry_run: true, ..body.clone() };
        if let Some(warning) = client.call(endpoints::switchover(&preview).idempotent()).await?.warning {
            confirm(&format!("Warning: {warning}"))?;
            is_warned = true;
        }
    }
    let done = client.call(endpoints::switchover(&body).idempotent()).await?;
    // An unchanged result means that the target is already the primary, or that this switchover is already
    // running.
    let is_primary =
        !done.changed && args.to.as_ref().is_some_and(|to| before.leader.as_deref() == Some(to.as_str()));
    if is_primary || args.dry_run || args.no_wait || args.when.at.is_some() {
        return print_done(&done, globals.json);
    }
    if !is_warned && let Some(warning) = &done.warning {
        eprintln!("Warning: {warning}.");
    }
    let completed = wait_for_leader(client, &before, LeaderChange::Switchover, args.to.as_ref()).await?;
    print_done(&CommandOutcome { changed: done.changed, warning: done.warning, ..completed }, globals.json)
}

fn grace_ms(text: &str) -> Result<u64, String> {
    Ok(cluster::policy::check_grace(duration_ms(text)?)?)
}
