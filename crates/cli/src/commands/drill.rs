//! `drill`: a failure on purpose, under load, and a verdict.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use api::Client;
use api::diagnostics::shell_word;
use drill::cluster::InitialState;
use drill::plan::{CLIENTS_MAX, Fault, Plan, TIME_S_MAX};
use drill::run::{PreparedDrill, leave};
use drill::server::without_password;
use drill::{DrillError, DrillReport, Progress, TargetCluster, play, ready, report, suite};
use itertools::Itertools;
use playground::LocalCluster;
use tokio::signal::unix::{SignalKind, signal};

use crate::globals::Globals;
use crate::output;

/// It ran, and a stated limit was not met.
const LIMIT_NOT_MET: u8 = 3;

#[derive(clap::Args)]
pub struct Args {
    /// A plan: one of --list, or a file. The whole suite without it.
    plan: Option<String>,
    /// Name the built-in plans.
    #[arg(long)]
    list: bool,
    /// Only say what would be done.
    #[arg(long)]
    dry_run: bool,
    /// The playground's folder; ./playground without it.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Where clients write; a playground knows it. The password may be in $PGPASSWORD.
    #[arg(long)]
    url: Option<String>,
    /// Where they read; the same place without it.
    #[arg(long)]
    read_url: Option<String>,
    /// The load goes through an application like 'tanist app' there, http://HOST:PORT.
    #[arg(long, value_name = "URL")]
    http: Option<String>,
    /// The drill takes at least so long.
    #[arg(long, value_name = "SECONDS", value_parser = seconds_of, allow_negative_numbers = true)]
    duration: Option<f64>,
    /// It goes on until so many requests were answered (ab -n).
    #[arg(short = 'n', long)]
    requests: Option<u64>,
    /// Clients at once (ab -c).
    #[arg(short = 'c', long, value_parser = clap::value_parser!(u32).range(1..=i64::from(CLIENTS_MAX)))]
    concurrency: Option<u32>,
    /// Requests a second, all clients together; 0: as fast as they are answered.
    #[arg(long)]
    rate: Option<u32>,
    /// Which part of them reads, 0 to below 1.
    #[arg(long, value_name = "SHARE", value_parser = share, allow_negative_numbers = true)]
    read_share: Option<f64>,
    /// The clients come one by one within this time.
    #[arg(long, value_name = "SECONDS", value_parser = seconds_of, allow_negative_numbers = true)]
    ramp: Option<f64>,
    /// Longest time without an acknowledged write that passes.
    #[arg(long, value_name = "SECONDS", value_parser = seconds_of, allow_negative_numbers = true)]
    max_gap: Option<f64>,
    /// Most errors that pass.
    #[arg(long, value_name = "N")]
    max_errors: Option<u64>,
    /// Most acknowledged writes whose loss passes.
    #[arg(long, value_name = "N")]
    max_lost: Option<u64>,
    /// Write a page for people.
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// Write JUnit for a pipeline.
    #[arg(long, value_name = "FILE.xml")]
    junit: Option<PathBuf>,
    /// Write every request with its fate, a line of JSON each.
    #[arg(long, value_name = "FILE.jsonl")]
    operations: Option<PathBuf>,
}

fn seconds_of(text: &str) -> Result<f64, String> {
    let seconds = api::times::duration_in(text, Duration::from_secs(1)).map(|time| time.as_secs_f64());
    let good = seconds.ok().filter(|s| *s <= TIME_S_MAX);
    good.ok_or_else(|| {
        format!("it is a number of seconds, from 0 to {TIME_S_MAX}, or a duration such as 5min")
    })
}

fn share(text: &str) -> Result<f64, String> {
    let good = text.parse().ok().filter(|s| (0.0..1.0).contains(s));
    good.ok_or_else(|| "it is a number from 0 to below 1, as the verdict rests on writes".to_string())
}

