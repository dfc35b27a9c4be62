//! Checks that every member can log in to every other. An established replication connection does not prove
//! that a new login would succeed.

use api::diagnostics::LoginAttempt;

use crate::{ClusterFacts, finding};
use cluster::Problem;

pub fn logins(facts: &ClusterFacts) -> Vec<Problem> {
    // Ignore logins to a server that is down, which say nothing about passwords.
    let up = |at: &str| facts.members().any(|m| m.name == at);
    let tried: Vec<(&str, &LoginAttempt)> = facts
        .hosts
        .iter()
        .flat_map(|(from, host)| host.checkup.logins.iter().map(move |l| (from.as_str(), l)))
        .filter(|(_, l)| up(&l.at))
        // A delayed standby keeps the old passwords until it replays their rotation, at the latest when it is promoted.
        .filter(|(_, l)| !(l.wrong_password && facts.is_delayed(&l.at)))
        .collect();
    let mut roles: Vec<&str> = tried.iter().map(|(_, l)| l.role.as_str()).collect();
    roles.sort_unstable();
    roles.dedup();
    let passwords = roles.into_iter().flat_map(|role| passwords(facts, role, &tried));
    let others = tried.iter().filter(|(_, l)| !l.wrong_password);
    passwords.chain(others.filter_map(|(from, l)| refused(from, l))).collect()
}

fn passwords(facts: &ClusterFacts, role: &str, tried: &[(&str, &LoginAttempt)]) -> Vec<Problem> {
    let of_role = || tried.iter().filter(|(_, l)| l.role == role);
    let rejected = || of_role().filter(|(_, l)| l.wrong_password);
    let file = format!("{}.pass", role.trim_start_matches("tanist_"));
    // The attempts of a single member do not show which side has the wrong password.
    if of_role().all(|(from, _)| Some(from) == of_role().next().map(|(first, _)| first)) {
        return rejected().filter_map(|(from, l)| refused(from, l)).collect();
    }
    if of_role().all(|(_, l)| l.wrong_password) {
        return changed(facts, role, &file);
    }
    let mut wrong: Vec<&str> = rejected().map(|(from, _)| *from).collect();
    wrong.dedup();
    let right: Vec<&str> = of_role().filter(|(_, l)| l.refused.is_none()).map(|(from, _)| *from).collect();
    let finding = |from: &&str| {
        let dir = facts.hosts.get(*from).map_or("", |h| &h.checkup.secrets);
        let good = right.iter().find(|r| **r != *from).copied().unwrap_or("another member");
        finding::critical(
            "TAN0753",
            format!("{from} has a wrong password for role {role}: the other members reject it"),
            format!("After a failover, {from} cannot replicate from the new primary."),
            format!(
                "copy {dir}/{file} from {good} to {from}, keeping its owner and mode 0600, and \
                 restart the agent on {from}"
            ),
        )
        .on(from)
        .about("role", role)
    };
    wrong.iter().map(finding).collect()
}

/// The finding for a password that was changed in the database, so that all members are rejected.
fn changed(facts: &ClusterFacts, role: &str, file: &str) -> Vec<Problem> {
    let found = finding::critical(
        "TAN0753",
        format!(
            "no member can log in as {role}: the role's password differs from the one stored on the members"
        ),
        "Standbys cannot reconnect, so after a failover the new primary will have no standby to \
         acknowledge commits.",
        "restore the role's password",
    )
    .about("role", role);
    let Some(leader) = facts.leader() else { return vec![found] };
    let path = api::diagnostics::shell_word(&format!("{}/{file}", leader.checkup.secrets));
    // To keep the password out of arguments and logs, psql reads the file itself and logging is disabled. The
    // commit does not wait for standbys, because they may all be unable to log in. The agent restores the
    // password too, and without the lock one of two concurrent changes would fail.
    let lines = [
        format!("\\set p `cat {path}`"),
        "SET synchronous_commit = local; SET log_min_messages = fatal; SET log_min_error_statement = panic; \
         SET track_activities = off; SET pg_stat_statements.track = none;"
            .to_string(),
        format!(
            "BEGIN; LOCK pg_authid IN SHARE ROW EXCLUSIVE MODE; ALTER ROLE {role} PASSWORD :'p'; COMMIT;"
        ),
    ];
    let lines = lines.map(|l| api::diagnostics::shell_word(&l)).join(" ");
    vec![found.run(leader.name, format!("printf '%s\\n' {lines} | {} -d postgres", leader.checkup.psql))]
}

