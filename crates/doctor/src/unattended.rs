//! Runs the checks for the agents, so that `tanist status` shows what `tanist doctor` would call harmful.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::{Problem, ProblemKey, Severity, Time};

use crate::check::{self, Schedule};
use crate::{ClusterFacts, HostFacts};

pub use check::failed_check;

/// Limits the findings with one code, because every heartbeat includes them. `tanist doctor` lists them all.
const PROBLEMS_PER_CODE_MAX: usize = 6;
/// A warning is shown once it has lasted this long. A consumer that reconnects, for example, is no problem.
const CONFIRMATION: Duration = Duration::from_secs(15);
/// A new primary need not confirm what its predecessor has shown this recently.
const MEMORY: Duration = Duration::from_secs(120);

/// The findings of the checks that each agent runs on its own host.
#[must_use]
pub fn regular(facts: &ClusterFacts) -> Vec<Problem> {
    let expires_soon = facts.hosts.values().any(|HostFacts { checkup, .. }| {
        checkup.expiries.iter().any(|file| file.warn_from_ms <= checkup.answered_ms)
    });
    let mut found = run(facts, Schedule::Regular, Severity::Critical);
    // A short-lived certificate is always close to its expiry.
    found.retain(|one| one.code != check::EXPIRING || one.severity == Severity::Critical || expires_soon);
    // The agents check more databases than `tanist doctor` does, so it may not find these again.
    found.extend(check::collations_on_primary(facts));
    found
}

/// The findings of the checks that need the facts of all members.
#[must_use]
pub fn rare(facts: &ClusterFacts) -> Vec<Problem> {
    run(facts, Schedule::Rare, Severity::Warning)
}

/// `shared` is the severity that this schedule takes from the checks that are in both.
fn run(facts: &ClusterFacts, schedule: Schedule, shared: Severity) -> Vec<Problem> {
    let mut all = Vec::new();
    for check in check::ALL {
        if check.schedule == schedule {
            all.extend((check.run)(facts).into_iter().filter(|found| found.severity != Severity::Info));
        } else if check.schedule == Schedule::RegularIfCritical {
            all.extend((check.run)(facts).into_iter().filter(|found| found.severity == shared));
        }
    }
    all.into_iter().map(Problem::repeated_by_doctor).collect()
}

/// Limits the problems for a report. The `accepted` ones take no room from others, and one problem stands for the rest.
#[must_use]
pub fn limited(mut problems: Vec<Problem>, accepted: &[String]) -> Vec<Problem> {
    let is_accepted = |problem: &Problem| accepted.contains(&problem.key().to_string());
    problems.sort_by_cached_key(is_accepted);
    let mut kept: Vec<Problem> = Vec::new();
    for problem in problems {
        let count = kept.iter().filter(|other| other.code == problem.code).count();
        if count < PROBLEMS_PER_CODE_MAX {
            kept.push(problem);
        } else if count == PROBLEMS_PER_CODE_MAX && !is_accepted(&problem) {
            let what = format!("{}, and there may be more of this kind", problem.what);
            kept.push(Problem { what, ..problem }.about("more", "*"));
        }
    }
    kept
}

/// Holds warnings back until they have lasted.
#[derive(Debug, Default)]
pub struct Confirmation {
    first_found: BTreeMap<ProblemKey, Time>,
    last_shown: BTreeMap<ProblemKey, Time>,
}

impl Confirmation {
    /// Removes the unconfirmed warnings from `found`. `shown` has the problems in the status.
    pub fn confirm(&mut self, found: &mut Vec<Problem>, shown: &[Problem], now: Time) {
        let is_certain =
            |problem: &Problem| problem.severity == Severity::Critical || problem.code == check::EXPIRING;
        self.hold_back(found, shown, now, is_certain);
    }

    /// Like [`Self::confirm`], for critical findings too.
    pub fn confirm_all(&mut self, found: &mut Vec<Problem>, shown: &[Problem], now: Time) {
        self.hold_back(found, shown, now, |_| false);
    }

    fn hold_back(
        &mut self,
        found: &mut Vec<Problem>,
        shown: &[Problem],
        now: Time,
        is_certain: fn(&Problem) -> bool,
    ) {
        self.last_shown.extend(shown.iter().map(|problem| (problem.key(), now)));
        self.last_shown.retain(|_, at| now.since(*at) < MEMORY);
        let earlier = std::mem::take(&mut self.first_found);
        found.retain(|problem| {
            let key = problem.key();
            let first = earlier.get(&key).copied().unwrap_or(now);
            let was_shown = self.last_shown.contains_key(&key);
            self.first_found.insert(key, first);
            is_certain(problem) || was_shown || now.since(first) >= CONFIRMATION
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(number: usize) -> Problem {
        Problem::new("TAN0760", "", "").about("role", number)
    }

    #[test]
    fn accepted_problems_take_no_room_from_a_new_one() {
        let accepted: Vec<String> = (0..20).map(|number| role(number).key().to_string()).collect();
        let kept = limited((0..21).map(role).collect(), &accepted);
        assert_eq!((&kept[0], kept.len()), (&role(20), PROBLEMS_PER_CODE_MAX));
        let kept = limited((0..21).map(role).collect(), &[]);
        assert_eq!((kept.len(), kept.last().unwrap().object.as_str()), (PROBLEMS_PER_CODE_MAX + 1, "more:*"));
    }

    #[test]
    fn warning_must_last_unless_it_was_shown_before() {
        let warning = [role(1).warning()];
        let mut confirmation = Confirmation::default();
        let mut look = |seconds, found: &[Problem], shown: &[Problem]| {
            let mut found = found.to_vec();
            confirmation.confirm(&mut found, shown, Time(Duration::from_secs(seconds)));
            found.len()
        };
        assert_eq!(look(0, &[role(2), warning[0].clone()], &[]), 1);
        assert_eq!([look(10, &[], &[]), look(20, &warning, &[]), look(35, &warning, &[])], [0, 0, 1]);
        assert_eq!([look(500, &[], &warning), look(510, &warning, &[])], [0, 1]);
    }
}
