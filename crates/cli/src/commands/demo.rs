//! `demo`: runs a switchover and two crashes on a local cluster under load, then checks for lost writes.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use api::endpoints;
use api::history::HistoryEntry;
use api::requests::SwitchoverBody;
use checker::{History, gap};
use drill::load::{CLIENTS, WriteLoad, prepare};
use drill::verdict::{Findings, examine};
use playground::LocalCluster;
use playground::layout::{ClusterOptions, DEMO_MARK, PlannedNode};

use crate::globals::Globals;
use crate::output::{self, millis};

/// How long the load runs undisturbed before, between and after the faults.
const PAUSE: Duration = Duration::from_secs(3);
/// The exit code if a write was lost or the cluster did not recover.
const LIMIT_NOT_MET: u8 = 3;
/// The timeout of each wait in the demo.
const TIMEOUT: Duration = Duration::from_secs(90);

#[derive(clap::Args)]
pub struct Args {
    /// Number of database members.
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// Add a WAL witness.
    #[arg(long)]
    wal_witness: bool,
    /// New or empty directory for the cluster; removed afterward unless --keep is given.
    #[arg(long, default_value = "./demo")]
    dir: PathBuf,
    /// First port to use; 0 selects free ports.
    #[arg(long, default_value_t = 0)]
    base_port: u16,
    /// Directory of the PostgreSQL binaries [default: newest supported].
    #[arg(long, value_name = "DIR")]
    pg_bin: Option<PathBuf>,
    /// Leave the cluster running.
    #[arg(long)]
    keep: bool,
}

struct Demo {
    cluster: LocalCluster,
    load: WriteLoad,
    json: bool,
    events: Vec<(&'static str, Duration, Duration)>,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let began = Instant::now();
    crate::setup::note_default_postgres(args.pg_bin.as_deref());
    let options = ClusterOptions {
        dir: args.dir.clone(),
        nodes: Some(args.nodes),
        wal_witness: args.wal_witness,
        base_port: Some(args.base_port),
        pg_bin: args.pg_bin.clone(),
        ..ClusterOptions::default()
    };
    globals.print_text(&format!("Creating a cluster with {} database members...", args.nodes));
    remove_previous_demo(&args.dir)?;
    let up = LocalCluster::up(&options).await;
    // Mark the directory even if startup failed, so that the next demo may remove it.
    if !args.keep
        && let Ok(made) = LocalCluster::open(&args.dir)
    {
        std::fs::write(made.plan.dir.join(DEMO_MARK), "")?;
    }
    let cluster = up?;
    globals.print_text(&format!("The cluster is healthy after {}.", output::span(millis(began.elapsed()))));
    // The clients connect through the proxy, as an application would.
    let url = cluster.document().write_url;
    let no_writes = |e: String| {
        anyhow!("TAN0708: the cluster does not accept writes: {e}. Check the logs in the cluster's directory")
    };
    prepare(&url).await.map_err(no_writes)?;
    let load = WriteLoad::start(&url, CLIENTS).map_err(no_writes)?;
    let mut demo = Demo { cluster, load, json: globals.json, events: Vec::new() };
    demo.play().await?;
    let Demo { cluster, load, events, .. } = demo;
    let healed = cluster.wait_whole(TIMEOUT).await.is_ok();
    let history = load.finish().await;
    let findings = examine(&cluster, &history)
        .await
        .map_err(|e| anyhow!("TAN0709: could not read the test data from a member: {e}"))?;
    let entries = cluster.client().history_since(0).await.unwrap_or_default();
    let pass = report(&events, &history, &findings, healed, &entries, globals.json);
    if !args.keep {
        cluster.down(true)?;
        let _ = std::fs::remove_dir_all(&args.dir);
    }
    Ok(if pass { ExitCode::SUCCESS } else { ExitCode::from(LIMIT_NOT_MET) })
}

/// Removes the cluster of an interrupted demo. Any other cluster in `dir` is an error, because the demo would
/// destroy it.
fn remove_previous_demo(dir: &Path) -> Result<()> {
    let Ok(former) = LocalCluster::open(dir) else { return Ok(()) };
    if !former.plan.dir.join(DEMO_MARK).exists() {
        bail!(
            "TAN0716: directory '{}' already contains a cluster, which the demo would destroy. Nothing was changed; specify another directory with --dir DIR",
            dir.display()
        );
    }
    Ok(former.down(true)?)
}

impl Demo {
    fn log(&self, text: &str) {
        if !self.json {
            output::print(&format!("{:>8}  {text}", output::span(millis(self.load.elapsed()))));
        }
    }

