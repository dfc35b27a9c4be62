//! Reports the checks that could not be run, which must not pass for successful ones.

use api::status::Activity;
use cluster::Problem;

use crate::{ClusterFacts, finding};

pub fn unfinished(facts: &ClusterFacts) -> Vec<Problem> {
    let mut all = Vec::new();
    // The status already reports a member that does not run.
    let running =
        facts.status.members.iter().filter(|m| matches!(m.state, Activity::Running | Activity::Streaming));
    for name in running.map(|member| &member.name) {
        let skipped = facts.hosts.get(name).into_iter().flat_map(|host| &host.checkup.unchecked);
        let failed = skipped.filter(|check| check.failed).map(|check| (check.what.as_str(), &check.why));
        for (what, why) in failed.chain(facts.silent.get(name).map(|why| ("its host", why))) {
            all.push(failed_check(name, what, why));
        }
    }
    all
}

#[must_use]
pub fn failed_check(member: &str, what: &str, why: &str) -> Problem {
    let problem = finding::warning(
        "TAN0795",
        format!("{member} could not check {what} ({why})"),
        "A problem there would go unnoticed.",
        "fix that error; after a timeout, check the load of that host",
    );
    problem.on(member).about("check", what)
}

#[cfg(test)]
mod tests {
    use api::diagnostics::SkippedCheck;

    use super::*;
    use crate::sample::{fires_with, healthy};

    #[test]
    fn failed_check_is_a_finding_and_an_omitted_one_is_not() {
        let failed = SkippedCheck::failed("database app", "no such file");
        fires_with(unfinished, "TAN0795", |facts| &mut facts.host("n2").checkup.unchecked, failed);
        let mut facts = healthy();
        facts.host("n2").checkup.unchecked.push(SkippedCheck::omitted("3 more databases", "too many"));
        assert_eq!(unfinished(&facts), []);
    }
}
