//! `status`, readable at three in the morning: who leads, since when and why; what
//! is wrong and what to do; what the next failure would cost.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::Result;
use api::{Client, Status};

use crate::top::screen;
use crate::verb::change::current;
use crate::when::Clock;
use crate::{say, words};

pub async fn status(client: &Client, json: bool) -> Result<ExitCode> {
    let status = current(client).await?;
    if json {
        say::out(&serde_json::to_string(&status)?);
    } else {
        say::out(&told(&status, &Clock::here(), width()));
    }
    Ok(ExitCode::SUCCESS)
}

/// Where lines end: at the terminal's edge, and nowhere for whoever reads us by a pipe.
pub fn width() -> usize {
    if std::io::stdout().is_terminal() { screen::size().0 } else { usize::MAX }
}

fn told(s: &Status, clock: &Clock, width: usize) -> String {
    let mut out = vec![format!("{}: {}", s.cluster, words::lead(s, clock))];
    let mut add = |text: &str| out.extend(indented(text, width));
    if !s.why.is_empty() {
        add(&format!("Why: {}.", s.why));
    }
    if let Some(waiting) = &s.waiting {
        add(&format!("This agent waits {waiting}."));
    }
    if let Some(to) = s.switchover.as_ref().filter(|_| s.plans.iter().all(|p| p.id.is_some())) {
        add(&format!("A switchover to {to} is under way."));
    }
    words::upkeep(s, clock).iter().for_each(|line| add(line));
    if let Some(outlook) = words::outlook(s) {
        add(&format!("Next failure: {outlook}"));
    }
    add(&words::rule(s));
    let wrong = s.problems.iter().flat_map(|p| {
        let (what, advice) = words::problem(s, p);
        let first = what.as_ref().unwrap_or(&advice);
        let first = words::wrap(&format!("! {first}"), width);
        first.into_iter().chain(what.iter().flat_map(|_| indented(&advice, width)).collect::<Vec<_>>())
    });
    let wrong: Vec<String> = wrong.collect();
    out.push(if wrong.is_empty() {
        "Nothing is wrong, nothing to do.".to_string()
    } else {
        wrong.join("\n")
    });
    out.push(String::new());
    out.push(members(s));
    if !s.proxies.is_empty() {
        out.push(String::new());
        out.extend(s.proxies.iter().map(words::proxy));
    }
    out.join("\n")
}

fn indented(text: &str, width: usize) -> Vec<String> {
    words::wrap(text, width.saturating_sub(2)).iter().map(|l| format!("  {l}")).collect()
}

fn members(s: &Status) -> String {
    let head = ["server", "role", "state", "timeline", "WAL end", "lag", "behind", "acks", ""];
    let mut rows = vec![head.iter().map(ToString::to_string).collect::<Vec<_>>()];
    // Only of interest in the middle of an upgrade.
    let mut builds = s.members.iter().map(|m| &m.build).filter(|b| !b.is_empty());
    let first = builds.next();
    let differ = builds.any(|b| Some(b) != first);
    for m in &s.members {
        let follows = m.role == "standby" || m.role == "wal-witness";
        let known = |text: Option<String>| text.unwrap_or("-".to_string());
        let lag = if follows { known(m.lag_bytes.map(say::bytes)) } else { String::new() };
        let behind = if m.role == "standby" { known(m.replay_lag_ms.map(say::span)) } else { String::new() };
        let build = if differ && !m.build.is_empty() { format!("Tanist {}", m.build) } else { String::new() };
        let doing = m.progress.clone().or_else(|| m.trouble.clone()).unwrap_or_else(|| m.note.clone());
        let doing = [build, doing].into_iter().filter(|t| !t.is_empty()).collect::<Vec<_>>().join(", ");
        let acks = if m.sync { "yes" } else { "" };
        let (role, state) = (m.role.clone(), m.state.clone());
        let told = |text: String, none: &str| if text == none { "-".to_string() } else { text };
        let (timeline, lsn) = (told(m.timeline.to_string(), "0"), told(m.lsn.clone(), "0/0"));
        rows.push(vec![m.name.clone(), role, state, timeline, lsn, lag, behind, acks.into(), doing]);
    }
    say::table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::top::tests::{AT, healthy, one_away};

    #[test]
    fn whoever_is_woken_reads_what_to_do() {
        let well = told(&healthy(), &Clock::utc(AT), 80);
        let lines: Vec<&str> = well.lines().collect();
        assert_eq!(lines[0], "shop: Writable. n2 leads since 14:03:10 UTC (term 7), for 12 s.");
        assert!(lines.contains(&"Nothing is wrong, nothing to do."), "{well}");
        assert!(lines.iter().all(|l| l.chars().count() <= 80), "{well}");
        assert!(
            well.ends_with("\nproxy app1 (10.0.0.9:6432): 40 clients, 28 active, 12 held for 300 ms"),
            "{well}"
        );
        let ill = told(&one_away(), &Clock::utc(AT), usize::MAX);
        assert!(ill.contains("! n1 is unreachable.\n  Look at its host"), "{ill}");
    }
}
