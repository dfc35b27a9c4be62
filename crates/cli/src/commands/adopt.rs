//! `adopt`: creates a cluster from the PostgreSQL server that runs on this host.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use cluster::NodeId;
use host_setup::host::HostLayout;
use host_setup::host::adopt::{self, RunningServer};
use host_setup::host::existing::Origin;
use serde_json::json;

use crate::client::{self, CONFIG};
use crate::globals::Globals;
use crate::output;
use crate::setup::{
    HostArgs, StoreArgs, cluster_name, connect_hint, hand_over_unit, start_command, takeover_plan,
};

/// How long to wait for the adopted server to accept writes.
const WRITES_LIMIT: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub struct Args {
    /// Member name of this host.
    #[arg(long)]
    name: NodeId,
    /// Name of the new cluster.
    #[arg(long, default_value = "main", value_parser = cluster_name)]
    cluster: String,
    /// Data directory of the running server [default: the distribution's cluster, if there is only one].
    #[arg(long, value_name = "DIR")]
    pgdata: Option<PathBuf>,
    /// Keep the server's TLS certificate, which the CA in this file has signed [default: replace it with the
    /// member's certificate].
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// Adopt even if unlogged tables have rows; they are emptied.
    #[arg(long)]
    discard_unlogged: bool,
    /// Show what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    host: HostArgs,
}

/// Adopts the running server. PostgreSQL is then down until Tanist starts, so under systemd this also starts
/// Tanist.
pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let (store, origin) = (args.store.store()?, Origin::Adopt(args.pgdata.as_deref()));
    if let Some((mut document, text)) =
        args.host.repeated(&args.cluster, &args.name, store.clone(), origin)?
    {
        document["started"] = json!(false);
        document["plan"] = json!([]);
        return output::finish(globals.json, &document, &text);
    }
    let pgdata = args.pgdata.clone().map_or_else(adopt::find, Ok)?;
    let layout = HostLayout { store, ..args.host.layout(Some(&pgdata))? };
    let running = RunningServer::look(&pgdata, args.server_ca.as_deref())?;
    let conflicts = if args.dry_run {
        running.preview(&layout, &args.cluster, &args.name)?
    } else {
        running.check(&layout)?;
        Vec::new()
    };
    let (first, left) = running.first_settings()?;
    let mut plan = takeover_plan(&running, &layout);
    let unlogged = running.unlogged_tables(args.discard_unlogged)?;
    plan.extend(unlogged.map(|tables| format!("Adoption discards the rows of {tables}.")));
    let (settings, rules) = (first.parameters.len(), first.hba.len());
    plan.push(format!("{settings} parameters and {rules} pg_hba.conf rules will become cluster settings."));
    plan.extend(left.iter().map(|what| format!("Not imported: {what}")));
    plan.extend(running.raised_limits(&first, &layout.data_dir)?);
    if running.standbys > 0 {
        plan.push(format!(
            "The existing standbys ({}) remain unmanaged until they join. For each, run 'tanist member add NAME' here, then 'tanist join --pgdata DIR' on the standby.",
            running.standbys
        ));
    }
    plan.extend(conflicts.iter().map(|conflict| format!("Resolve first: {conflict}.")));
    if args.dry_run {
        // A dry run fails if the adoption would, but the plan is useful while another manager still runs.
        running.check(&layout).inspect_err(|_| globals.print_text(&plan.join("\n")))?;
        return output::finish(globals.json, &json!({ "plan": plan, "changed": false }), &plan.join("\n"));
    }
    globals.print_text(&plan.join("\n"));
    globals.confirm("PostgreSQL will be restarted")?;
    // Inspect the server again, because its role may have changed while the prompt was open.
    let running = RunningServer::look(&pgdata, args.server_ca.as_deref())?;
    running.unlogged_tables(args.discard_unlogged)?;
    let path = adopt::adopt(&running, &layout, &args.cluster, &args.name, &first)?;
    hand_over_unit(&path)?;
    let start = start_command(&path);
    let started = start.starts_with("systemctl") && execute(&start) && wait_until_writable().await;
    let member = format!("{} of cluster '{}'", args.name, args.cluster);
    let text = if started {
        format!(
            "\nPostgreSQL accepts writes again, as member {member}. Add another host: tanist member add NAME"
        )
    } else {
        format!(
            "\nPostgreSQL was adopted as member {member} and is stopped. Start it now, then check 'tanist status': {start}"
        )
    };
    let text = format!("{text}\n\n{}", connect_hint(layout.proxy));
    let document =
        json!({ "config": path, "start": start, "started": started, "plan": plan, "changed": true });
    output::finish(globals.json, &document, &text)
}

/// Returns whether this host's new agent reports a writable primary within `WRITES_LIMIT`.
async fn wait_until_writable() -> bool {
    let began = Instant::now();
    while began.elapsed() < WRITES_LIMIT {
        let client = host_config::HostConfig::load(Path::new(CONFIG)).map(|host| client::of_host(&host));
        if let Ok(client) = client
            && client.current_status().await.is_ok_and(|status| status.has_open_primary())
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
