//! `reload`: reloads the configuration of every PostgreSQL server.

use std::process::ExitCode;

use anyhow::Result;
use api::endpoints;
use api::operations::ScheduleBody;

use crate::args::WhenArgs;
use crate::globals::Globals;
use crate::output::print_done;

pub type Args = WhenArgs;

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let body = ScheduleBody { at_ms: args.at, for_ms: None };
    print_done(&client.call(endpoints::reload(&body).idempotent()).await?, globals.json)
}
