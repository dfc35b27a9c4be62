//! Checks for current problems, and whether the cluster can tolerate one more failure.

use super::collations;
use crate::facts::names;
use crate::{ClusterFacts, Finding, Severity};

/// The problems in `status` that come from checks in this crate. A new run of those checks supersedes them.
const REPEATED: [&str; 11] = [
    "TAN0750", "TAN0751", "TAN0752", "TAN0754", "TAN0755", "TAN0756", "TAN0760", "TAN0763", "TAN0776",
    "TAN0779", "TAN0781",
];

/// Converts the problems in the status to findings with the same codes.
pub fn known(facts: &ClusterFacts) -> Vec<Finding> {
    let finding = |p: &api::requests::Problem| {
        let (level, then) = match p.code.as_str() {
            "TAN0612" => (Severity::Warning, "The member cannot be promoted or acknowledge commits."),
            "TAN0613" => (Severity::Critical, "If the primary fails, no standby will be promoted."),
            "TAN0621" => {
                (Severity::Warning, "The member cannot take part in a failover until it has joined.")
            }
            "TAN0855" | "TAN0856" => (Severity::Warning, "Its clients will then have no database."),
            "TAN0857" => (Severity::Warning, "Agents refuse proxies beyond the limit."),
            // Backups do not affect a failover.
            code if ("TAN1070"..="TAN1083").contains(&code) => (Severity::Warning, ""),
            _ => (Severity::Critical, ""),
        };
        Finding::new(&p.code, level, &p.what, then, &p.advice)
    };
    // The agents check more databases than the doctor does, so their finding may be the only one.
    let finds_mismatch = !collations::changed(facts).is_empty();
    // Ignore the recorded broken backup chain (TAN1075) if the repository was just read directly.
    facts
        .status
        .problems
        .iter()
        .filter(|p| p.code != "TAN1075" || facts.repository().is_none())
        .filter(|p| p.code != collations::MISMATCH || !finds_mismatch)
        .filter(|p| !REPEATED.contains(&p.code.as_str()))
        .map(finding)
        .collect()
}

/// Reports a primary that no standby could replace.
pub fn successor(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(leader) = &facts.status.leader else { return Vec::new() };
    let standbys: Vec<&str> = facts.followers().map(|m| m.name.as_str()).collect();
    let barred = |m: &&api::status::MemberStatus| m.tags.get("no_failover").is_some_and(|v| v == "true");
    let (what, fix) = if standbys.is_empty() {
        (
            format!("{leader} has the only copy of the database"),
            "add a standby with 'tanist member add NAME', which prints the command to run on the new host"
                .to_string(),
        )
    } else if facts.followers().filter(barred).count() == standbys.len() {
        (
            format!("no standby can replace {leader}: {} tagged no_failover", are(&standbys)),
            "make a standby eligible with 'tanist member set NODE --no-failover=false'".to_string(),
        )
    } else {
        return Vec::new();
    };
    let then = format!("If {leader} fails, the cluster will not be writable until it recovers.");
    vec![Finding::critical("TAN0750", what, then, fix)]
}

fn are(all: &[&str]) -> String {
    format!("{} {}", names(all), if all.len() == 1 { "is" } else { "are" })
}

/// Reports a state store that would lose its quorum with one more failure.
pub fn voters(facts: &ClusterFacts) -> Vec<Finding> {
    let voting = || facts.status.members.iter().filter(|m| m.votes());
    let away: Vec<&str> = voting().filter(|m| m.state == "unreachable").map(|m| m.name.as_str()).collect();
    let (all, heard) = (voting().count(), voting().count() - away.len());
    if facts.status.problems.iter().any(|p| p.code == "TAN0649") {
        return Vec::new(); // The quorum is already lost.
    }
    // The `successor` check already reports a one-member cluster. With etcd, the members need no quorum of
    // their own.
    if facts.status.etcd.is_some() || all < 2 || heard.saturating_sub(1) > all / 2 {
        return Vec::new();
    }
    let fix = if away.is_empty() {
        "add a witness on a third host: 'tanist member add --witness NAME'".to_string()
    } else {
        format!(
            "bring {} back online, or remove permanently lost members with 'tanist member remove NODE'",
            names(&away)
        )
    };
    let what = format!("{heard} of {all} voters are reachable, and a quorum requires {}", all / 2 + 1);
    let then = "If one more host fails, failover and changes to the cluster state will be impossible.";
    vec![Finding::critical("TAN0751", what, then, fix)]
}

/// Reports that commits need every synchronous standby, unless `successor` or `voters` already has a finding.
pub fn acknowledgements(facts: &ClusterFacts) -> Vec<Finding> {
    let s = &facts.status;
    // Older agents report no failover readiness. During a pause it does not reflect the synchronous standbys,
    // and the pause has its own finding.
    let spare = s.outlook.may_fail > 0 || s.outlook.words.is_empty() || s.paused;
    if !s.writable || spare || s.degraded || !successor(facts).is_empty() || !voters(facts).is_empty() {
        return Vec::new();
    }
    let away: Vec<&str> =
        facts.followers().filter(|m| m.state != "streaming").map(|m| m.name.as_str()).collect();
    let fix = if away.is_empty() && s.durability == "quorum" && s.sync.names.len() == 1 {
        "add a standby with 'tanist member add NAME', or let the primary commit alone while its standby is down \
         with 'tanist settings set durability=quorum-relaxed'".to_string()
    } else if away.is_empty() {
        "add a standby with 'tanist member add NAME'".to_string()
    } else {
        format!(
            "restore streaming replication on {}; 'tanist status' shows why it is not streaming",
            names(&away)
        )
    };
    let what = format!(
        "there is no spare synchronous standby: commits require {} of {}",
        s.sync.acks,
        names(&s.sync.names)
    );
    vec![Finding::critical("TAN0752", what, &s.outlook.words, fix)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{fires, fires_with};
    use api::requests::Problem;

    #[test]
    fn status_problems_keep_their_codes() {
        let paused = Problem { code: "TAN0613".into(), what: "paused".into(), advice: "resume".into() };
        fires_with(known, "TAN0613", |f| &mut f.status.problems, paused);
    }

    #[test]
    fn second_site_members_do_not_count_as_voters() {
        let far = |f: &mut ClusterFacts| {
            let mut far = f.status.members[2].clone();
            far.tags.insert("no_vote".to_string(), "true".to_string());
            f.status.members.extend([far.clone(), far]);
            f.status.members[1].state = "unreachable".to_string();
        };
        fires(voters, "TAN0751", far, |f| f.status.members[1].state = "streaming".to_string());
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
        let away = |f: &mut ClusterFacts| f.status.members[2].state = "unreachable".to_string();
        fires(voters, "TAN0751", away, |f| f.status.members[2].state = "streaming".to_string());
        let witness = crate::sample::healthy().status.members[2].clone();
        let found = fires(
            voters,
            "TAN0751",
            |f| f.status.members.truncate(2),
            |f| f.status.members.push(witness.clone()),
        );
        assert!(found[0].fix.contains("witness"), "{found:?}");
    }

    #[test]
    fn missing_spare_synchronous_standby_is_reported() {
        let catching_up = |f: &mut ClusterFacts| {
            f.status.outlook.may_fail = 0;
            f.status.members[2].state = "catching-up".to_string();
        };
        let found = fires(acknowledgements, "TAN0752", catching_up, |f| f.status.outlook.may_fail = 1);
        assert!(found[0].fix.contains("n3"), "{found:?}");
    }
}
