//! The tables of open transactions and costly statements, which `clients` and `top` share.

use api::proxies::activity::{Costliest, CostlyStatement};
use api::proxies::clients::ClientSession;
use api::units::span;
use itertools::Itertools as _;

use super::table;

/// The number of characters of a statement that a table shows. JSON has more.
const STATEMENT_CHARS_MAX: usize = 100;
const BLOCKERS_MAX: usize = 3;

pub const WORK_HEADING: [&str; 4] = ["server process", "age", "wait", "statement"];

/// The cells below `WORK_HEADING`.
pub fn work_cells(client: &ClientSession) -> [String; 4] {
    let process = client.backend.as_ref().map(|process| format!("{} on {}", process.pid, process.server));
    let Some(work) = &client.work else {
        return [process.unwrap_or_default(), String::new(), String::new(), String::new()];
    };
    let mut wait = work.wait.clone().unwrap_or_default();
    if !work.blocked_by.is_empty() {
        wait += &format!(", blocked by {}", work.blocked_by.iter().take(BLOCKERS_MAX).join(" "));
    }
    let statement = shorten(work.statement.as_deref().unwrap_or_default());
    [process.unwrap_or_default(), span(work.age_s * 1000), wait, statement]
}

/// A heading and a table, or nothing if `pg_stat_statements` is not loaded.
pub fn costliest(costliest: &Costliest) -> Vec<String> {
    let mut lines = Vec::new();
    if !costliest.statements.is_empty() {
        let mut rows =
            vec![["total", "calls", "role", "database", "server", "statement"].map(String::from).into()];
        rows.extend(costliest.statements.iter().map(totals));
        lines.push("Costliest statements:".to_string());
        lines.extend(table(&rows).lines().map(String::from));
    }
    lines.extend(costliest.note.as_deref().map(printable));
    lines
}

/// Clients choose names and statements, so they must not control the terminal.
pub fn printable(text: &str) -> String {
    text.chars()
        .map(|c| if "\\'\"".contains(c) { c.to_string() } else { c.escape_debug().to_string() })
        .collect()
}

fn totals(one: &CostlyStatement) -> Vec<String> {
    let statement = one.statement.as_deref().map_or_else(|| format!("(queryid {})", one.query_id), shorten);
    let cells =
        [&span(one.total_ms), &one.calls.to_string(), &one.role, &one.database, &one.server, &statement];
    cells.map(|cell| printable(cell)).into()
}

fn shorten(statement: &str) -> String {
    match statement.char_indices().nth(STATEMENT_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &statement[..end]),
        None => statement.to_string(),
    }
}
