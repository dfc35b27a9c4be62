//! Checks whether the cluster can tolerate one more failure.

use cluster::Problem;
use documents::status::{Activity, MemberStatus, Role, Status, minority};
use documents::units::names;

use crate::observed::Observed;

/// Reports a cluster that could not tolerate a host failure even with all its members running. A member that is down is
/// reported separately.
pub(crate) fn of_layout(_: &Observed<'_>, status: &Status) -> Vec<Problem> {
    if status.rds.is_some()
        || status.why_unhealthy().is_some()
        || status.members.iter().any(|m| m.maintenance)
    {
        return Vec::new();
    }
    let found = [successor, voters, acknowledgements].into_iter().flat_map(|check| check(status));
    found.map(Problem::repeated_by_doctor).collect()
}

fn followers(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|m| m.role == Role::Standby)
}

/// Reports a primary that no standby could replace.
#[must_use]
pub fn successor(status: &Status) -> Vec<Problem> {
    let Some(leader) = &status.leader else { return Vec::new() };
    let standbys: Vec<&str> = followers(status).map(|m| m.name.as_str()).collect();
    let barred = |m: &&MemberStatus| m.tags.get("no_failover").is_some_and(|v| v == "true");
    let (what, fix) = if standbys.is_empty() {
        (
            format!("{leader} has the only copy of the database"),
            "add a standby with 'tanist member add NAME', which prints the command to run on the new host"
                .to_string(),
        )
    } else if followers(status).filter(barred).count() == standbys.len() {
        (
            format!("no standby can replace {leader}: {} tagged no_failover", are(&standbys)),
            "make a standby eligible with 'tanist member set NODE --no-failover=false'".to_string(),
        )
    } else {
        return Vec::new();
    };
    let then = format!("If {leader} fails, the cluster will not be writable until it recovers.");
    vec![Problem::new("TAN0750", what, fix).with_impact(then)]
}

fn are(all: &[&str]) -> String {
    format!("{} {}", names(all), if all.len() == 1 { "is" } else { "are" })
}

/// Reports a state store that would lose its quorum with one more failure.
#[must_use]
pub fn voters(status: &Status) -> Vec<Problem> {
    let voting = || status.members.iter().filter(|m| m.votes());
    let away: Vec<&str> =
        voting().filter(|m| m.state == Activity::Unreachable).map(|m| m.name.as_str()).collect();
    let (all, heard) = (voting().count(), voting().count() - away.len());
    if minority(&status.members).is_some() {
        return Vec::new();
    }
    // The `successor` check already reports a one-member cluster. With etcd, the members need no quorum of
    // their own.
    if status.etcd.is_some() || all < 2 || heard.saturating_sub(1) > all / 2 {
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
    vec![Problem::new("TAN0751", what, fix).with_impact(then)]
}

/// Reports that commits need every synchronous standby, unless `successor` or `voters` already has a finding.
#[must_use]
pub fn acknowledgements(status: &Status) -> Vec<Problem> {
    let s = status;
    // Older agents report no failover readiness. During a pause it does not reflect the synchronous standbys,
    // and the pause has its own finding.
    let spare = s.outlook.may_fail > 0 || s.outlook.words.is_empty() || s.paused;
    if !s.writable || spare || s.degraded || !successor(status).is_empty() || !voters(status).is_empty() {
        return Vec::new();
    }
    let away: Vec<&str> =
        followers(status).filter(|m| m.state != Activity::Streaming).map(|m| m.name.as_str()).collect();
    // There are standbys to spare, and another problem says why they do not count.
    if away.is_empty()
        && s.sync.names.len() > s.sync.acks as usize
        && s.problems.iter().any(|p| !p.from_doctor)
    {
        return Vec::new();
    }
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
    vec![Problem::new("TAN0752", what, fix).with_impact(&s.outlook.words)]
}
