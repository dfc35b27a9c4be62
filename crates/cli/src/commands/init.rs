//! `init`: creates a cluster on this host.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use cluster::NodeId;
use cluster::policy::Sizing;
use cluster::rds::Fleet;
use host_config::HostConfig;
use host_setup::host::existing::Origin;
use host_setup::host::{self, HostLayout};
use serde_json::json;

use crate::globals::Globals;
use crate::link_file::read_link;
use crate::output;
use crate::setup::{HostArgs, StoreArgs, cluster_name, connect_hint, hand_over_unit, start_command};

#[derive(clap::Args)]
pub struct Args {
    /// Member name of this host.
    #[arg(long)]
    pub name: NodeId,
    /// Name of the new cluster.
    #[arg(long, default_value = "main", value_parser = cluster_name)]
    cluster: String,
    /// Create a standby cluster, using a link file from 'tanist site link' on the source cluster.
    #[arg(long, value_name = "FILE")]
    follow: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    pub host: HostArgs,
}

pub fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    init(args, None, globals.json)
}

/// Creates the cluster. If `fleet` is given, this host becomes the first RDS observer. `fleet` pairs an RDS
/// instance and its replicas with whether this host's cluster already observes them.
pub fn init(args: &Args, fleet: Option<(&Fleet, bool)>, json: bool) -> Result<ExitCode> {
    if fleet.is_some() && args.follow.is_some() {
        anyhow::bail!("TAN0905: --follow is not supported for RDS clusters. Nothing was changed");
    }
    let (store, link) = (args.store.store()?, args.follow.as_deref().map(read_link).transpose()?);
    let origin = match fleet {
        Some((fleet, is_observed)) => Origin::Rds { fleet, is_observed },
        None => link.as_ref().map_or(Origin::Init, Origin::Standby),
    };
    if let Some((document, text)) = args.host.repeated(&args.cluster, &args.name, store.clone(), origin)? {
        return output::finish(json, &document, &text);
    }
    let layout = HostLayout { store, ..args.host.layout(None)? };
    let path = match (fleet, &link) {
        (Some((fleet, _)), _) => host::init_over_rds(&layout, &args.cluster, &args.name, fleet)?,
        (None, Some(link)) => host::init_standby(&layout, &args.cluster, &args.name, link)?,
        (None, None) => host::init(&layout, &args.cluster, &args.name)?,
    };
    hand_over_unit(&path)?;
    let start = start_command(&path);
    let sizing = host::initial_sizing(&HostConfig::load(&path)?);
    let mut parameters: BTreeMap<_, _> = sizing.parameters().collect();
    parameters
        .retain(|name, _| link.as_ref().is_none_or(|link| !link.settings.parameters.contains_key(name)));
    let text = format!(
        "Created cluster '{}' with this host as member {}.\n\n{}Start it:         {start}\nAdd another host: tanist member add NAME\n\n{}",
        args.cluster,
        args.name,
        describe_sizing(sizing, &parameters),
        connect_hint(layout.proxy || fleet.is_some())
    );
    let sizing = json!({ "memory_mb": sizing.memory_mb, "wal_volume_mb": sizing.wal_volume_mb, "parameters": parameters });
    output::finish(json, &json!({ "config": path, "start": start, "changed": true, "sizing": sizing }), &text)
}

fn describe_sizing(sizing: Sizing, parameters: &BTreeMap<String, String>) -> String {
    if parameters.is_empty() {
        return String::new();
    }
    let lines: Vec<_> = parameters
        .iter()
        .map(|(name, value)| format!("  {name} = {value}{}\n", Sizing::version_note(name)))
        .collect();
    format!(
        "PostgreSQL will be sized for {} MB of memory and {} MB of disk space:\n{}\
         To override this, set memory_mb, wal_volume_mb or parameters in [first_start], or later with 'tanist settings set'.\n\n",
        sizing.memory_mb,
        sizing.wal_volume_mb,
        lines.concat()
    )
}
