//! `history`: prints the cluster's events, grouped by term, in local time.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use api::history::HistoryEntry;

use crate::globals::Globals;
use crate::output::{self, Clock, coarse_duration, terminal};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Args {
    /// Show only events after this revision.
    #[arg(long, value_name = "REVISION", value_parser = revision)]
    since: Option<u64>,
    /// Keep printing new events; with --json, print one event per line.
    #[arg(long, short)]
    follow: bool,
    /// Show every event, the member that recorded it, and who requested it. --json always includes every event.
    #[arg(long, short)]
    verbose: bool,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let mut since = args.since.unwrap_or(0);
    let mut printer = Printer { width: terminal::width(), verbose: args.verbose, ..Printer::default() };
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
        // Keep polling while the agents are unreachable, because `--follow` is often used during an outage.
        entries = client.history_since(since).await.unwrap_or_default();
    }
}

fn revision(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "expected a revision number, as shown by 'tanist history --json'")
}

/// Remembers the last term and date, so that each heading is printed once.
#[derive(Default)]
struct Printer {
    width: usize,
    verbose: bool,
    term: Option<u64>,
    date: Option<String>,
}

impl Printer {
    fn lines(&mut self, entries: &[HistoryEntry], clock: &Clock) -> Vec<String> {
        let mut lines = Vec::new();
        let by = entries.iter().map(|e| e.by.chars().count()).max().unwrap_or(0);
        for e in entries {
            let line = if self.verbose { Some(e.what.as_str()) } else { e.short_line() };
            let Some(line) = line else { continue };
            if self.date.is_none() {
                lines.push(clock.zone_note());
            }
            if self.term != Some(e.term) {
                let first = entries.partition_point(|other| other.term < e.term);
                lines.push(heading(&entries[first..], self.term.is_some(), clock));
                self.term = Some(e.term);
            }
            let date = clock.date(e.at_ms);
            let known = self.date.clone().unwrap_or_else(|| clock.date(clock.now_ms));
            if date != known {
                lines.push(format!("  {date}"));
            }
            self.date = Some(date);
            let member = if self.verbose { format!("{:<by$}  ", e.by) } else { String::new() };
            let start = format!("  {}  {member}", clock.time_with_millis(e.at_ms));
            let indent = start.chars().count();
            let mut text = output::wrap(line, self.width.saturating_sub(indent));
            if let Some(requester) = e.requester.as_ref().filter(|_| self.verbose) {
                text.push(format!("requested with {requester}"));
            }
            let margin = |n: usize| if n == 0 { start.clone() } else { " ".repeat(indent) };
            lines.extend(text.iter().enumerate().map(|(n, l)| format!("{}{l}", margin(n))));
        }
        lines
    }
}

/// The heading for the term of the first entry. It includes a time only if the start of that term was `seen`.
fn heading(rest: &[HistoryEntry], seen: bool, clock: &Clock) -> String {
    let Some(first) = rest.first() else { return String::new() };
    let next = rest.iter().find(|e| e.term != first.term);
    match next {
        Some(next) if seen => {
            format!("Term {}, for {}", first.term, coarse_duration(next.at_ms.saturating_sub(first.at_ms)))
        }
        None if seen => format!("Term {}, since {}", first.term, clock.time(first.at_ms)),
        Some(_) | None => format!("Term {}", first.term),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{AT, assert_frame, events};

    #[test]
    fn events_are_grouped_by_term_and_date() {
        let mut printer = Printer { width: 60, verbose: true, ..Printer::default() };
        let said = printer.lines(&events(), &Clock::utc(AT)).join("\n");
        assert_frame("commands/testdata/history.txt", &said);
        assert!(printer.lines(&[], &Clock::utc(AT)).is_empty());
    }

    #[test]
    fn history_shows_only_summaries_by_default() {
        let mut printer = Printer { width: 80, ..Printer::default() };
        let (events, clock) = (events(), Clock::utc(AT));
        assert!(printer.lines(&events[3..6], &clock).is_empty());
        let lines = printer.lines(&events, &clock);
        assert_eq!(
            lines[lines.len() - 2..],
            ["Term 7, since 14:03:09", "  14:03:10.000  switchover from n1 to n2 completed in 900 ms"]
        );
    }

    #[test]
    fn every_event_from_an_older_agent_is_shown() {
        let json = r#"[{"at_ms":1,"term":1,"revision":1,"by":"n1","what":"n4 may join"}]"#;
        let events: Vec<HistoryEntry> = serde_json::from_str(json).unwrap();
        let lines = Printer { width: 80, ..Printer::default() }.lines(&events, &Clock::utc(1));
        assert_eq!(lines.last().unwrap(), "  00:00:00.001  n4 may join");
    }
}
