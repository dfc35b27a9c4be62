//! `playground`: a local cluster, left running.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use cluster::Durability;
use host_config::store::StoreSection;
use itertools::Itertools;
use playground::layout::{ClusterOptions, DEMO_MARK, PlannedNode};
use playground::{LocalCluster, PlaygroundError};
use strum::VariantNames;

use crate::globals::Globals;
use crate::output;

#[derive(clap::Subcommand)]
pub enum Args {
    /// Make it where there is none, start what does not run, return when it is healthy.
    Up {
        #[command(flatten)]
        at: DirArgs,
        /// Data nodes, 3 without it; 2 adds a witness.
        #[arg(long)]
        nodes: Option<u16>,
        /// A witness that keeps WAL: two nodes and it are as safe as three, in durability quorum.
        #[arg(long)]
        wal_witness: bool,
        /// First port; 0 takes free ones.
        #[arg(long)]
        base_port: Option<u16>,
        /// PostgreSQL's programs.
        #[arg(long, value_name = "DIR")]
        pg_bin: Option<PathBuf>,
        /// What an acknowledgement promises.
        #[arg(long, value_parser = PossibleValuesParser::new(Durability::VARIANTS).try_map(|name| name.parse::<Durability>()))]
        durability: Option<Durability>,
        /// Each node in a network namespace of its own (root).
        #[arg(long)]
        isolate: bool,
        /// Where the cluster state is kept: embedded, or etcd=URL[,URL…].
        #[arg(long, value_name = "STORE")]
        store: Option<StoreSection>,
    },
    /// The same document again.
    Status(DirArgs),
    /// Start a node, or all.
    Start {
        /// Which.
        node: Option<String>,
        #[command(flatten)]
        at: DirArgs,
    },
    /// Stop a node in order, or all.
    Stop {
        /// Which.
        node: Option<String>,
        #[command(flatten)]
        at: DirArgs,
    },
    /// Stop everything.
    Down {
        #[command(flatten)]
        at: DirArgs,
        /// And remove it.
        #[arg(long)]
        wipe: bool,
    },
}

#[derive(clap::Args)]
pub struct DirArgs {
    /// The cluster's folder.
    #[arg(long, default_value = "./playground")]
    dir: PathBuf,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    match args {
        Args::Up { at, nodes, wal_witness, base_port, pg_bin, durability, isolate, store } => {
            let options = ClusterOptions {
                dir: at.dir.clone(),
                nodes: *nodes,
                wal_witness: *wal_witness,
                base_port: *base_port,
                pg_bin: pg_bin.clone(),
                durability: *durability,
                binary: None,
                isolate: *isolate,
                store: store.clone(),
            };
            let cluster = LocalCluster::up(&options).await?;
            adopt(&cluster);
            show(&cluster, globals.json)?;
        }
        Args::Status(at) => show(&LocalCluster::open(&at.dir)?, globals.json)?,
        Args::Start { node, at } => {
            let cluster = LocalCluster::open(&at.dir)?;
            adopt(&cluster);
            match node {
                Some(name) => cluster.start(named(&cluster, name)?)?,
                None => cluster.plan.nodes.iter().try_for_each(|node| cluster.start(node))?,
            }
            cluster.start_proxy()?;
            show(&cluster, globals.json)?;
        }
        Args::Stop { node, at } => {
            let cluster = LocalCluster::open(&at.dir)?;
            match node {
                Some(name) => cluster.stop(named(&cluster, name)?),
                None => cluster.stop_all(),
            }
            show(&cluster, globals.json)?;
        }
        Args::Down { at, wipe } => {
            match LocalCluster::open(&at.dir) {
                Ok(cluster) => cluster.down(*wipe)?,
                // `up` was broken off before there was a cluster.
                Err(_) if LocalCluster::clean_up(&at.dir, *wipe)? => {}
                Err(why) => return Err(why.into()),
            }
            if globals.json {
                output::print(&serde_json::json!({ "down": true, "wiped": wipe }).to_string());
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Whoever uses what a demo left has it for good: the next demo leaves it alone.
fn adopt(cluster: &LocalCluster) {
    let _ = std::fs::remove_file(cluster.plan.dir.join(DEMO_MARK));
}

fn named<'a>(cluster: &'a LocalCluster, name: &str) -> Result<&'a PlannedNode, PlaygroundError> {
    cluster.plan.node(name).ok_or_else(|| PlaygroundError::NoNode(name.to_string()))
}

fn show(cluster: &LocalCluster, json: bool) -> Result<()> {
    let document = cluster.document();
    if json {
        output::print(&serde_json::to_string(&document)?);
        return Ok(());
    }
    let dir = document.dir.display();
    output::print(&format!("A local cluster of {} nodes in {dir}", document.nodes.len()));
    output::print(&format!("  durability  {}", document.durability));
    output::print(&format!("  write to    {}", document.write_url));
    for node in &document.nodes {
        let of_its_own = |netns: &String| format!(", in network namespace {netns}");
        let netns = node.netns.as_ref().map(of_its_own).unwrap_or_default();
        let server = match node.postgres_port {
            0 => "a witness".to_string(),
            port => format!("PostgreSQL {}:{port}", node.address),
        };
        output::print(&format!("  {:<10}  {server}, API {}{netns}", node.name, node.api));
    }
    if std::fs::canonicalize("playground").ok() == std::fs::canonicalize(&document.dir).ok() {
        output::print("  Next: 'tanist status', 'tanist switchover', 'tanist playground down'");
    } else {
        let apis = document.nodes.iter().map(|node| node.api.as_str()).join(",");
        let token = document.token_file.display();
        output::print(&format!("  For other commands, set TANIST_API={apis} and TANIST_TOKEN_FILE={token}"));
    }
    Ok(())
}
