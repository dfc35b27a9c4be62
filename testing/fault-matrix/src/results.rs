//! Stores one JSON line for each run of a cell, and renders the latest results as a Markdown page.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;

use cluster::Durability;
use playground::{PlaygroundError, dir_error};
use serde::{Deserialize, Serialize};

use crate::availability::UNEXPLAINED_LIMIT;
use crate::cell::{Cell, TargetRole, all};
use crate::harness::HEAL_LIMIT;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CellOutcome {
    /// All checks passed and the cluster recovered.
    Pass,
    Fail,
    /// This machine lacks a prerequisite.
    NotRun,
}

/// One run of one cell.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CellResult {
    pub cell: String,
    pub verdict: CellOutcome,
    /// The reasons why the cell failed or was not run.
    #[serde(rename = "wrong")]
    pub problems: Vec<String>,
    /// The longest time without an acknowledged row after the fault began.
    #[serde(rename = "away_ms")]
    pub downtime_ms: u64,
    /// Longest time without a commit, a new term or a reported cause; `None` if the fault was not injected.
    #[serde(default)]
    pub unexplained_ms: Option<u64>,
    /// The time from the end of the fault until the cluster had been healthy for half a second.
    pub healed_ms: u64,
    /// The number of new terms that began during the cell.
    pub terms: u64,
    /// Rows that were acknowledged.
    pub acknowledged: usize,
    /// Rows whose commit outcome the client did not learn.
    pub unknown: usize,
    /// Acknowledged operations on registers and lists.
    #[serde(rename = "deeds")]
    pub key_operations: usize,
    /// Acknowledged writes that are gone.
    pub lost: usize,
    /// The commit from which the tested binary was built.
    pub commit: String,
    /// The PostgreSQL version.
    pub postgres: String,
    /// The cluster's history events during the cell.
    pub history: Vec<String>,
}

/// Reads the latest result of each cell. A missing file counts as empty.
pub fn read(path: &Path) -> Result<BTreeMap<String, CellResult>, PlaygroundError> {
    if !path.exists() {
        return Ok(BTreeMap::new());
    }
    let text = fs::read_to_string(path).map_err(dir_error(path))?;
    let lines = text.lines().filter(|l| !l.trim().is_empty());
    let parsed = lines.map(|l| serde_json::from_str::<CellResult>(l).map(|line| (line.cell.clone(), line)));
    parsed.collect::<Result<_, _>>().map_err(|e| dir_error(path)(e.into()))
}

/// Appends a result to the file.
pub fn add(path: &Path, line: &CellResult) -> Result<(), PlaygroundError> {
    let text = serde_json::to_string(line).map_err(|e| dir_error(path)(e.into()))?;
    let mut file = OpenOptions::new().create(true).append(true).open(path).map_err(dir_error(path))?;
    file.write_all((text + "\n").as_bytes()).map_err(dir_error(path))
}

pub fn write_table(path: &Path, lines: &BTreeMap<String, CellResult>) -> Result<(), PlaygroundError> {
    fs::write(path, table(lines)).map_err(dir_error(path))
}

fn table(lines: &BTreeMap<String, CellResult>) -> String {
    let cells: Vec<Cell> = all().into_iter().collect();
    let count = |v| cells.iter().filter_map(|c| lines.get(&c.id())).filter(|l| l.verdict == v).count();
    let never = cells.iter().filter(|c| c.impossible().is_some()).count();
    let (pass, fail) = (count(CellOutcome::Pass), count(CellOutcome::Fail));
    let mut out = format!(
        include_str!("results.md.in"),
        total = cells.len(),
        pass = pass,
        unexplained_seconds = UNEXPLAINED_LIMIT.as_secs(),
        fail = fail,
        never = never,
        pending = cells.len() - pass - fail - never,
        heal_seconds = HEAL_LIMIT.as_secs()
    );
    out += &builds(lines);
    for mode in [Durability::Quorum, Durability::Async] {
        let _ = writeln!(out, "\n## Durability `{mode}`\n");
        out +=
            "| Fault | Target | Result | Downtime, ms | Recovery, ms | New terms | Acknowledged | Lost |\n";
        out += "|---|---|---|---:|---:|---:|---:|---:|\n";
        let mut mine: Vec<&Cell> =
            cells.iter().filter(|c| c.mode == mode && c.impossible().is_none()).collect();
        mine.sort_by_key(|c| (c.fault, c.role));
        for cell in mine {
            out += &row(cell, lines.get(&cell.id()));
        }
    }
    out += &failures(&cells, lines);
    out
}

