//! Finds risks for the next failover.
//!
//! The caller collects [`ClusterFacts`]: the cluster's status and one [`HostFacts`] for each member that
//! responded. [`examine`] runs the checks and returns a [`Diagnosis`], which lists each [`Finding`] with its
//! [`Severity`].
//!
//! Each check is a pure function in `check`. A check that lacks its input is listed as skipped, never as
//! passed.
#![forbid(unsafe_code)]

mod check;
mod facts;
mod finding;
#[cfg(test)]
mod sample;

use api::Status;
use api::diagnostics::SkippedCheck;
use api::requests::Problem;
use serde::Serialize;

pub use check::weakens_commits;
pub use facts::{ClusterFacts, HostFacts};
pub use finding::{Finding, Severity};

/// These are always listed as not checked, so that users do not assume otherwise. Backups are checked only if
/// Tanist manages them.
const UNKNOWABLE: [(&str, &str); 2] = [
    ("backups", "only a test restore can verify a backup"),
    ("whether clients reconnect to a new primary", "client connection strings are not visible to Tanist"),
];

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Diagnosis {
    pub cluster: String,
    /// The primary.
    pub leader: Option<String>,
    /// Whether any finding is more than informational.
    pub hurts: bool,
    /// The findings, most severe first.
    pub findings: Vec<Finding>,
    /// The checks that passed.
    pub well: Vec<String>,
    /// The checks that were skipped.
    pub unchecked: Vec<SkippedCheck>,
    /// The codes of the findings that `--except` suppressed.
    pub excepted: Vec<String>,
}

impl Diagnosis {
    /// Suppresses the findings with the given codes.
    #[must_use]
    pub fn except(mut self, codes: &[String]) -> Self {
        let (out, kept): (Vec<Finding>, _) = self.findings.into_iter().partition(|f| codes.contains(&f.code));
        self.excepted.extend(out.into_iter().map(|f| f.code));
        self.excepted.dedup();
        self.findings = kept;
        self.hurts = has_risks(&self.findings);
        self
    }
}

fn has_risks(findings: &[Finding]) -> bool {
    findings.iter().any(|f| f.level != Severity::Info)
}

#[must_use]
pub fn examine(facts: &ClusterFacts) -> Diagnosis {
    let (mut findings, mut well, mut unchecked) = (Vec::new(), Vec::new(), facts.unchecked());
    let has_repository = facts.before.backups.is_some();
    for check in check::ALL.iter().chain(check::BACKUPS.iter().filter(|_| has_repository)) {
        if let Some(why) = check.needs.missing(facts) {
            unchecked.push(SkippedCheck { what: check.about.to_string(), why });
            continue;
        }
        let found = (check.run)(facts);
        if found.is_empty() {
            well.push(check.about.to_string());
        }
        findings.extend(found);
    }
    // The sort is stable, so findings of equal severity keep the order of the checks.
    findings.sort_by_key(|f| f.level);
    let unknowable = UNKNOWABLE.map(|(what, why)| SkippedCheck { what: what.into(), why: why.into() });
    unchecked.extend(unknowable.into_iter().filter(|skipped| !has_repository || skipped.what != "backups"));
    Diagnosis {
        cluster: facts.status.cluster.clone(),
        leader: facts.status.leader.clone(),
        hurts: has_risks(&findings),
        findings,
        well,
        unchecked,
        excepted: Vec::new(),
    }
}

/// The findings that `status` shows, of the checks that each agent runs regularly on its own host.
pub fn examine_hosts(facts: &ClusterFacts) -> impl Iterator<Item = Finding> {
    let expires_soon = facts.hosts.values().any(|HostFacts { checkup, .. }| {
        checkup.expiries.iter().any(|file| file.warn_from_ms <= checkup.answered_ms)
    });
    let findings = check::HOST_CHECKS.iter().flat_map(|run| run(facts));
    findings.filter(move |found| {
        found.level == Severity::Critical || (expires_soon && found.code == check::EXPIRING)
    })
}

