//! Checks for settings that acknowledge a commit before a standby has it, despite the cluster's durability
//! mode.

use api::diagnostics::{CommitOverride, Subscription};

use crate::facts::MemberFacts;
use crate::finding::identifier;
use crate::{ClusterFacts, finding};
use cluster::Problem;

const NAME: &str = "synchronous_commit";

/// Roles, databases, subscriptions and members that have set `synchronous_commit` below `on`.
pub fn weakened(facts: &ClusterFacts) -> Vec<Problem> {
    if facts.status.durability == "async" {
        return Vec::new();
    }
    let named = facts.leader().into_iter().flat_map(|leader| {
        leader
            .server
            .commit_overrides
            .iter()
            .filter(|o| weakens_commits(&o.value))
            .map(move |o| by_name(&leader, o))
    });
    let servers = facts.members().filter(|m| m.next(NAME).is_some_and(|v| weakens_commits(&v)));
    let mut found: Vec<Problem> = named.chain(servers.map(|m| by_server(&m))).collect();
    if let Some(leader) = facts.leader() {
        let weak = leader.server.subscriptions.iter().filter(|s| weakens_commits(&s.synchronous_commit));
        found.extend(weak.map(|subscription| by_subscription(&leader, subscription)));
    }
    found
}

/// Whether this value of `synchronous_commit` lets a commit return before a standby has flushed it.
#[must_use]
pub fn weakens_commits(value: &str) -> bool {
    !matches!(value.to_ascii_lowercase().as_str(), "on" | "true" | "yes" | "1" | "remote_apply")
}

fn by_name(leader: &MemberFacts<'_>, found: &CommitOverride) -> Problem {
    let CommitOverride { role, database, value } = found;
    let (who, statement) = match (role.as_str(), database.as_str()) {
        ("", "") => ("every role".to_string(), "ROLE ALL".to_string()),
        (role, "") => (format!("role {role}"), format!("ROLE {}", identifier(role))),
        ("", database) => (format!("database {database}"), format!("DATABASE {}", identifier(database))),
        (role, database) => (
            format!("role {role} in database {database}"),
            format!("ROLE {} IN DATABASE {}", identifier(role), identifier(database)),
        ),
    };
    let (kind, name) = match (role.as_str(), database.as_str()) {
        ("", "") => ("role", "*".to_string()),
        ("", database) => ("database", database.to_string()),
        (role, "") => ("role", role.to_string()),
        (role, database) => ("role", format!("{role}@{database}")),
    };
    finding::critical(
        "TAN0760",
        format!("{who} has {NAME} = {value}"),
        "A failover can lose commits that were acknowledged to the affected sessions.",
        "reset synchronous_commit; the change applies to new sessions",
    )
    .about(kind, name)
    .run(leader.name, leader.sql("postgres", &[format!("ALTER {statement} RESET {NAME}")]))
}

fn by_subscription(leader: &MemberFacts<'_>, subscription: &Subscription) -> Problem {
    let Subscription { name, database, synchronous_commit } = subscription;
    let statement = format!("ALTER SUBSCRIPTION {} SET ({NAME} = on)", identifier(name));
    finding::warning(
        "TAN0792",
        format!("subscription {name} in database {database} has {NAME} = {synchronous_commit}"),
        "A failover can lose changes that the subscription has confirmed, and the publisher does not send them again.",
        "set synchronous_commit = on for the subscription",
    ).about("subscription", format!("{name}@{database}"))
    .run(leader.name, leader.sql(database, &[statement]))
}

fn by_server(m: &MemberFacts<'_>) -> Problem {
    let value = m.next(NAME).unwrap_or_default();
    let file = m.setting(NAME).map_or("", |s| &s.file);
    let found = finding::critical(
        "TAN0760",
        format!("{} has {NAME} = {value}, set in {file}", m.name),
        format!("While {} is the primary, a failover can lose acknowledged commits.", m.name),
        "reset synchronous_commit and reload the configuration",
    )
    .on(m.name);
    if m.has_override(NAME) { found.run(m.name, m.reset(NAME)) } else { found }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn each_override_gets_a_matching_reset_command() {
        let cases = [
            ("app", "", r#"ALTER ROLE "app" RESET"#),
            ("", "shop", r#"ALTER DATABASE "shop" RESET"#),
            ("app", "shop", r#"ALTER ROLE "app" IN DATABASE "shop" RESET"#),
            ("", "", "ALTER ROLE ALL RESET"),
        ];
        for (role, database, statement) in cases {
            let set = CommitOverride { role: role.into(), database: database.into(), value: "off".into() };
            let found = fires(
                weakened,
                "TAN0760",
                |f| f.server("n1").commit_overrides.push(set.clone()),
                |f| f.server("n1").commit_overrides[0].value = "remote_apply".to_string(),
            );
            assert!(found[0].command.as_ref().unwrap().line.contains(statement), "{found:?}");
        }
    }

    #[test]
    fn weak_synchronous_commit_on_a_standby_is_reported() {
        let found = fires(weakened, "TAN0760", |f| f.set("n3", NAME, "local"), |f| f.set("n3", NAME, "on"));
        assert_eq!(found[0].command.as_ref().map(|c| c.on.as_str()), Some("n3"));
    }

    #[test]
    fn subscription_that_does_not_wait_for_a_standby_is_reported() {
        let with = |value: &'static str| {
            move |f: &mut ClusterFacts| {
                f.server("n1").subscriptions = vec![Subscription {
                    name: "feed".into(),
                    database: "shop".into(),
                    synchronous_commit: value.into(),
                }];
            }
        };
        let found = fires(weakened, "TAN0792", with("off"), with("on"));
        assert!(
            found[0].command.as_ref().unwrap().line.contains(r#"ALTER SUBSCRIPTION "feed""#),
            "{found:?}"
        );
    }

    #[test]
    fn async_durability_allows_synchronous_commit_off() {
        let mut facts = crate::sample::healthy();
        facts.set("n1", NAME, "off");
        facts.status.durability = "async".to_string();
        assert_eq!(weakened(&facts), []);
    }
}
