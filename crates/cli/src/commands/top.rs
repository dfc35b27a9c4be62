//! `top`: the dashboard in a terminal.

use std::process::ExitCode;

use anyhow::Result;

use crate::globals::Globals;
use crate::top;

#[derive(clap::Args)]
pub struct Args {
    /// Print one frame as text and exit.
    #[arg(long)]
    once: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    if args.once || globals.json { top::once(client, globals.json).await } else { top::run(client).await }
}
