//! `status`: shows the primary, the members, any problems with their fixes, and the impact of the next
//! failure.

use std::process::ExitCode;

use anyhow::Result;
use api::Status;
use api::status::ANY_STANDBY;
use api::status::Role;
use itertools::Itertools;

use crate::globals::Globals;
use crate::output::{self, Clock, summary, terminal};

#[derive(clap::Args)]
pub struct Args {}

pub async fn run(_: &Args, globals: &Globals) -> Result<ExitCode> {
    let status = globals.client()?.current_status().await?;
    output::finish(globals.json, &status, &render(&status, &Clock::local(), terminal::width()))
}

fn render(s: &Status, clock: &Clock, width: usize) -> String {
    let mut out = vec![format!("{}: {}", s.cluster, summary::headline(s, clock))];
    let mut add = |text: &str| out.extend(indented(text, width));
    if !s.why.is_empty() {
        add(&format!("Reason: {}.", s.why));
    }
    if let Some(waiting) = &s.waiting {
        add(&format!("This agent is waiting {waiting}."));
    }
    // An agent of an earlier release lists no operations.
    if let Some(to) =
        s.switchover.as_ref().filter(|_| s.operations.is_empty() && s.plans.iter().all(|p| p.id.is_some()))
    {
        let to = if to == ANY_STANDBY { "the best standby" } else { to.as_str() };
        add(&format!("A switchover to {to} is in progress."));
    }
    summary::operations(s, clock).iter().for_each(|line| add(line));
    if let Some(outlook) = summary::outlook(s) {
        add(&outlook);
    }
    add(&summary::sync_rule(s));
    if let Some(backups) = summary::backups(s, clock) {
        add(&backups);
    } else if s.rds.is_none() && s.source.is_none() {
        add("Tanist's backups are off.");
    }
    summary::verified(s, clock).iter().for_each(|line| add(line));
    if s.problems.is_empty() {
        let is_exposed = s.outlook.may_fail == 0 && s.members.iter().any(|m| m.maintenance);
        out.push(
            if is_exposed { "A member is under maintenance." } else { "No problems found." }.to_string(),
        );
    }
    for (what, advice) in s.problems.iter().map(|p| summary::problem(s, p)) {
        out.extend(output::wrap(&format!("! {}", what.as_ref().unwrap_or(&advice)), width));
        out.extend(what.iter().flat_map(|_| indented(&advice, width)));
    }
    if let hidden @ 1.. = s.accepted.iter().filter(|accepted| accepted.problem.is_some()).count() {
        out.push(format!("Accepted problems: {hidden}; see 'tanist problem list'."));
    }
    out.push(String::new());
    out.push(members(s));
    let pinned = s.member_proxies.iter().filter_map(summary::member_pins);
    let routers = s.routers.iter().map(|router| summary::router(s, router));
    let proxies: Vec<String> = s.proxies.iter().map(summary::proxy).chain(pinned).chain(routers).collect();
    if !proxies.is_empty() {
        out.push(String::new());
        out.extend(proxies);
    }
    out.join("\n")
}

fn indented(text: &str, width: usize) -> Vec<String> {
    output::wrap(text, width.saturating_sub(2)).iter().map(|l| format!("  {l}")).collect()
}

fn members(s: &Status) -> String {
    let head = ["member", "role", "state", "timeline", "WAL end", "lag", "replay lag", "sync", ""];
    let mut rows = vec![head.iter().map(ToString::to_string).collect::<Vec<_>>()];
    // Versions are shown only if they differ, as during an upgrade.
    let differ = !s.members.iter().map(|m| &m.build).filter(|b| !b.is_empty()).all_equal();
    for m in &s.members {
        let follows = m.role.receives_wal();
        let known = |text: Option<String>| text.unwrap_or("-".to_string());
        let lag = if follows { known(m.lag_bytes.map(output::bytes)) } else { String::new() };
        let behind =
            if m.role == Role::Standby { known(m.replay_lag_ms.map(output::span)) } else { String::new() };
        let build = if differ && !m.build.is_empty() { format!("Tanist {}", m.build) } else { String::new() };
        let doing = m.progress.clone().or_else(|| m.trouble.clone()).unwrap_or_else(|| m.note.clone());
        let doing = [build, doing].into_iter().filter(|t| !t.is_empty()).join(", ");
        let acks = if m.sync { "yes" } else { "" };
        let (role, state) = (summary::role(m), m.state.to_string());
        let or_dash = |text: String, none: &str| if text == none { "-".to_string() } else { text };
        let (timeline, lsn) = (or_dash(m.timeline.to_string(), "0"), or_dash(m.lsn.clone(), "0/0"));
        rows.push(vec![m.name.clone(), role, state, timeline, lsn, lag, behind, acks.into(), doing]);
    }
    output::table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{AT, healthy, one_unreachable};

    #[test]
    fn status_shows_the_primary_problems_and_advice() {
        let well = render(&healthy(), &Clock::utc(AT), 80);
        let lines: Vec<&str> = well.lines().collect();
        assert_eq!(lines[0], "shop: Writable. Primary n2 since 14:03:10 UTC (term 7), for 12 s.");
        assert!(lines.contains(&"No problems found."), "{well}");
        assert!(lines.iter().all(|l| l.chars().count() <= 80), "{well}");
        assert!(
            well.ends_with("\nproxy app1 (10.0.0.9:6432): 40 clients, 28 active, 12 held for 300 ms"),
            "{well}"
        );
        let ill = render(&one_unreachable(), &Clock::utc(AT), usize::MAX);
        assert!(ill.contains("! n1 is unreachable.\n  Check that its host"), "{ill}");
    }

    #[test]
    fn status_shows_backup_ages_only_with_a_repository() {
        let mut status = healthy();
        let text = render(&status, &Clock::utc(AT), 80);
        assert!(text.contains("backups are off") && !text.contains("Last backup"));
        let backups = status.backups.get_or_insert_default();
        (backups.last_backup_ms, backups.last_archived_ms) = (Some(AT - 3 * 3_600_000), Some(AT - 12_000));
        let text = render(&status, &Clock::utc(AT), usize::MAX);
        let line = "\n  Last backup: 3 h ago. Last archived WAL: 12 s ago. Last proven restore: none.\n";
        assert!(text.contains(line), "{text}");
    }
}