/// Runs a drill.
pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    if args.list {
        let all = suite::all();
        let rows: Vec<Vec<String>> = all.iter().map(|p| vec![p.name.clone(), p.about.clone()]).collect();
        return output::finish(globals.json, &all, &output::table(&rows));
    }
    let plan = wanted(args)?;
    can_be_written(args)?;
    let cluster = find_cluster(args, globals.client()?, globals.has_token_file()).await?;
    let drill = ready(cluster, plan, args.plan.is_some()).await?;
    if args.dry_run {
        return print_dry_run(&drill, globals.json);
    }
    confirm(&drill, globals.yes)?;
    let (cluster, table) = (drill.cluster.clone(), drill.table.clone());
    let on_progress = |progress: &Progress| {
        if !globals.json {
            show(progress);
        }
    };
    let outcome = tokio::select! {
        outcome = play(drill, command(), &on_progress) => outcome?,
        () = termination() => return Ok(abort(&cluster, &table).await),
    };
    let written = files(args).try_for_each(|(path, text)| report::write(path, &text(&outcome)));
    // A disk that is full by now takes nobody's verdict away.
    if globals.json {
        output::print(&serde_json::to_string(&outcome)?);
    } else {
        conclude(&outcome, args.report.as_deref().filter(|_| written.is_ok()));
    }
    written?;
    Ok(if outcome.verdict == "pass" { ExitCode::SUCCESS } else { ExitCode::from(LIMIT_NOT_MET) })
}

