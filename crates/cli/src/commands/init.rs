//! `init`: creates a cluster on this host.

use std::path::PathBuf;
use std::process::ExitCode;

use agent::host::{self, HostLayout};
use anyhow::Result;
use cluster::NodeId;
use cluster::rds::Fleet;
use serde_json::json;

use crate::globals::Globals;
use crate::link_file::read_link;
use crate::output;
use crate::setup::{HostArgs, StoreArgs, cluster_name, hand_over_unit, start_command};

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
    host: HostArgs,
}

pub fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    init(args, None, globals.json)
}

/// With a `fleet`, this host is its first observer.
pub fn init(args: &Args, fleet: Option<&Fleet>, json: bool) -> Result<ExitCode> {
    let layout = HostLayout { store: args.store.store()?, ..args.host.layout(None)? };
    let path = match (fleet, &args.follow) {
        (Some(_), Some(_)) => {
            anyhow::bail!("TAN0905: --follow is not supported for RDS clusters. Nothing was changed")
        }
        (Some(fleet), None) => host::init_over_rds(&layout, &args.cluster, &args.name, fleet)?,
        (None, Some(file)) => host::init_standby(&layout, &args.cluster, &args.name, &read_link(file)?)?,
        (None, None) => host::init(&layout, &args.cluster, &args.name)?,
    };
    hand_over_unit(&path)?;
    let start = start_command(&path);
    let text = format!(
        "Created cluster '{}' with this host as member {}.\n\nStart it:         {start}\nAdd another host: tanist member add NAME",
        args.cluster, args.name
    );
    output::finish(json, &json!({ "config": path, "start": start }), &text)
}
