//! Runs the fault matrix on real servers. It needs root, creates namespaces, mounts disks, and takes about 90 minutes.

use std::num::NonZeroU8;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use fault_matrix::results::CellOutcome;
use fault_matrix::{RunOptions, run as run_matrix};

/// The exit code if a cell failed.
const LIMIT_NOT_MET: u8 = 3;

#[derive(Parser)]
struct Args {
    /// The `tanist` program to test.
    #[arg(long, value_name = "FILE")]
    binary: PathBuf,
    /// Print the results as JSON.
    #[arg(long)]
    json: bool,
    /// Directory for the test clusters.
    #[arg(long, default_value = "/var/tmp/tanist-faults")]
    dir: PathBuf,
    /// File of results, one JSON object per line; a run resumes from it.
    #[arg(long, value_name = "FILE")]
    state: PathBuf,
    /// Write the Markdown page to this file.
    #[arg(long, value_name = "FILE")]
    table: Option<PathBuf>,
    /// Commit from which the tested binary was built.
    #[arg(long, default_value = "unknown")]
    commit: String,
    /// Run only the cells whose names contain this text; may be repeated.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Repeat cells that have already passed.
    #[arg(long)]
    again: bool,
    /// Kill the primary's host during a lasting fault, if the status promises to tolerate that.
    #[arg(long)]
    second_failure: bool,
    /// Do not start a cell that would end after this time limit.
    #[arg(long, value_name = "SECONDS", value_parser = |text: &str| api::times::duration_in(text, Duration::from_secs(1)))]
    time: Option<Duration>,
    /// Run this many cells at once, each on its own cluster. Time limits stay the same, so allow a core for each.
    #[arg(long, value_name = "N", default_value = "1")]
    jobs: NonZeroU8,
    /// PostgreSQL bin directory.
    #[arg(long, value_name = "DIR")]
    pg_bin: Option<PathBuf>,
    /// List the cells without running them.
    #[arg(long)]
    list: bool,
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args = Args::parse();
    let asked = RunOptions {
        dir: args.dir.clone(),
        binary: Some(std::path::absolute(&args.binary)?),
        pg_bin: args.pg_bin.clone(),
        state: args.state.clone(),
        table: args.table.clone(),
        commit: args.commit.clone(),
        only: args.only.clone(),
        again: args.again,
        second_failure: args.second_failure,
        time: args.time,
        jobs: args.jobs,
    };
    let cells = asked.cells();
    if cells.is_empty() {
        bail!(
            "TAN0718: no cell of the fault matrix matches --only. Use --list without --only to show the names"
        );
    }
    if args.list {
        cells.iter().for_each(|c| println!("{}", c.id()));
        return Ok(ExitCode::SUCCESS);
    }
    let tell = |text: &str| {
        if !args.json {
            println!("{text}");
        }
    };
    let lines = run_matrix(&asked, tell).await?;
    if args.json {
        println!("{}", serde_json::to_string(&lines)?);
    }
    let failed = lines.iter().any(|l| l.verdict == CellOutcome::Fail);
    Ok(if failed { ExitCode::from(LIMIT_NOT_MET) } else { ExitCode::SUCCESS })
}
