//! Checks that WAL archiving is enabled, works, and would continue after a failover.

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use cluster::Problem;

fn archives(m: &MemberFacts<'_>) -> bool {
    m.next("archive_mode").is_some_and(|v| !matches!(v.as_str(), "off" | "false" | "no" | "0"))
}

/// Reports a primary that cannot archive, so that WAL accumulates on its disk.
pub fn failing(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader().filter(archives) else { return Vec::new() };
    let archiver = &leader.server.archiver;
    let (what, fix) = if !archiver.has_command {
        (
            format!("archive_mode is enabled on {}, but archive_command is not set", leader.name),
            "set archive_command, or set archive_mode = off".to_string(),
        )
    } else if archiver.failing {
        (
            format!("{} could not archive WAL file {}", leader.name, archiver.failed_file),
            "check the PostgreSQL log for the error, or run archive_command manually for that file"
                .to_string(),
        )
    } else {
        return Vec::new();
    };
    let then = format!(
        "WAL is retained until it is archived, so the disk of {} will fill up and writes will stop.",
        leader.name
    );
    vec![finding::warning("TAN0772", what, then, fix).on(leader.name)]
}

/// Reports standbys that would not archive WAL after their promotion.
pub fn stops_after_failover(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader().filter(archives) else { return Vec::new() };
    let silent = |m: &MemberFacts<'_>| {
        !archives(m) || (leader.server.archiver.has_command && !m.server.archiver.has_command)
    };
    let finding = |m: MemberFacts<'_>| {
        let lacks = if archives(&m) { "no archive_command" } else { "archive_mode = off" };
        finding::warning(
            "TAN0773",
            format!("{} archives WAL, but {} has {lacks}", leader.name, m.name),
            format!(
                "If {} is promoted, the archive will have a gap that point-in-time recovery cannot pass.",
                m.name
            ),
            format!(
                "set archive_mode and archive_command on {} to match {}; archive_mode requires a restart",
                m.name, leader.name
            ),
        )
        .on(m.name)
    };
    facts.standbys().filter(silent).map(finding).collect()
}

/// Reports disabled archiving as information only, because it may be intended.
pub fn disabled(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader().filter(|m| !archives(m)) else { return Vec::new() };
    vec![finding::info(
        "TAN0774",
        format!("WAL archiving is disabled on {}", leader.name),
        "Failover does not need an archive, but replication does not protect against accidental deletion.",
        "set backup.repository to a shared directory or an S3 bucket with 'tanist settings set'",
    )]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn failing_or_missing_archive_command_is_reported() {
        let fails = |f: &mut ClusterFacts, is: bool| f.server("n1").archiver.failing = is;
        fires(failing, "TAN0772", |f| fails(f, true), |f| fails(f, false));
        let command = |f: &mut ClusterFacts, is: bool| f.server("n1").archiver.has_command = is;
        fires(failing, "TAN0772", |f| command(f, false), |f| command(f, true));
    }

    #[test]
    fn standby_without_archiving_is_reported() {
        fires(
            stops_after_failover,
            "TAN0773",
            |f| f.set("n2", "archive_mode", "off"),
            |f| f.set("n2", "archive_mode", "always"),
        );
        let command = |f: &mut ClusterFacts, is: bool| f.server("n3").archiver.has_command = is;
        fires(stops_after_failover, "TAN0773", |f| command(f, false), |f| command(f, true));
    }

    #[test]
    fn disabled_archiving_is_informational() {
        let found = fires(
            disabled,
            "TAN0774",
            |f| f.set("n1", "archive_mode", "off"),
            |f| f.set("n1", "archive_mode", "on"),
        );
        assert_eq!(found[0].severity, crate::Severity::Info);
    }
}
