//! `adopt`: creates a cluster from the PostgreSQL server that runs on this host.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use agent::host::HostLayout;
use agent::host::adopt::{self, RunningServer};
use anyhow::Result;
use cluster::NodeId;
use serde_json::json;

use crate::client::{self, CONFIG};
use crate::globals::Globals;
use crate::output;
use crate::setup::{HostArgs, StoreArgs, cluster_name, hand_over_unit, start_command, takeover_plan};

/// Longest that an adopted server is waited for.
const WRITES_LIMIT: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub struct Args {
    /// This host's name in the cluster.
    #[arg(long)]
    name: NodeId,
    /// The cluster's name.
    #[arg(long, default_value = "main", value_parser = cluster_name)]
    cluster: String,
    /// The running server's data directory; without it the only one of the distribution's.
    #[arg(long, value_name = "DIR")]
    pgdata: Option<PathBuf>,
    /// Adopt even if unlogged tables have rows; they are emptied.
    #[arg(long)]
    discard_unlogged: bool,
    /// Only say what would happen.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    host: HostArgs,
}

/// Clients are away from when the server stops until somebody has started Tanist, so with systemd we do.
pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let pgdata = args.pgdata.clone().map_or_else(adopt::find, Ok)?;
    let layout = HostLayout { store: args.store.store()?, ..args.host.layout(Some(&pgdata))? };
    let running = RunningServer::look(&pgdata)?;
    running.check(&layout)?;
    let (first, left) = running.first_settings()?;
    let mut plan = takeover_plan(&running, &layout);
    let unlogged = running.unlogged_tables(args.discard_unlogged)?;
    plan.extend(unlogged.map(|tables| format!("Adoption discards the rows of {tables}.")));
    let (settings, rules) = (first.parameters.len(), first.hba.len());
    plan.push(format!("{settings} of its settings and {rules} rules of pg_hba.conf become the cluster's."));
    plan.extend(left.iter().map(|what| format!("Left out: {what}")));
    if running.standbys > 0 {
        plan.push(format!(
            "{} standbys go on with what they have until you join them: tanist member add NAME, then tanist join --pgdata DIR there.",
            running.standbys
        ));
    }
    if args.dry_run {
        return output::finish(globals.json, &json!({ "plan": plan }), &plan.join("\n"));
    }
    globals.print_text(&plan.join("\n"));
    globals.confirm("It is restarted now")?;
    // While somebody read that, another may have taken over.
    let running = RunningServer::look(&pgdata)?;
    running.unlogged_tables(args.discard_unlogged)?;
    let path = adopt::adopt(&running, &layout, &args.cluster, &args.name, &first)?;
    hand_over_unit(&path)?;
    let start = start_command(&path);
    let started = start.starts_with("systemctl") && execute(&start) && takes_writes().await;
    let member = format!("{} of cluster '{}'", args.name, args.cluster);
    let text = if started {
        format!("\nIt takes writes again, as {member}. Add another host: tanist member add NAME")
    } else {
        format!("\nIt is stopped, and {member}. Start it now, and see 'tanist status': {start}")
    };
    let document = json!({ "config": path, "start": start, "started": started, "plan": plan });
    output::finish(globals.json, &document, &text)
}

/// Whether this host's new agent says so before long.
async fn takes_writes() -> bool {
    let began = Instant::now();
    while began.elapsed() < WRITES_LIMIT {
        let client = host_config::HostConfig::load(Path::new(CONFIG)).map(|host| client::of_host(&host));
        if let Ok(client) = client
            && client.current_status().await.is_ok_and(|status| status.writable)
        {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    false
}

fn execute(line: &str) -> bool {
    let mut words = line.split(' ');
    let program = words.next().unwrap_or_default();
    std::process::Command::new(program).args(words).status().is_ok_and(|s| s.success())
}
