//! `notify`: has every member send a test notification, because any of them can become the sender.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Result, bail};
use api::endpoints;
use itertools::Itertools as _;

use crate::globals::Globals;
use crate::output;

#[derive(clap::Args)]
pub struct Args {}

pub async fn run(_: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    let mut sent = Vec::new();
    let mut failed = BTreeMap::new();
    for (member, answer) in client.call_members(endpoints::test_notification()).await? {
        match answer {
            Ok(_) => sent.push(member),
            Err(why) => drop(failed.insert(member, why)),
        }
    }
    if sent.is_empty() && failed.is_empty() {
        bail!("TAN0793: nothing was sent, because the agent knows no members yet. Try again in a moment");
    }
    let successes = sent.iter().map(|name| format!("{name}: sent a test notification"));
    let text = successes.chain(failed.iter().map(|(name, why)| format!("{name}: {why}"))).join("\n");
    output::print_result(globals.json, &serde_json::json!({ "sent": sent, "failed": failed }), &text)?;
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