/// The finding for a failed login, with the server's error message.
fn refused(from: &str, login: &LoginAttempt) -> Option<Problem> {
    let why = login.refused.as_ref()?;
    let at = &login.at;
    Some(
        finding::critical(
            "TAN0753",
            format!("{from} could not connect to {at} as {}: {why}", login.role),
            format!("If {at} is promoted, {from} cannot replicate from it."),
            format!(
                "check that {from} can reach the PostgreSQL port of {at}, and correct the reported error"
            ),
        )
        .on(from)
        .about("login", format!("{}@{at}", login.role)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    fn refuse(facts: &mut ClusterFacts, from: &str, at: &str, why: Option<&str>, wrong_password: bool) {
        for l in &mut facts.host(from).checkup.logins {
            if l.at == at && l.role == "tanist_replication" {
                (l.refused, l.wrong_password) = (why.map(ToString::to_string), wrong_password);
            }
        }
    }

    const ALL: [(&str, &str); 6] =
        [("n1", "n2"), ("n1", "n3"), ("n2", "n1"), ("n2", "n3"), ("n3", "n1"), ("n3", "n2")];

    #[test]
    fn fix_restores_a_password_changed_in_the_database() {
        let all = |f: &mut ClusterFacts, why: Option<&str>| {
            ALL.iter().for_each(|(from, at)| refuse(f, from, at, why, why.is_some()));
        };
        let found = fires(logins, "TAN0753", |f| all(f, Some("no")), |f| all(f, None));
        assert_eq!((found.len(), found[0].command.as_ref().map(|c| c.on.as_str())), (1, Some("n1")));
        let command = &found[0].command.as_ref().unwrap().line;
        assert!(
            command.contains("/secrets/replication.pass") && command.contains(":'\\''p'\\'';"),
            "{command}"
        );
    }

    #[test]
    fn member_with_a_wrong_password_is_reported() {
        let one = |f: &mut ClusterFacts, why: Option<&str>| {
            ["n1", "n2"].iter().for_each(|at| refuse(f, "n3", at, why, why.is_some()));
        };
        let found = fires(logins, "TAN0753", |f| one(f, Some("no")), |f| one(f, None));
        assert!(found.len() == 1 && found[0].what.starts_with("n3 has a wrong password"), "{found:?}");
    }

    #[test]
    fn failed_logins_are_reported_per_server_if_only_one_member_tried_to_log_in() {
        let mut facts = crate::sample::healthy();
        ["n1", "n2"].iter().for_each(|n| facts.host(n).checkup.logins.clear());
        refuse(&mut facts, "n3", "n1", Some("password authentication failed"), true);
        refuse(&mut facts, "n3", "n2", Some("password authentication failed"), true);
        let found = logins(&facts);
        assert!(
            found.len() == 2 && found.iter().all(|f| f.what.starts_with("n3 could not connect to")),
            "{found:?}"
        );
    }

    #[test]
    fn refused_connection_is_reported_unless_the_server_is_down() {
        let found = fires(
            logins,
            "TAN0753",
            |f| refuse(f, "n2", "n3", Some("connection refused"), false),
            |f| refuse(f, "n2", "n3", None, false),
        );
        assert_eq!(found.len(), 1);
        let mut facts = crate::sample::healthy();
        refuse(&mut facts, "n2", "n3", Some("connection refused"), false);
        facts.host("n3").checkup.server = None;
        assert_eq!(logins(&facts), []);
    }
}
