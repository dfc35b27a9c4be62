//! `maintenance`: starts or ends maintenance of a member.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::operations::MaintenanceBody;
use api::requests::CommandOutcome;
use api::status::Role;
use api::{Client, Status, endpoints};
use cluster::NodeId;

use crate::args::{WhenArgs, duration_ms};
use crate::globals::Globals;
use crate::output::print_done;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for maintenance to start. On the primary, this includes a switchover.
const BEGIN_LIMIT: Duration = Duration::from_secs(90);

#[derive(clap::Args)]
pub struct Args {
    /// Name of the member.
    node: NodeId,
    /// Start (on) or end (off) maintenance.
    #[arg(value_enum)]
    state: OnOff,
    #[command(flatten)]
    when: WhenArgs,
    /// End maintenance automatically after this duration, such as 90s, 10m or 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = duration_ms)]
    lasts: Option<u64>,
    /// Show what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Return without waiting for maintenance to start.
    #[arg(long)]
    no_wait: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OnOff {
    On,
    Off,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let on = args.state == OnOff::On;
    let body = MaintenanceBody { on, at_ms: args.when.at, for_ms: args.lasts, dry_run: args.dry_run };
    let mut done = client.call(endpoints::maintenance(&args.node, &body).idempotent()).await?;
    if on && !args.dry_run && !args.no_wait && args.when.at.is_none() {
        done = wait_until_begun(client, &args.node, done.changed).await?;
    }
    print_done(&done, globals.json)
}

/// Waits until the member can be stopped without affecting writes.
async fn wait_until_begun(client: &Client, node: &NodeId, changed: bool) -> Result<CommandOutcome> {
    let began = Instant::now();
    while began.elapsed() < BEGIN_LIMIT {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(now) = client.current_status().await else { continue };
        let member = now.members.iter().find(|m| m.name == node.as_str());
        let free = member.is_some_and(|m| m.maintenance && !m.sync && m.role != Role::Leader);
        if free && (now.has_open_primary() || now.source.is_some()) {
            let said = format!("{node} is in maintenance and can be stopped safely");
            return Ok(CommandOutcome { said, term: now.term, dry_run: false, changed, warning: None });
        }
        if !free && !is_underway(&now, node) {
            let events = client.history_since(0).await.unwrap_or_default();
            let why = events.last().map_or(String::new(), |e| format!(": {}", e.what));
            bail!(
                "TAN0048: could not start maintenance of {node}{why}. No data was lost; check 'tanist status'"
            );
        }
    }
    bail!(
        "TAN0048: maintenance of {node} did not start within {BEGIN_LIMIT:?}. The request is still pending; cancel it with 'tanist maintenance {node} off'"
    )
}

/// Whether the maintenance is in the cluster state, or is scheduled to start after a switchover.
fn is_underway(now: &Status, node: &NodeId) -> bool {
    let begins = cluster::plan::Task::Maintain { node: node.clone(), on: true }.to_string();
    let agreed = now.members.iter().any(|m| m.name == node.as_str() && m.maintenance);
    agreed || now.plans.iter().any(|p| p.what == begins)
}
