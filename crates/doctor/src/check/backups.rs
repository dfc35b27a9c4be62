//! Checks the backup repository, using a fresh listing from each data member.

use crate::{ClusterFacts, finding};
use cluster::Problem;

/// Reports a broken backup chain: recovery cannot reach the newest archived WAL from any backup.
pub fn chain(facts: &ClusterFacts) -> Vec<Problem> {
    if facts.before.backups.as_ref().is_some_and(|backups| backups.awaits_upgrade_backup) {
        return Vec::new();
    }
    let broken = facts.repository().and_then(|(_, list)| list.broken_chain.as_deref());
    let finding = |why: &str| {
        let problem = assess::broken_chain(why);
        let then = "Recent commits cannot be restored from the repository.";
        finding::warning(&problem.code, &problem.what, then, &problem.advice)
    };
    broken.into_iter().map(finding).collect()
}

/// Members that cannot read the repository, or read a different one, such as an empty mount point.
pub fn access(facts: &ClusterFacts) -> Vec<Problem> {
    let reference = facts.repository().filter(|(_, list)| !list.backups.is_empty());
    let findings = facts.hosts.iter().filter_map(|(name, host)| {
        let what = match host.repository.as_ref()? {
            Err(why) => format!("{name} cannot read the backup repository ({why})"),
            Ok(own) => {
                let (other, list) = reference?;
                // A backup may complete or expire between two members' listings, so one common backup is
                // enough.
                if own.backups.iter().any(|a| list.backups.iter().any(|b| a.label == b.label)) {
                    return None;
                }
                format!("{name} sees none of the backups that {other} sees in the repository")
            }
        };
        Some(finding::warning(
            "TAN1077",
            what,
            format!("While {name} is the primary, backups fail and unarchived WAL fills its disk."),
            format!(
                "on {name}, check pgBackRest, the repository's mount or endpoint, and backup.credentials_file"
            ),
        ).on(name))
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use api::backups::{BackupEntry, BackupList};
    use api::status::BackupSummary;

    use crate::sample::healthy;
    use crate::{ClusterFacts, Severity, examine};

    fn list(broken: Option<&str>) -> BackupList {
        let backups = vec![BackupEntry { label: "20260101-020000F".into(), ..BackupEntry::default() }];
        BackupList { backups, broken_chain: broken.map(Into::into), ..BackupList::default() }
    }

    fn with_backups() -> ClusterFacts {
        let mut facts = healthy();
        facts.before.backups = Some(BackupSummary { last_backup_ms: Some(1), ..BackupSummary::default() });
        for host in facts.hosts.values_mut() {
            host.repository = Some(Ok(list(None)));
        }
        facts
    }

    fn codes(facts: &ClusterFacts) -> String {
        let findings = examine(facts).findings;
        assert!(findings.iter().all(|f| f.severity == Severity::Warning), "{findings:?}");
        findings.into_iter().map(|f| f.code).collect::<Vec<_>>().join(" ")
    }

    fn is_skipped(facts: &ClusterFacts, what: &str) -> bool {
        examine(facts).unchecked.iter().any(|skipped| skipped.what == what)
    }

    #[test]
    fn fresh_repository_listing_overrides_the_recorded_backup_chain_state() {
        let mut facts = with_backups();
        facts.host("n1").repository = Some(Ok(list(Some("a segment is missing"))));
        assert_eq!(codes(&facts), "TAN1075");
        facts.status.problems.push(assess::broken_chain("a segment is missing"));
        assert_eq!(codes(&facts), "TAN1075");
        facts.host("n1").repository = Some(Ok(list(None)));
        assert_eq!(codes(&facts), "");
        for host in facts.hosts.values_mut() {
            host.repository = None;
        }
        assert_eq!(codes(&facts), "TAN1075");
        assert!(is_skipped(&facts, "backup chain"));
    }

    #[test]
    fn chain_check_is_skipped_before_the_first_backup() {
        let mut facts = with_backups();
        facts.before.backups = Some(BackupSummary::default());
        facts.host("n1").repository = Some(Ok(list(Some("no usable backup"))));
        assert_eq!(codes(&facts), "");
        assert!(is_skipped(&facts, "backup chain") && !is_skipped(&facts, "backups"));
        assert!(is_skipped(&healthy(), "backups") && !is_skipped(&healthy(), "backup chain"));
    }

    #[test]
    fn member_without_repository_access_is_reported() {
        let unmounted = BackupList { backups: Vec::new(), ..list(Some("no usable backup")) };
        for reading in [Err("permission denied".to_string()), Ok(unmounted)] {
            let mut facts = with_backups();
            facts.host("n3").repository = Some(reading);
            assert_eq!(codes(&facts), "TAN1077");
            assert!(examine(&facts).findings[0].what.starts_with("n3 "));
        }
    }
}
