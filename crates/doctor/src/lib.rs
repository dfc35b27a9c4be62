//! Finds risks for the next failover.
//!
//! The caller collects [`ClusterFacts`]: the cluster's status and one [`HostFacts`] for each member that
//! responded. [`examine`] runs the checks and returns a [`Diagnosis`], which lists the problems. The agents run the same
//! checks through [`unattended`].
//!
//! Each check is a pure function in `check`. A check that lacks its input is listed as skipped, never as
//! passed.
#![forbid(unsafe_code)]

mod check;
mod facts;
mod finding;
pub mod growth;
#[cfg(test)]
mod sample;
pub mod unattended;

use api::diagnostics::SkippedCheck;
use cluster::{Problem, Severity};
use serde::{Serialize, Serializer};

use crate::check::Prerequisite;

pub use check::weakens_commits;
pub use facts::{ClusterFacts, HostFacts};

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
    #[serde(serialize_with = "as_released")]
    pub findings: Vec<Problem>,
    /// The checks that passed.
    pub well: Vec<String>,
    /// The checks that were skipped.
    pub unchecked: Vec<SkippedCheck>,
    /// The codes of the findings that `--except` suppressed, or that were accepted.
    pub excepted: Vec<String>,
}

impl Diagnosis {
    /// Suppresses the findings with the given codes.
    #[must_use]
    pub fn except(self, codes: &[String]) -> Self {
        self.without(|found| codes.contains(&found.code))
    }

    fn without(mut self, is_hidden: impl Fn(&Problem) -> bool) -> Self {
        self.excepted.extend(self.findings.extract_if(.., |found| is_hidden(found)).map(|found| found.code));
        self.excepted.dedup();
        self.hurts = self.findings.iter().any(|found| found.severity != Severity::Info);
        self
    }
}

#[must_use]
pub fn examine(facts: &ClusterFacts) -> Diagnosis {
    let (mut found, mut well, mut unchecked) = (Vec::new(), Vec::new(), facts.unchecked());
    let has_repository = facts.before.backups.is_some();
    for check in check::ALL {
        if !has_repository && matches!(check.needs, Prerequisite::Backup | Prerequisite::Repository) {
            continue;
        }
        if let Some(why) = check.needs.missing(facts) {
            unchecked.push(SkippedCheck::omitted(check.about, why));
            continue;
        }
        let problems = (check.run)(facts);
        if problems.is_empty() {
            well.push(check.about.to_string());
        }
        found.extend(problems);
    }
    let mut findings = check::known(facts);
    if findings.is_empty() {
        well.insert(0, "cluster status".to_string());
    }
    findings.retain(|known| !found.iter().any(|new| supersedes(new, known)));
    findings.extend(found);
    // The sort is stable, so findings of equal severity keep the order of the checks.
    findings.sort_by_key(|found| found.severity);
    let unknowable = UNKNOWABLE.map(|(what, why)| SkippedCheck::omitted(what, why));
    unchecked.extend(unknowable.into_iter().filter(|skipped| !has_repository || skipped.what != "backups"));
    let status = &facts.status;
    let (cluster, leader) = (status.cluster.clone(), status.leader.clone());
    let diagnosis =
        Diagnosis { cluster, leader, hurts: false, findings, well, unchecked, excepted: Vec::new() };
    diagnosis.without(|found| status.accepted.iter().any(|accepted| accepted.key == found.key().to_string()))
}

/// The diagnosis of an RDS cluster, whose checks the caller has run. `subjects` names them by their codes.
#[must_use]
pub fn of_rds(status: &api::Status, found: Vec<Problem>, subjects: &[(&str, &str)]) -> Diagnosis {
    let passed = subjects.iter().filter(|(code, _)| found.iter().all(|problem| problem.code != *code));
    let mut well: Vec<String> = passed.map(|(_, about)| about.to_string()).collect();
    if status.problems.is_empty() {
        well.insert(0, "cluster status".to_string());
    }
    let mut findings = status.problems.clone();
    findings.extend(found);
    findings.sort_by_key(|found| found.severity);
    let unchecked = vec![
        SkippedCheck::omitted("the rules of the fence groups", "Tanist does not call EC2"),
        SkippedCheck::omitted("the AWS permissions of other observers", "run 'tanist doctor' on each host"),
    ];
    let (cluster, leader) = (status.cluster.clone(), status.leader.clone());
    Diagnosis { cluster, leader, hurts: false, findings, well, unchecked, excepted: Vec::new() }
        .without(|_| false)
}

/// Whether `new` says what the status says in `known`, with as much detail or more. An earlier release names no subject.
fn supersedes(new: &Problem, known: &Problem) -> bool {
    let is_same_subject =
        new.subject == known.subject && (known.object.is_empty() || new.object == known.object);
    new.code == known.code && (is_same_subject || new.what == known.what)
}

/// Writes the findings with the field names and values of `tanist doctor --json`.
fn as_released<S: Serializer>(findings: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Fields<'a> {
        code: &'a str,
        subject: &'a str,
        object: &'a str,
        level: &'a str,
        what: &'a str,
        then: &'a str,
        fix: &'a str,
        on: Option<&'a str>,
        command: Option<&'a str>,
    }
    serializer.collect_seq(findings.iter().map(|found| Fields {
        code: &found.code,
        subject: &found.subject,
        object: &found.object,
        level: match found.severity {
            Severity::Critical => "danger",
            Severity::Warning => "harm",
            Severity::Info => "remark",
        },
        what: &found.what,
        then: &found.impact,
        fix: &found.advice,
        on: found.command.as_ref().map(|command| command.on.as_str()),
        command: found.command.as_ref().map(|command| command.line.as_str()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::healthy;

    #[test]
    fn healthy_cluster_has_no_findings() {
        let said = examine(&healthy());
        assert_eq!((said.findings, said.hurts), (Vec::new(), false));
        assert_eq!(said.well.len(), check::ALL.len() - 1, "with the status, and without the two of backups");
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
        let levels: Vec<Severity> = said.findings.iter().map(|f| f.severity).collect();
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
        facts.status.problems = unattended::regular(&facts);
        facts
            .status
            .problems
            .extend(assess::margin::voters(&facts.status).into_iter().map(Problem::repeated_by_doctor));
        let codes: Vec<&str> = facts.status.problems.iter().map(|p| p.code.as_str()).collect();
        assert_eq!(codes, ["TAN0756", "TAN0760", "TAN0751"]);
        assert_eq!(examine(&facts).findings, before);
    }

    #[test]
    fn accepted_finding_hides_no_other_with_its_code() {
        let mut facts = healthy();
        facts.server("n2").missing_libraries = vec!["one".into(), "other".into()];
        let key = "TAN0756 n2/library:one".to_string();
        facts.status.accepted.push(api::status::AcceptedProblem { key, problem: None });
        let said = examine(&facts);
        assert_eq!(
            said.findings.iter().map(|found| found.object.as_str()).collect::<Vec<_>>(),
            ["library:other"]
        );
        assert_eq!(said.excepted, ["TAN0756"]);
    }

    #[test]
    fn informational_findings_are_not_risks() {
        let mut facts = healthy();
        facts.host("n3").checkup.agent = "0.0.9".to_string();
        assert!(!examine(&facts).hurts);
    }
}
