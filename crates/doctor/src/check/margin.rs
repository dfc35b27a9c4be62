//! The checks that need only the status. The crate `assess` has their logic.

use cluster::Problem;

use crate::ClusterFacts;

/// The problems in the status, except those that a new run of this crate's checks supersedes.
pub fn known(facts: &ClusterFacts) -> Vec<Problem> {
    // Ignore the recorded broken backup chain (TAN1075) if the repository was just read directly.
    let is_superseded = |p: &Problem| p.from_doctor || (p.code == "TAN1075" && facts.repository().is_some());
    facts.status.problems.iter().filter(|p| !is_superseded(p)).cloned().collect()
}

pub fn successor(facts: &ClusterFacts) -> Vec<Problem> {
    assess::margin::successor(&facts.status)
}

pub fn voters(facts: &ClusterFacts) -> Vec<Problem> {
    assess::margin::voters(&facts.status)
}

pub fn acknowledgements(facts: &ClusterFacts) -> Vec<Problem> {
    assess::margin::acknowledgements(&facts.status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{fires, fires_with};
    use api::status::Activity;

    #[test]
    fn status_problems_keep_their_codes() {
        let paused = Problem::new("TAN0613", "paused", "resume");
        fires_with(known, "TAN0613", |f| &mut f.status.problems, paused);
    }

    #[test]
    fn second_site_members_do_not_count_as_voters() {
        let far = |f: &mut ClusterFacts| {
            let mut far = f.status.members[2].clone();
            far.tags.insert("no_vote".to_string(), "true".to_string());
            f.status.members.extend([far.clone(), far]);
            f.status.members[1].state = Activity::Unreachable;
        };
        fires(voters, "TAN0751", far, |f| f.status.members[1].state = Activity::Streaming);
    }

    #[test]
    fn missing_failover_candidate_is_reported() {
        let tag = |f: &mut ClusterFacts, value: &str| {
            for m in &mut f.status.members[1..] {
                m.tags.insert("no_failover".to_string(), value.to_string());
            }
        };
        fires(successor, "TAN0750", |f| tag(f, "true"), |f| f.status.members[1].tags.clear());
        let third = crate::sample::healthy().status.members[2].clone();
        fires(
            successor,
            "TAN0750",
            |f| f.status.members.truncate(1),
            |f| f.status.members.push(third.clone()),
        );
    }

    #[test]
    fn missing_spare_voter_is_reported() {
        let away = |f: &mut ClusterFacts| f.status.members[2].state = Activity::Unreachable;
        fires(voters, "TAN0751", away, |f| f.status.members[2].state = Activity::Streaming);
        let witness = crate::sample::healthy().status.members[2].clone();
        let found = fires(
            voters,
            "TAN0751",
            |f| f.status.members.truncate(2),
            |f| f.status.members.push(witness.clone()),
        );
        assert!(found[0].advice.contains("witness"), "{found:?}");
    }

    #[test]
    fn missing_spare_synchronous_standby_is_reported() {
        let catching_up = |f: &mut ClusterFacts| {
            f.status.outlook.may_fail = 0;
            f.status.members[2].state = Activity::CatchingUp;
        };
        let found = fires(acknowledgements, "TAN0752", catching_up, |f| f.status.outlook.may_fail = 1);
        assert!(found[0].advice.contains("n3"), "{found:?}");
    }
}