/// Lists the builds that the results come from.
fn builds(lines: &BTreeMap<String, CellResult>) -> String {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for line in lines.values().filter(|l| l.verdict != CellOutcome::NotRun) {
        *counts.entry((line.commit.as_str(), line.postgres.as_str())).or_default() += 1;
    }
    let mut out = String::new();
    for ((commit, postgres), count) in &counts {
        let _ = writeln!(out, "- Build `{commit}`, PostgreSQL {postgres}: {count} of the cells");
    }
    if counts.len() > 1 {
        out += "\n[fault-matrix.jsonl](fault-matrix.jsonl) records the build of each cell.\n";
    }
    out
}

fn row(cell: &Cell, line: Option<&CellResult>) -> String {
    let id = cell.id();
    let mut words = id.splitn(3, '/').skip(1);
    let (role, fault) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let role = if cell.role == TargetRole::Leader { "primary" } else { role };
    let empty = |verdict: &str| format!("| {fault} | {role} | {verdict} | | | | | |\n");
    let Some(l) = line else { return empty("not run") };
    let verdict = match l.verdict {
        CellOutcome::Pass => "pass",
        CellOutcome::Fail => "**FAIL**",
        CellOutcome::NotRun => return empty(&format!("not run: {}", l.problems.join("; "))),
    };
    format!(
        "| {fault} | {role} | {verdict} | {} | {} | {} | {} | {} |\n",
        l.downtime_ms,
        l.healed_ms,
        l.terms,
        l.acknowledged + l.key_operations,
        l.lost
    )
}

/// Renders the list of failed cells with their reasons.
fn failures(cells: &[Cell], lines: &BTreeMap<String, CellResult>) -> String {
    let failed = cells.iter().filter_map(|c| lines.get(&c.id())).filter(|l| l.verdict == CellOutcome::Fail);
    let told: Vec<String> = failed.map(|l| format!("- {}: {}\n", l.cell, l.problems.join("; "))).collect();
    if told.is_empty() { String::new() } else { format!("\n## Failures\n\n{}", told.concat()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_matrix_docs_page_matches_the_recorded_results() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/internals");
        let results = read(&docs.join("fault-matrix.jsonl")).unwrap();
        let page = fs::read_to_string(docs.join("fault-matrix.md")).unwrap();
        assert_eq!(page, table(&results), "run `make faults` to regenerate the page");
    }

    #[test]
    fn table_shows_latest_results_and_marks_cells_not_run() {
        let line = |verdict, commit: &str| CellResult {
            cell: "quorum/leader/postmaster/kill".into(),
            verdict,
            problems: ["2 acknowledged rows lost".into()].into(),
            downtime_ms: 1234,
            unexplained_ms: Some(0),
            healed_ms: 0,
            terms: 1,
            acknowledged: 10,
            unknown: 0,
            key_operations: 5,
            lost: 2,
            commit: commit.into(),
            postgres: "15".into(),
            history: Vec::new(),
        };
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        assert!(read(&path).unwrap().is_empty());
        add(&path, &line(CellOutcome::Fail, "a")).unwrap();
        let failed = table(&read(&path).unwrap());
        assert!(failed.contains("1 failed") && failed.contains("**FAIL** | 1234 |"), "{failed}");
        assert!(failed.contains("kill: 2 acknowledged rows lost"));
        add(&path, &line(CellOutcome::Pass, "b")).unwrap();
        let passed = table(&read(&path).unwrap());
        assert!(passed.contains("1 passed, 0 failed, 16 not applicable, 205 not run"), "{passed}");
        assert_eq!(passed.matches("| walreceiver/kill |").count(), 2, "only on a standby, in each mode");
        assert!(passed.contains("`b`, PostgreSQL 15: 1 ") && !passed.contains("`a`"), "{passed}");
        assert!(passed.contains("| power | all | not run |"));
    }
}
