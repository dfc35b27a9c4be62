//! `top`: the dashboard in a terminal.

use std::process::ExitCode;

use anyhow::Result;

use crate::globals::Globals;
use crate::top::{self, Section};

#[derive(clap::Args)]
pub struct Args {
    /// Print one frame as text and exit.
    #[arg(long)]
    once: bool,
    /// Show blockers, open transactions and the costliest statements instead of the history.
    #[arg(long)]
    activity: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    let section = if args.activity { Section::Activity } else { Section::History };
    if args.once || globals.json {
        top::once(client, section, globals.json).await
    } else {
        top::run(client, section).await
    }
}