/// Ctrl-C, or a pipeline that ends us.
async fn termination() {
    let Ok(mut terminate) = signal(SignalKind::terminate()) else { return std::future::pending().await };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

/// Leaves nothing behind, unless it is told to end once more.
async fn abort(cluster: &TargetCluster, table: &str) -> ExitCode {
    eprintln!("\nbroken off; what was broken is being mended, 'tanist status' tells how far that is");
    let gone = tokio::select! {
        gone = leave(cluster, table) => gone,
        () = termination() => false,
    };
    if !gone {
        eprintln!("the table of the drill is left: DROP TABLE {table}");
    }
    ExitCode::from(1)
}

fn can_be_written(args: &Args) -> Result<(), DrillError> {
    let mut named = BTreeSet::new();
    for (path, _) in files(args) {
        report::can_be_written(path)?;
        if !named.insert(path) {
            let (path, why) = (path.display().to_string(), "two flags name the same file".to_string());
            return Err(DrillError::Report { path, why, so: "Nothing was touched; name another file" });
        }
    }
    Ok(())
}

type Renderer = fn(&DrillReport) -> String;

/// Those that are asked for, and what goes into each.
fn files(args: &Args) -> impl Iterator<Item = (&Path, Renderer)> {
    let all: [(_, Renderer); 3] =
        [(&args.report, report::page), (&args.junit, report::junit), (&args.operations, report::operations)];
    all.into_iter().filter_map(|(path, text)| Some((path.as_deref()?, text)))
}

/// The plan, with what the command line says of it.
fn wanted(args: &Args) -> Result<Plan, DrillError> {
    let mut plan = suite::find(args.plan.as_deref().unwrap_or(suite::DEFAULT))?;
    let (load, limits) = (&mut plan.load, &mut plan.limits);
    load.duration_s = args.duration.unwrap_or(load.duration_s);
    load.requests = args.requests.unwrap_or(load.requests);
    load.clients = args.concurrency.unwrap_or(load.clients);
    load.rate = args.rate.unwrap_or(load.rate);
    load.read_share = args.read_share.unwrap_or(load.read_share);
    load.ramp_s = args.ramp.unwrap_or(load.ramp_s);
    limits.max_gap_s = args.max_gap.or(limits.max_gap_s);
    limits.max_errors = args.max_errors.or(limits.max_errors);
    limits.max_lost = args.max_lost.unwrap_or(limits.max_lost);
    plan.check().map_err(|why| DrillError::Wrong { path: plan.name.clone(), why })?;
    Ok(plan)
}

/// The playground in its folder, unless another cluster was named.
async fn find_cluster(args: &Args, named: Client, own_token: bool) -> Result<TargetCluster> {
    // Whoever names agents of the playground means it too.
    let meant = |s: &LocalCluster| named.urls.iter().all(|u| s.client().urls.contains(u));
    let local = match &args.dir {
        // A folder that is none must not lead to another cluster.
        Some(dir) => Some(LocalCluster::open(dir)?),
        None => LocalCluster::open(Path::new("./playground")).ok().filter(meant),
    };
    let Some(local) = local else {
        // That nobody answers is the more useful answer.
        if named.current_status().await?.rds.is_some() {
            anyhow::bail!(
                "TAN0920: the servers of this cluster are Amazon's. 'tanist failover' and 'tanist rds failover' rehearse there"
            );
        }
        let url =
            args.url.clone().ok_or(DrillError::NoWrites("this cluster is no playground".to_string()))?;
        let read_url = args.read_url.clone().unwrap_or_else(|| url.clone());
        let (direct_url, http) = (url.clone(), args.http.clone());
        return Ok(TargetCluster { client: named, stage: None, direct_url, write_url: url, read_url, http });
    };
    let document = local.document();
    Ok(TargetCluster {
        client: if own_token { Client { token: named.token, ..local.client() } } else { local.client() },
        stage: Some(local),
        write_url: args.url.clone().unwrap_or(document.write_url),
        read_url: args.read_url.clone().unwrap_or(document.read_url),
        http: args.http.clone(),
        // Whoever names a database or a user means it everywhere.
        direct_url: args.url.clone().unwrap_or(document.direct_url),
    })
}

/// What will be hit, by whom it is now.
fn hits(drill: &PreparedDrill) -> Vec<String> {
    let words = |step: &drill::plan::Step| {
        let who = InitialState::aim(&drill.survey.status, step).map_or(step.on.clone(), |m| m.name);
        let role = if step.on == "leader" { ", or whoever leads then" } else { "" };
        format!("{}: {}{role}", step.title(), step.fault.describe(&who))
    };
    drill.plan.steps.iter().map(words).collect()
}

fn print_dry_run(drill: &PreparedDrill, json: bool) -> Result<ExitCode> {
    let (cluster, clients) = (&drill.survey.status.cluster, drill.plan.load.clients);
    let left_out = drill.left_out.iter().map(|l| format!("left out: {}: {}", l.name, l.why));
    let steps = hits(drill).into_iter().chain(left_out).map(|line| format!("  {line}\n")).join("");
    let text = format!("On {cluster}, with {clients} clients at work:\n{steps}Nothing was touched.");
    let document = serde_json::json!({ "dry_run": true, "plan": drill.plan, "left_out": drill.left_out });
    output::finish(json, &document, &text)
}

/// Somebody's own cluster is only hurt when a person, or --yes, says so.
fn confirm(drill: &PreparedDrill, yes: bool) -> Result<(), DrillError> {
    let hurts = drill.plan.steps.iter().any(|s| s.fault != Fault::Switchover);
    if yes || drill.cluster.stage.is_some() || !hurts {
        return Ok(());
    }
    let cluster = &drill.survey.status.cluster;
    let refused =
        || DrillError::Unconfirmed(format!("this breaks things on '{cluster}', which is no playground"));
    if !std::io::stdin().is_terminal() {
        return Err(refused());
    }
    eprintln!("On '{cluster}', which is no playground:");
    hits(drill).iter().for_each(|line| eprintln!("  {line}"));
    eprint!("Do it? [y/N] ");
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    if answer.trim().eq_ignore_ascii_case("y") { Ok(()) } else { Err(refused()) }
}

/// One line a step: what is done, and behind it how that went.
fn show(progress: &Progress) {
    let mut out = std::io::stdout().lock();
    let _ = match progress {
        Progress::StepStarted(at, text) => write!(out, "{:>6.1} s  {text}", at.as_secs_f64()),
        Progress::StepFinished(text) => writeln!(out, ": {text}"),
    };
    let _ = out.flush();
}

fn gap(ms: u64) -> String {
    format!("{:.2} s", Duration::from_millis(ms).as_secs_f64())
}

fn conclude(o: &DrillReport, page: Option<&Path>) {
    output::print("");
    let mut rows = vec![vec!["writes away for".to_string(), String::new(), "errors".to_string()]];
    rows.extend(o.steps.iter().map(|s| vec![format!("  {}", s.name), gap(s.gap_ms), s.errors.to_string()]));
    if !o.steps.is_empty() {
        output::print(&output::table(&rows));
    }
    o.left_out.iter().for_each(|l| output::print(&format!("  {} was left out: {}", l.name, l.why)));
    output::print(&format!(
        "\n{} writes acknowledged, {} lost; {} errors; answers within {} ms (p50) and {} ms (p99).",
        o.acknowledged,
        o.lost,
        o.errors.total(),
        o.write_latency.p50_ms,
        o.write_latency.p99_ms
    ));
    o.misses.iter().for_each(|m| output::print(&format!("! {m}")));
    if let Some(page) = page {
        output::print(&format!("The report is in {}.", page.display()));
    }
    output::print(&format!("Verdict: {}", o.verdict.to_uppercase()));
}

/// This command again, without what nobody else should read.
fn command() -> String {
    let quoted = |word: String| {
        let word = if word.contains("://") { without_password(&word) } else { word };
        shell_word(&word)
    };
    let words = std::env::args().skip(1).map(quoted);
    std::iter::once("tanist".to_string()).chain(words).join(" ")
}
