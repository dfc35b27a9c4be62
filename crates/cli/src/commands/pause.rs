//! `pause`: turns automatic failover off.

use std::process::ExitCode;

use anyhow::Result;
use api::endpoints;
use api::operations::ScheduleBody;

use crate::args::{WhenArgs, duration_ms};
use crate::globals::Globals;
use crate::output::print_done;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    when: WhenArgs,
    /// Resume automatic failover after this duration, such as 90s, 10m or 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = duration_ms)]
    lasts: Option<u64>,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let body = ScheduleBody { at_ms: args.when.at, for_ms: args.lasts };
    print_done(&client.call(endpoints::pause(&body).idempotent()).await?, globals.json)
}
