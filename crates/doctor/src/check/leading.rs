//! Checks settings whose effect goes unnoticed until a member is promoted or crashes.

use cluster::postgres_version::Version;

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use cluster::Problem;

/// Settings without which a crash or a rewind leaves a damaged database.
pub fn crash_safety(facts: &ClusterFacts) -> Vec<Problem> {
    let off = |m: &MemberFacts<'_>, name: &str| m.setting(name).is_some_and(|s| s.running == "off");
    let finding = |m: MemberFacts<'_>| {
        let mut names: Vec<&str> = ["fsync", "full_page_writes"].into_iter().filter(|n| off(&m, n)).collect();
        if off(&m, "wal_log_hints") && off(&m, "data_checksums") {
            names.push("wal_log_hints");
        }
        (!names.is_empty()).then(|| {
            finding::critical(
                "TAN0779",
                format!("{} runs with {} off", m.name, api::units::names(&names)),
                "A crash can corrupt the database, and pg_rewind cannot rewind it.",
                format!("restart 'tanist run' on {} to start PostgreSQL with safe settings", m.name),
            )
            .on(m.name)
        })
    };
    facts.members().filter_map(finding).collect()
}

/// Reports `default_transaction_read_only`, which is harmless on a standby but blocks writes after its
/// promotion.
pub fn read_only(facts: &ClusterFacts) -> Vec<Problem> {
    const NAME: &str = "default_transaction_read_only";
    let is_on = |value: String| matches!(value.as_str(), "on" | "t" | "true" | "y" | "yes" | "1");
    let finding = |m: MemberFacts<'_>| {
        let file = m.setting(NAME).map_or("", |s| &s.file);
        let found = finding::critical(
            "TAN0781",
            format!("{} has {NAME} = on, set in {file}", m.name),
            format!("While {} is the primary, writes fail.", m.name),
            "reset default_transaction_read_only",
        )
        .on(m.name);
        if m.has_override(NAME) { found.run(m.name, m.reset(NAME)) } else { found }
    };
    facts.members().filter(|m| m.next(NAME).is_some_and(is_on)).map(finding).collect()
}

/// Reports standbys whose `wal_level` would stop logical decoding after their promotion.
pub fn wal_level(facts: &ClusterFacts) -> Vec<Problem> {
    const NAME: &str = "wal_level";
    let logical = |m: &MemberFacts<'_>| m.next(NAME).is_some_and(|v| v == "logical");
    let Some(leader) = facts.leader().filter(logical) else { return Vec::new() };
    if Version(leader.server.version).features().decodes_on_demand {
        return Vec::new();
    }
    let finding = |m: MemberFacts<'_>| {
        finding::warning(
            "TAN0783",
            format!("{} has wal_level = logical, but {} does not", leader.name, m.name),
            format!("If {} is promoted, logical replication from this cluster will stop.", m.name),
            format!(
                "set wal_level = logical on {} and restart 'tanist run' there, or reset it on {} if \
                 logical decoding is not used",
                m.name, leader.name
            ),
        )
        .on(m.name)
        .run(m.name, m.set("SET wal_level = 'logical'"))
    };
    facts.standbys().filter(|m| !logical(m)).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn disabled_crash_safety_settings_are_reported() {
        let turn = |f: &mut ClusterFacts, name: &str, value: &str| {
            f.server("n2").settings.get_mut(name).unwrap().running = value.to_string();
        };
        fires(
            crash_safety,
            "TAN0779",
            |f| turn(f, "full_page_writes", "off"),
            |f| turn(f, "full_page_writes", "on"),
        );
        let no_hints = |f: &mut ClusterFacts| {
            turn(f, "wal_log_hints", "off");
            turn(f, "data_checksums", "off");
        };
        fires(crash_safety, "TAN0779", no_hints, |f| turn(f, "data_checksums", "on"));
    }

    #[test]
    fn read_only_default_on_a_standby_is_reported() {
        let name = "default_transaction_read_only";
        let found = fires(read_only, "TAN0781", |f| f.set("n3", name, "TRUE"), |f| f.set("n3", name, "off"));
        assert_eq!(found[0].command.as_ref().map(|c| c.on.as_str()), Some("n3"));
    }

    #[test]
    fn standbys_without_logical_wal_level_are_reported() {
        let all = |f: &mut ClusterFacts| ["n2", "n3"].iter().for_each(|n| f.set(n, "wal_level", "logical"));
        let found = fires(wal_level, "TAN0783", |f| f.set("n1", "wal_level", "logical"), all);
        assert_eq!(found.len(), 2);
    }
}
