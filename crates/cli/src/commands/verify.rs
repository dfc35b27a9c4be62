//! `verify`: compares the members' data, and names what is damaged.

use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::endpoints;
use api::verification::{Verification, VerifyBody};
use cluster::operation::Outcome;

use super::operation::POLL_INTERVAL;
use crate::globals::Globals;
use crate::output::{self, print_done};

/// As for `tanist doctor`.
const EXIT_DAMAGE: u8 = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long the cluster may be unreachable or without a primary.
const OUTAGE_LIMIT: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub struct Args {
    /// Verify only this database.
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
    /// Verify only this table of --database, with its partitions and indexes. The name is written as in SQL.
    #[arg(long, value_name = "[SCHEMA.]NAME", requires = "database")]
    table: Option<String>,
    /// Read at most this many MB/s on each member; 0 for no limit [default: the setting verification_rate_mb].
    #[arg(long, value_name = "MB")]
    rate: Option<u32>,
    /// Continue the last verification, or follow it if it is running.
    #[arg(long, conflicts_with = "database")]
    resume: bool,
    /// Return as soon as the verification has started.
    #[arg(long)]
    no_wait: bool,
    /// Show the progress or result of the last verification.
    #[arg(long, conflicts_with_all = ["database", "rate", "resume", "no_wait"])]
    show: bool,
    /// Stop the running verification.
    #[arg(long, conflicts_with_all = ["database", "rate", "resume", "no_wait", "show"])]
    cancel: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = globals.client()?;
    if args.cancel {
        return print_done(&client.call(endpoints::cancel_verification()).await?, globals.json);
    }
    let body = VerifyBody {
        database: args.database.clone(),
        table: args.table.clone(),
        rate_mb: args.rate,
        resume: args.resume,
    };
    let call = if args.show { endpoints::show_verification() } else { endpoints::start_verification(&body) };
    let mut verification = client.call(call).await?;
    let waits = !args.show && !args.no_wait;
    if waits {
        verification = follow(verification, globals).await?;
    }
    output::print_result(globals.json, &verification, &render(&verification))?;
    if !args.no_wait && verification.members.iter().any(|member| !member.damage.is_empty()) {
        return Ok(ExitCode::from(EXIT_DAMAGE));
    }
    if waits && verification.outcome != Some(Outcome::Completed) {
        bail!("TAN1206: the verification did not complete. 'tanist verify --resume' continues it");
    }
    Ok(ExitCode::SUCCESS)
}

async fn follow(mut verification: Verification, globals: &Globals) -> Result<Verification> {
    let say = |line: &str| {
        if !globals.json {
            let _ = writeln!(std::io::stderr(), "{line}");
        }
    };
    say("Ctrl-C stops waiting, but does not cancel the verification.");
    let (mut shown, mut shown_at, mut heard_at) = (String::new(), Instant::now(), Instant::now());
    while verification.outcome.is_none() {
        let line = progress(&verification);
        if line != shown && shown_at.elapsed() >= PROGRESS_INTERVAL {
            say(&format!("  {}  {line}", output::time_of_day(output::now_ms())));
            (shown, shown_at) = (line, Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        // A password rotation may replace the API token meanwhile.
        match globals.client()?.call(endpoints::show_verification()).await {
            Ok(now) if now.began_ms > verification.began_ms => {
                bail!(
                    "TAN1206: another verification has taken the place of this one. See 'tanist verify --show'"
                )
            }
            Ok(now) if now.began_ms == verification.began_ms => {
                (verification, heard_at) = (now, Instant::now())
            }
            _ if heard_at.elapsed() > OUTAGE_LIMIT => {
                bail!(
                    "TAN1206: no primary reports on the verification, which may still continue. Check 'tanist status'"
                )
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(verification)
}

fn progress(verification: &Verification) -> String {
    let why = verification.error.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
    format!("{}% of {}{why}", verification.percent, verification.scope)
}

fn render(verification: &Verification) -> String {
    let Verification { scope, pages_read, pages_equal, .. } = verification;
    let mut lines = vec![match verification.outcome {
        None => format!("The verification is at {}.", progress(verification)),
        Some(Outcome::Completed) => {
            format!(
                "Verified {scope}: each member read {pages_read} pages, of which {pages_equal} had equal contents."
            )
        }
        Some(outcome) => format!("The verification has ended ({outcome}) at {}.", progress(verification)),
    }];
    for member in &verification.members {
        for damage in &member.damage {
            let verdict = if damage.is_certain { "is damaged" } else { "may be damaged" };
            lines.push(format!("{} {verdict}: {damage}.", member.name).replace(char::is_control, "\u{fffd}"));
        }
        if !member.is_included && verification.outcome == Some(Outcome::Completed) {
            lines.push(format!("{} was not verified, because it was unavailable.", member.name));
        }
    }
    if verification.members.iter().any(|member| !member.damage.is_empty()) {
        lines.push("'tanist status' shows the repair.".to_string());
    } else if verification.outcome == Some(Outcome::Completed) {
        lines.push("No damage found.".to_string());
    }
    lines.join("\n")
}
