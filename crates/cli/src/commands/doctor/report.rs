//! The findings of `doctor` as text.

use cluster::{Problem, Severity};
use doctor::Diagnosis;
use itertools::Itertools as _;

pub fn render(diagnosis: &Diagnosis, members: &[&str]) -> String {
    let groups = grouped(&diagnosis.findings, members);
    let risks = groups.iter().filter(|group| group[0].severity != Severity::Info).count();
    let found = match risks {
        0 => "No risks found".to_string(),
        1 => "1 risk found".to_string(),
        n => format!("{n} risks found"),
    };
    let leader = diagnosis.leader.as_ref().map_or("no primary".to_string(), |l| format!("primary {l}"));
    let mut out = vec![format!("{found} for the next failover of {} ({leader}).", diagnosis.cluster)];
    out.extend(groups.iter().map(|group| describe(group)));
    out.push(format!("\nPassed: {} checks, which --json lists.", diagnosis.well.len()));
    if !diagnosis.excepted.is_empty() {
        out.push(format!("Ignored (--except): {}.", diagnosis.excepted.join(", ")));
    }
    out.push("Not checked:".to_string());
    out.extend(diagnosis.unchecked.iter().map(|u| format!("  {}: {}", u.what, u.why)));
    out.join("\n")
}

/// Groups the findings whose impact and fix differ only in the names of members. No group is empty.
fn grouped<'a>(findings: &'a [Problem], members: &[&str]) -> Vec<Vec<&'a Problem>> {
    let words = |text: &'a str| -> Vec<&'a str> {
        text.split(|c: char| !c.is_alphanumeric() && c != '-')
            .filter(|word| !members.contains(word))
            .collect()
    };
    let key = |found: &'a Problem| (found.severity, &found.code, words(&found.impact), words(&found.advice));
    let mut groups: Vec<Vec<&Problem>> = Vec::new();
    for found in findings {
        match groups.iter_mut().find(|group| key(group[0]) == key(found)) {
            Some(group) => group.push(found),
            None => groups.push(vec![found]),
        }
    }
    groups
}

fn describe(group: &[&Problem]) -> String {
    let first = group[0];
    let level = match first.severity {
        Severity::Critical => "CRITICAL",
        Severity::Warning => "WARNING",
        Severity::Info => "INFO",
    };
    let mut out = format!(
        "\n{level} {}: {}.",
        first.code,
        group.iter().map(|found| &found.what).unique().join(".\n  Also:   ")
    );
    if !first.impact.is_empty() {
        out += &format!("\n  Impact: {}", first.impact);
    }
    let others = if group.iter().all(|found| found.advice == first.advice) {
        ""
    } else {
        ", and likewise for the others"
    };
    out += &format!("\n  Fix:    {}{others}.", first.advice);
    let commands = || group.iter().filter_map(|found| found.command.as_ref());
    for command in commands().map(|command| &command.line).unique() {
        let hosts = commands().filter(|other| other.line == *command).map(|other| &other.on);
        out += &format!(
            "\n  Run on {}, as root or the user that runs PostgreSQL:\n    {command}",
            hosts.unique().join(", ")
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_of_several_members_is_printed_once() {
        let on = |member: &str| {
            let problem =
                Problem::new("TAN0756", format!("{member} lacks a library"), "install it").warning();
            problem
                .with_impact(format!("PostgreSQL will not start on {member}."))
                .run(member, "apt install it".into())
        };
        let findings = [on("db-1"), Problem { advice: "remove it".into(), ..on("db-1") }, on("db-2")];
        let groups = grouped(&findings, &["db-1", "db-2"]);
        assert_eq!(groups.iter().map(Vec::len).collect_vec(), [2, 1]);
        let text = describe(&groups[0]);
        assert!(text.contains("Also:   db-2 lacks") && text.contains("Run on db-1, db-2,"), "{text}");
    }
}
