//! The cells in order, from where an earlier run stopped.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use playground::layout::find_postgres;
use playground::{PlaygroundError, dir_error};
use tokio::task::block_in_place;

use crate::cell::Cell;
use crate::harness::Harness;
use crate::options::RunOptions;
use crate::results::{CellOutcome, CellResult};
use crate::verify::verify;
use crate::{inject, results};

/// Time away beyond that of the fault that no cell may take.
const AWAY_LIMIT: Duration = Duration::from_secs(30);

/// Runs them; `tell` is told of each. Gives the lines of this run.
///
/// # Errors
/// Any `PlaygroundError` that leaves nothing to go on with.
pub async fn run(asked: &RunOptions, tell: impl Fn(&str)) -> Result<Vec<CellResult>, PlaygroundError> {
    let began = Instant::now();
    fs::create_dir_all(&asked.dir).map_err(dir_error(&asked.dir))?;
    let mut harness: Option<Harness> = None;
    let mut lines = Vec::new();
    for cell in asked.cells() {
        let known = results::read(&asked.state)?;
        let passed = known.get(&cell.id()).is_some_and(|l| l.verdict == CellOutcome::Pass);
        if passed && !asked.again {
            continue;
        }
        if asked.time.is_some_and(|t| began.elapsed() + cell.fault.lasts() > t) {
            break;
        }
        let line = one(asked, &mut harness, &cell).await?;
        tell(&words(&line));
        results::add(&asked.state, &line)?;
        if let Some(path) = &asked.table {
            results::write_table(path, &results::read(&asked.state)?)?;
        }
        if line.verdict == CellOutcome::Fail {
            keep_logs(asked, harness.as_ref(), &cell);
            // The next cell begins with a cluster that nothing is wrong with.
            if let Some(broken) = harness.take() {
                block_in_place(|| broken.down())?;
            }
        }
        lines.push(line);
    }
    if let Some(path) = &asked.table {
        results::write_table(path, &results::read(&asked.state)?)?;
    }
    if let Some(harness) = harness {
        block_in_place(|| harness.down())?;
    }
    Ok(lines)
}

fn words(line: &CellResult) -> String {
    let verdict = match line.verdict {
        CellOutcome::Pass => "pass",
        CellOutcome::Fail => "FAIL",
        CellOutcome::NotRun => "not run",
    };
    let wrong = if line.wrong.is_empty() { String::new() } else { format!(": {}", line.wrong.join("; ")) };
    format!(
        "{verdict:<7} {:<34} downtime {:>6} ms, recovery {:>6} ms, {} terms, {} lost{wrong}",
        line.cell, line.away_ms, line.healed_ms, line.terms, line.lost
    )
}

/// One cell, on the cluster that there is if it has the right mode.
async fn one(
    asked: &RunOptions,
    harness: &mut Option<Harness>,
    cell: &Cell,
) -> Result<CellResult, PlaygroundError> {
    if harness.as_ref().is_some_and(|s| s.mode != cell.mode)
        && let Some(other) = harness.take()
    {
        block_in_place(|| other.down())?;
    }
    let mut line = blank(asked, cell);
    if let Some(why) = inject::missing(cell) {
        line.verdict = CellOutcome::NotRun;
        line.wrong.push(why.into());
        return Ok(line);
    }
    let mut ready = match harness.take() {
        Some(ready) => ready,
        None => Harness::up(asked, cell.mode).await?,
    };
    if let Err(why) = played(&mut ready, cell, &mut line).await {
        line.wrong.push(why);
    }
    if line.away_ms > millis(cell.fault.lasts() + AWAY_LIMIT) {
        line.wrong.push(format!("downtime exceeded the duration of the fault by more than {AWAY_LIMIT:?}"));
    }
    // Where a run was made is of no use to whoever reads what came of it.
    let home = format!("{}/", asked.dir.display());
    line.wrong.iter_mut().for_each(|why| *why = why.replace(&home, ""));
    line.verdict = if line.wrong.is_empty() { CellOutcome::Pass } else { CellOutcome::Fail };
    *harness = Some(ready);
    Ok(line)
}

async fn played(harness: &mut Harness, cell: &Cell, line: &mut CellResult) -> Result<(), String> {
    let before = |e: PlaygroundError| format!("before the fault: {e}");
    let victim = inject::victim(harness, cell).await.map_err(before)?;
    if cell.needs_cascade() {
        harness.cascade_from(&victim.node).await.map_err(before)?;
    }
    let status = harness.wait_whole().await.map_err(before)?;
    let loads = harness.load().await.map_err(before)?;
    let (struck, ended) = inject::inject(harness, cell, &victim).await?;
    let healed = harness.wait_whole().await;
    let mut trouble = None;
    match &healed {
        Ok(_) => line.healed_ms = millis(ended.elapsed()),
        Err(why) => trouble = Some(why.to_string()),
    }
    if trouble.is_none() {
        trouble = harness.wait_until_writes_flow(&loads).await.err().map(|e| e.to_string());
    }
    let (now, told) = told(harness, status.revision, status.term).await;
    line.terms = now.saturating_sub(status.term);
    line.history = told;
    let found = verify(harness, loads, struck, status.revision).await;
    line.wrong.extend(trouble);
    let found = found?;
    line.away_ms = millis(found.away);
    line.acknowledged = found.acknowledged;
    line.unknown = found.unknown;
    line.deeds = found.deeds;
    line.lost = found.lost;
    line.wrong.extend(found.wrong);
    harness.end_cascade().await.map_err(|e| format!("after the fault: {e}"))
}

/// The term now, and what happened since `revision`.
async fn told(harness: &Harness, revision: u64, term: u64) -> (u64, Vec<String>) {
    let events = harness.stage.client().history_since(revision).await.unwrap_or_default();
    let last = events.last().map_or(term, |e| e.term);
    (last, events.iter().map(|e| format!("term {} {}: {}", e.term, e.by, e.what)).collect())
}

fn blank(asked: &RunOptions, cell: &Cell) -> CellResult {
    CellResult {
        cell: cell.id(),
        verdict: CellOutcome::Fail,
        wrong: Vec::new(),
        away_ms: 0,
        healed_ms: 0,
        terms: 0,
        acknowledged: 0,
        unknown: 0,
        deeds: 0,
        lost: 0,
        commit: asked.commit.clone(),
        postgres: version(asked).unwrap_or_else(|| "?".into()),
        history: Vec::new(),
    }
}

/// `15.20`, as `postgres --version` says last but for the packager's words.
fn version(asked: &RunOptions) -> Option<String> {
    let bin = asked.pg_bin.clone().or_else(find_postgres)?;
    let out = Command::new(bin.join("postgres")).arg("--version").output().ok()?;
    Some(String::from_utf8_lossy(&out.stdout).split_whitespace().nth(2)?.to_string())
}

/// Copies the logs of a cell that failed, for whoever looks into it.
fn keep_logs(asked: &RunOptions, harness: Option<&Harness>, cell: &Cell) {
    let Some(harness) = harness else { return };
    let to = asked.dir.join("failed").join(cell.id().replace('/', "-"));
    let _ = fs::create_dir_all(&to);
    for node in &harness.stage.plan.nodes {
        let dir = harness.stage.plan.node_dir(node);
        copy(&dir.join("tanist.log"), &to.join(format!("{}.log", node.name)));
        let logs = fs::read_dir(dir.join("log")).into_iter().flatten().flatten();
        for entry in logs {
            let name = entry.file_name().to_string_lossy().into_owned();
            copy(&entry.path(), &to.join(format!("{}-{name}", node.name)));
        }
    }
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::copy(from, to);
}

fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}