/// Adds a problem to `status` if the cluster could not tolerate a host failure even with all its members
/// running. A member that is down is reported separately.
#[must_use]
pub fn with_layout_problems(status: Status) -> Status {
    if status.rds.is_some()
        || status.why_unhealthy().is_some()
        || status.members.iter().any(|m| m.maintenance)
    {
        return status;
    }
    let mut facts = ClusterFacts { status, ..ClusterFacts::default() };
    let found: Vec<Finding> = check::LAYOUT_CHECKS.iter().flat_map(|run| run(&facts)).collect();
    facts.status.problems.extend(found.into_iter().map(Problem::from));
    facts.status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::healthy;

    #[test]
    fn healthy_cluster_has_no_findings() {
        let said = examine(&healthy());
        assert_eq!((said.findings, said.hurts), (Vec::new(), false));
        assert_eq!(said.well.len(), check::ALL.len());
    }

    #[test]
    fn a_delayed_standby_may_have_old_passwords_and_higher_limits() {
        let mut facts = healthy();
        facts.server("n3").settings.get_mut("max_connections").unwrap().running = "500".into();
        for login in facts.hosts.values_mut().flat_map(|host| &mut host.checkup.logins) {
            login.wrong_password = login.at == "n3";
        }
        let has = |facts: &ClusterFacts, code| examine(facts).findings.iter().any(|found| found.code == code);
        assert!(has(&facts, "TAN0753") && has(&facts, "TAN0754"));
        facts.status.members[2].tags.insert("delay_s".into(), "3600".into());
        assert!(!has(&facts, "TAN0753") && !has(&facts, "TAN0754"));
    }

    #[test]
    fn findings_are_sorted_by_severity() {
        let mut facts = healthy();
        facts.host("n3").checkup.agent = "0.0.9".to_string();
        facts.server("n1").databases[0].unlogged = vec!["public.cache".to_string()];
        facts.server("n2").missing_libraries = vec!["absent".to_string()];
        let said = examine(&facts);
        let levels: Vec<Severity> = said.findings.iter().map(|f| f.level).collect();
        assert_eq!(levels, [Severity::Critical, Severity::Warning, Severity::Info]);
        assert!(said.hurts);
    }

    #[test]
    fn skipped_checks_are_not_listed_as_passed() {
        let mut facts = healthy();
        facts.hosts.remove("n1");
        facts.silent.insert("n1".to_string(), "its agent did not answer".to_string());
        let said = examine(&facts);
        assert!(!said.well.iter().any(|w| w.contains("unlogged")), "{:?}", said.well);
        assert!(said.unchecked.iter().any(|u| u.what == "n1"));
        assert!(said.unchecked.iter().any(|u| u.what.contains("unlogged")));
    }

    #[test]
    fn excepted_findings_are_suppressed_and_listed() {
        let mut facts = healthy();
        facts.server("n1").databases[0].unlogged = vec!["public.cache".to_string()];
        let said = examine(&facts).except(&["TAN0761".to_string(), "TAN0750".to_string()]);
        assert_eq!((said.hurts, said.findings.len()), (false, 0));
        assert_eq!(said.excepted, ["TAN0761"]);
    }

    #[test]
    fn findings_that_status_repeats_are_listed_once() {
        let mut facts = healthy();
        facts.set("n2", "synchronous_commit", "off");
        facts.server("n2").missing_libraries = vec!["absent".to_string()];
        facts.status.members.truncate(2);
        let before = examine(&facts).findings;
        facts.status.problems = examine_hosts(&facts).map(Problem::from).collect();
        facts.status = with_layout_problems(facts.status);
        let codes: Vec<&str> = facts.status.problems.iter().map(|p| p.code.as_str()).collect();
        assert_eq!(codes, ["TAN0756", "TAN0760", "TAN0751"]);
        assert_eq!(examine(&facts).findings, before);
    }

    #[test]
    fn informational_findings_are_not_risks() {
        let mut facts = healthy();
        facts.host("n3").checkup.agent = "0.0.9".to_string();
        assert!(!examine(&facts).hurts);
    }
}
