//! `playground`: manages a local cluster that runs in the background.

use std::path::{Path, PathBuf};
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
    /// Create the cluster if necessary, start it and wait until it is healthy.
    Up {
        #[command(flatten)]
        at: DirArgs,
        /// Number of database members; with 2, a witness is added [default: 3].
        #[arg(long)]
        nodes: Option<u16>,
        /// Add a WAL witness, which gives two database members the quorum durability of three.
        #[arg(long)]
        wal_witness: bool,
        /// First port to use; 0 selects free ports [default: fixed ports, with the API on 8008].
        #[arg(long)]
        base_port: Option<u16>,
        /// Directory of the PostgreSQL binaries [default: newest supported].
        #[arg(long, value_name = "DIR")]
        pg_bin: Option<PathBuf>,
        /// Durability mode [default: quorum, or quorum-relaxed for two data members without a WAL witness].
        #[arg(long, value_parser = PossibleValuesParser::new(Durability::VARIANTS).try_map(|name| name.parse::<Durability>()))]
        durability: Option<Durability>,
        /// Run each member in its own network namespace (requires root).
        #[arg(long)]
        isolate: bool,
        /// State store: embedded, or etcd=URL[,URL…] [default: embedded].
        #[arg(long, value_name = "STORE")]
        store: Option<StoreSection>,
    },
    /// Show the members and connection details of the cluster.
    Status(DirArgs),
    /// Start one member or all members.
    Start {
        /// Name of the member [default: all members].
        node: Option<String>,
        #[command(flatten)]
        at: DirArgs,
    },
    /// Shut down one member or all members cleanly.
    Stop {
        /// Name of the member [default: all members].
        node: Option<String>,
        #[command(flatten)]
        at: DirArgs,
    },
    /// Stop the whole cluster.
    Down {
        #[command(flatten)]
        at: DirArgs,
        /// Also delete the cluster and its data.
        #[arg(long)]
        wipe: bool,
    },
}

#[derive(clap::Args)]
pub struct DirArgs {
    /// Directory of the cluster.
    #[arg(long, default_value = "./playground")]
    dir: PathBuf,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    match args {
        Args::Up { at, nodes, wal_witness, base_port, pg_bin, durability, isolate, store } => {
            crate::setup::note_default_postgres(pg_bin.as_deref());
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
            let changed =
                !LocalCluster::open(&at.dir).is_ok_and(|found| running(&found, None).all(|runs| runs));
            let cluster = LocalCluster::up(&options).await?;
            remove_demo_mark(&cluster);
            show(&cluster, Some(changed), globals.json)?;
        }
        Args::Status(at) => show(&LocalCluster::open(&at.dir)?, None, globals.json)?,
        Args::Start { node, at } => {
            let cluster = LocalCluster::open(&at.dir)?;
            remove_demo_mark(&cluster);
            let changed = running(&cluster, node.as_deref()).chain(proxy_running(&cluster)).any(|runs| !runs);
            match node {
                Some(name) => cluster.start(named(&cluster, name)?)?,
                None => cluster.plan.nodes.iter().try_for_each(|node| cluster.start(node))?,
            }
            cluster.start_proxy()?;
            show(&cluster, Some(changed), globals.json)?;
        }
        Args::Stop { node, at } => {
            let cluster = LocalCluster::open(&at.dir)?;
            let changed = running(&cluster, node.as_deref()).any(|runs| runs);
            match node {
                Some(name) => cluster.stop(named(&cluster, name)?),
                None => cluster.stop_all(),
            }
            show(&cluster, Some(changed), globals.json)?;
        }
        Args::Down { at, wipe } => {
            let changed = down(&at.dir, *wipe, globals)?;
            if globals.json {
                output::print(
                    &serde_json::json!({ "down": true, "wiped": wipe, "changed": changed }).to_string(),
                );
            } else {
                let data = if *wipe { "deleted" } else { "kept" };
                output::print(&format!("The playground is stopped, and its data was {data}."));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether there was anything to stop or delete.
fn down(dir: &Path, wipe: bool, globals: &Globals) -> Result<bool> {
    match LocalCluster::open(dir) {
        Ok(cluster) => {
            let changed = wipe || running(&cluster, None).any(|runs| runs);
            cluster.down(wipe)?;
            Ok(changed)
        }
        // `up` was interrupted before it had created the cluster.
        Err(_) if LocalCluster::clean_up(dir, wipe)? => Ok(true),
        Err(_) if wipe && LocalCluster::is_absent(dir) => {
            globals.print_text(&format!("No local cluster exists in '{}'.", dir.display()));
            Ok(false)
        }
        Err(why) => Err(why.into()),
    }
}

/// Yields whether the member `name` is running. Without a name, yields one value for each member and for the
/// proxy.
fn running(cluster: &LocalCluster, name: Option<&str>) -> impl Iterator<Item = bool> {
    let nodes =
        cluster.plan.nodes.iter().filter(move |node| name.is_none_or(|name| node.name.as_str() == name));
    nodes
        .map(move |node| cluster.pids(node).guard.is_some())
        .chain(proxy_running(cluster).filter(|_| name.is_none()))
}

fn proxy_running(cluster: &LocalCluster) -> Option<bool> {
    cluster.plan.proxy.map(|_| cluster.proxy_pid().is_some())
}

/// Marks a cluster left by a demo as the user's own, so that the next demo does not delete it.
fn remove_demo_mark(cluster: &LocalCluster) {
    let _ = std::fs::remove_file(cluster.plan.dir.join(DEMO_MARK));
}

fn named<'a>(cluster: &'a LocalCluster, name: &str) -> Result<&'a PlannedNode, PlaygroundError> {
    cluster.plan.node(name).ok_or_else(|| PlaygroundError::NoNode(name.to_string()))
}

fn show(cluster: &LocalCluster, changed: Option<bool>, json: bool) -> Result<()> {
    let document = cluster.document();
    if json {
        output::print(&match changed {
            Some(changed) => output::with_changed(&document, changed)?.to_string(),
            None => serde_json::to_string(&document)?,
        });
        return Ok(());
    }
    let dir = document.dir.display();
    output::print(&format!("Local cluster with {} members in {dir}", document.nodes.len()));
    output::print(&format!("  durability  {}", document.durability));
    output::print(&format!("  write to    {}", document.write_url));
    for node in &document.nodes {
        let of_its_own = |netns: &String| format!(", in network namespace {netns}");
        let netns = node.netns.as_ref().map(of_its_own).unwrap_or_default();
        let server = match node.postgres_port {
            0 => "witness".to_string(),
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