    async fn play(&mut self) -> Result<()> {
        tokio::time::sleep(PAUSE).await;
        let from = self.leader().await?;
        self.log(&format!("switching over from {}", from.name));
        let began = self.load.elapsed();
        let body = SwitchoverBody::default();
        self.cluster.client().call(endpoints::switchover(&body)).await?;
        self.wait_for_recovery("switchover", began, &from).await?;
        let leader = self.leader().await?;
        self.log(&format!("killing the postmaster of {} (SIGKILL)", leader.name));
        let began = self.load.elapsed();
        self.cluster.kill_postmaster(&leader);
        self.wait_for_recovery("postmaster", began, &leader).await?;
        let leader = self.leader().await?;
        self.log(&format!("killing all processes of {}", leader.name));
        let began = self.load.elapsed();
        self.cluster.kill(&leader);
        self.wait_for_recovery("node", began, &leader).await?;
        self.log(&format!("restarting {}", leader.name));
        self.cluster.start(&leader)?;
        self.cluster.wait_whole(TIMEOUT).await?;
        self.log("the cluster is healthy again");
        tokio::time::sleep(PAUSE).await;
        Ok(())
    }

    async fn leader(&self) -> Result<PlannedNode> {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            let status = self.cluster.status().await.filter(|s| s.writable);
            let node = status.and_then(|s| s.leader).and_then(|l| self.cluster.plan.node(&l).cloned());
            if let Some(node) = node {
                return Ok(node);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(anyhow!("TAN0710: the cluster has no primary. See 'tanist status'"))
    }

    /// Waits until writes resume after a fault and, unless a whole member was killed, until the cluster is
    /// healthy.
    async fn wait_for_recovery(
        &mut self,
        name: &'static str,
        began: Duration,
        old: &PlannedNode,
    ) -> Result<()> {
        let before = self.load.acknowledged();
        let waiting = Instant::now();
        loop {
            let leader = self.leader().await?;
            let moved = leader.name != old.name || name == "postmaster";
            if moved && self.load.acknowledged() > before + 20 {
                self.log(&format!("{} is the primary and accepts writes", leader.name));
                break;
            }
            if waiting.elapsed() > TIMEOUT {
                return Err(anyhow!(
                    "TAN0711: writes did not resume after step '{name}'. See 'tanist status'"
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if name != "node" {
            self.cluster.wait_whole(TIMEOUT).await?;
        }
        tokio::time::sleep(PAUSE).await;
        self.events.push((name, began, self.load.elapsed()));
        Ok(())
    }
}

fn report(
    events: &[(&'static str, Duration, Duration)],
    history: &History,
    findings: &Findings,
    healed: bool,
    entries: &[HistoryEntry],
    json: bool,
) -> bool {
    let gaps: Vec<(&str, u64)> =
        events.iter().map(|(name, from, to)| (*name, millis(gap::longest(history, *from, *to)))).collect();
    let pass = healed && findings.is_clean() && findings.acknowledged > 0;
    let verdict = if pass { "pass" } else { "fail" };
    if json {
        let gaps_ms: serde_json::Map<String, serde_json::Value> =
            gaps.iter().map(|(n, ms)| ((*n).to_string(), (*ms).into())).collect();
        let document = serde_json::json!({
            "acknowledged": findings.acknowledged, "lost": findings.lost_total(), "gaps_ms": gaps_ms,
            "errors": { "unknown": findings.unknown, "failed": findings.failed },
            "healed": healed, "verdict": verdict,
        });
        output::print(&document.to_string());
        return pass;
    }
    output::print("\nCluster history:");
    for e in entries {
        let at = output::time_of_day(e.at_ms);
        if let Some(line) = e.short_line() {
            output::print(&format!("  {at}  term {:<3} {:<4} {line}", e.term, e.by));
        }
    }
    output::print("\nWrite downtime:");
    for (name, ms) in &gaps {
        output::print(&format!("  {name:<12} {}", output::span(*ms)));
    }
    output::print(&format!(
        "\n{} writes acknowledged, {} with unknown outcome, {} failed.",
        findings.acknowledged, findings.unknown, findings.failed
    ));
    for (member, lost) in &findings.lost {
        output::print(&format!("  acknowledged writes missing on {member}: {lost}"));
    }
    let summary =
        if pass { "PASS, no acknowledged write was lost and the cluster recovered" } else { "FAIL" };
    output::print(&format!("\nVerdict: {summary}"));
    pass
}
