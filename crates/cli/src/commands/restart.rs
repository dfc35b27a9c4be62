//! `restart`: a rolling restart of PostgreSQL.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::history::HistoryEntry;
use api::operations::RestartBody;
use api::requests::CommandOutcome;
use api::{Client, endpoints};
use cluster::{NodeId, Reason};

use crate::args::WhenArgs;
use crate::globals::Globals;
use crate::output::{self, print_done};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait without any progress. It is generous, because recovery can be slow.
const PROGRESS_LIMIT: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub struct Args {
    /// Members to restart [default: all members].
    nodes: Vec<NodeId>,
    #[command(flatten)]
    when: WhenArgs,
    /// Restart the primary first, as required after lowering a limit such as max_connections.
    #[arg(long)]
    leader_first: bool,
    /// Cancel the remaining restarts.
    #[arg(long, conflicts_with_all = ["at", "nodes", "leader_first"])]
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
        return print_done(&client.call(endpoints::cancel_restart().idempotent()).await?, globals.json);
    }
    let before = client.current_status().await?;
    let body = RestartBody {
        nodes: args.nodes.iter().cloned().collect(),
        leader_first: args.leader_first,
        anyway: globals.yes,
        at_ms: args.when.at,
        dry_run: args.dry_run,
    };
    let done = client.call(endpoints::restart(&body).idempotent()).await?;
    if args.dry_run || args.no_wait || args.when.at.is_some() {
        return print_done(&done, globals.json);
    }
    globals.print_text(&format!("{}.", done.said));
    print_done(&wait_for_restart(client, before.revision, globals.json).await?, globals.json)
}

/// Restarts all members and waits for them, without printing a JSON document.
pub(super) async fn restart_all(client: &Client, globals: &Globals) -> Result<()> {
    let before = client.current_status().await?;
    let body = RestartBody { anyway: globals.yes, ..RestartBody::default() };
    globals.print_text(&format!("{}.", client.call(endpoints::restart(&body).idempotent()).await?.said));
    wait_for_restart(client, before.revision, globals.json).await.map(drop)
}

/// Waits for the rolling restart to finish, printing each step.
async fn wait_for_restart(client: &Client, mut seen: u64, json: bool) -> Result<CommandOutcome> {
    let (began, mut last_progress) = (Instant::now(), Instant::now());
    let (mut asked, mut done) = (BTreeSet::new(), BTreeSet::new());
    let mut last = String::new();
    while last_progress.elapsed() < PROGRESS_LIMIT {
        tokio::time::sleep(POLL_INTERVAL).await;
        // Requests can fail briefly while the primary changes.
        let Ok(now) = client.current_status().await else { continue };
        let Ok(events) = client.history_since(seen).await else { continue };
        if now.members.iter().any(|m| m.progress.is_some()) {
            last_progress = Instant::now();
        }
        asked.extend(now.restarts.iter().cloned());
        asked.extend(events.iter().filter_map(restarted_member));
        done.extend(events.iter().filter_map(restarted_member));
        for entry in &events {
            (seen, last_progress, last) = (entry.revision, Instant::now(), entry.what.clone());
            if let Some(line) = entry.short_line().filter(|_| !json) {
                output::print(&format!("  {}  {line}", output::time_of_day(entry.at_ms)));
            }
        }
        if !now.restarts.is_empty() || asked.is_empty() {
            continue;
        }
        if asked != done {
            bail!(
                "TAN0047: not all servers were restarted: {last}. No data was lost; run 'tanist restart' again once 'tanist status' shows all servers running"
            );
        }
        let names = done.into_iter().collect::<Vec<String>>().join(", ");
        let said = format!("restarted {names} in {}", output::span(output::millis(began.elapsed())));
        return Ok(CommandOutcome { said, term: now.term, dry_run: false, changed: true, warning: None });
    }
    bail!(
        "TAN0047: the restart reported no progress for {PROGRESS_LIMIT:?}. It may still be running; check 'tanist status'"
    )
}

/// The member's name, if the event reports a completed restart.
fn restarted_member(entry: &HistoryEntry) -> Option<String> {
    if entry.restarted.is_some() {
        return entry.restarted.clone();
    }
    // Agents up to release 0.3.0 send only the text.
    let name = entry.what.strip_prefix("the server of ")?.split(' ').next()?;
    let node = NodeId::new(name).ok()?;
    (entry.what == Reason::Restarted(node).to_string()).then(|| name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restarted_member_is_parsed_only_from_completed_restart_events() {
        let entry = |what: &str| HistoryEntry { what: what.to_string(), ..HistoryEntry::default() };
        assert_eq!(restarted_member(&entry("the server of n2 was restarted")), Some("n2".to_string()));
        assert_eq!(restarted_member(&entry("the servers of n1, n2 are to be restarted")), None);
        assert_eq!(restarted_member(&entry("the server of n2 was killed")), None);
    }
}
