//! `history`: what happened and why, by terms, by the clock on the reader's wall.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use api::history::HistoryEntry;

use crate::globals::Globals;
use crate::output::{self, Clock, lasted, terminal};

/// Between two questions of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Args {
    /// Only events after this revision.
    #[arg(long)]
    since: Option<u64>,
    /// Go on with what happens from now on; with --json one event a line.
    #[arg(long, short)]
    follow: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let mut since = args.since.unwrap_or(0);
    let mut printer = Printer { width: terminal::width(), ..Printer::default() };
    let mut entries = client.history_since(since).await?;
    if globals.json && !args.follow {
        output::print(&serde_json::to_string(&entries)?);
        return Ok(ExitCode::SUCCESS);
    }
    loop {
        let lines = if globals.json {
            entries.iter().filter_map(|e| serde_json::to_string(e).ok()).collect()
        } else {
            printer.lines(&entries, &Clock::local())
        };
        lines.iter().for_each(|line| output::print(line));
        if !args.follow {
            return Ok(ExitCode::SUCCESS);
        }
        since = entries.last().map_or(since, |e| e.revision);
        if tokio::time::timeout(POLL_INTERVAL, output::stdout_closed()).await.is_ok() {
            return Ok(ExitCode::SUCCESS);
        }
        // Agents that are away for a while are no reason to stop: that is when people follow.
        entries = client.history_since(since).await.unwrap_or_default();
    }
}

/// What was printed last: headings are printed once.
#[derive(Default)]
struct Printer {
    width: usize,
    term: Option<u64>,
    date: Option<String>,
}

impl Printer {
    fn lines(&mut self, entries: &[HistoryEntry], clock: &Clock) -> Vec<String> {
        let mut lines = Vec::new();
        if self.date.is_none() && !entries.is_empty() {
            lines.push(clock.zone_note());
        }
        let by = entries.iter().map(|e| e.by.chars().count()).max().unwrap_or(0);
        for (i, e) in entries.iter().enumerate() {
            if self.term != Some(e.term) {
                lines.push(heading(&entries[i..], self.term.is_some(), clock));
                self.term = Some(e.term);
            }
            let date = clock.date(e.at_ms);
            let known = self.date.clone().unwrap_or_else(|| clock.date(clock.now_ms));
            if date != known {
                lines.push(format!("  {date}"));
            }
            self.date = Some(date);
            let start = format!("  {}  {:<by$}  ", clock.fine(e.at_ms), e.by);
            let indent = start.chars().count();
            let text = output::wrap(&e.what, self.width.saturating_sub(indent));
            let margin = |n: usize| if n == 0 { start.clone() } else { " ".repeat(indent) };
            lines.extend(text.iter().enumerate().map(|(n, l)| format!("{}{l}", margin(n))));
        }
        lines
    }
}

/// Of the term that `rest` begins with. How long it lasted is told where its beginning was seen.
fn heading(rest: &[HistoryEntry], seen: bool, clock: &Clock) -> String {
    let Some(first) = rest.first() else { return String::new() };
    let next = rest.iter().find(|e| e.term != first.term);
    match next {
        Some(next) if seen => {
            format!("Term {}, for {}", first.term, lasted(next.at_ms.saturating_sub(first.at_ms)))
        }
        None if seen => format!("Term {}, since {}", first.term, clock.time(first.at_ms)),
        Some(_) | None => format!("Term {}", first.term),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{AT, events};

    #[test]
    fn events_stand_below_their_term_and_their_day() {
        let mut printer = Printer { width: 60, ..Printer::default() };
        let said = printer.lines(&events(), &Clock::utc(AT)).join("\n");
        assert_eq!(said, include_str!("testdata/history.txt").trim_end(), "\n{said}");
        assert!(printer.lines(&[], &Clock::utc(AT)).is_empty());
    }
}
