//! Programs of different versions: an upgrade that was not finished.

use std::collections::BTreeMap;

use crate::facts::names;
use crate::{Facts, Finding, Level};

/// Who has which, where there is more than one.
fn differing<'a>(all: impl Iterator<Item = (&'a str, String)>) -> Option<String> {
    let mut by_version: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    all.for_each(|(name, version)| by_version.entry(version).or_default().push(name));
    let each: Vec<String> = by_version.iter().map(|(v, who)| format!("{v} on {}", names(who))).collect();
    (each.len() > 1).then(|| names(&each))
}

/// 150018 as 15.18.
fn printed(version: u32) -> String {
    format!("{}.{}", version / 10_000, version % 10_000)
}

/// Servers of different releases, and servers whose files were replaced below them.
pub fn postgres(facts: &Facts) -> Vec<Finding> {
    let running = differing(facts.members().map(|m| (m.name, printed(m.server.version))));
    let differ = running.map(|each| {
        Finding::new(
            "TAN0769",
            Level::Remark,
            format!("PostgreSQL is {each}"),
            "After a failover another release answers, with its own faults and fixes.",
            "finish the upgrade: standbys first, then a switchover, and the last one",
        )
    });
    let replaced = facts.members().filter_map(|m| {
        let files = m.checkup.programs.filter(|files| *files != m.server.version)?;
        let (runs, files) = (printed(m.server.version), printed(files));
        Some(Finding::new(
            "TAN0769",
            Level::Remark,
            format!("{} runs PostgreSQL {runs}, and its files are of {files}", m.name),
            "Its next start, in a failover say, is the upgrade.",
            format!("restart 'tanist run' on {}, a standby first and the leader after a switchover", m.name),
        ))
    });
    differ.into_iter().chain(replaced).collect()
}

/// Agents of different versions.
pub fn agents(facts: &Facts) -> Vec<Finding> {
    let found = differing(facts.hosts.iter().map(|(name, h)| (name.as_str(), h.checkup.agent.clone())));
    let finding = |each: String| {
        Finding::new(
            "TAN0775",
            Level::Remark,
            format!("Tanist is {each}"),
            "They work together for as long as an upgrade takes; what is new works once all have it.",
            "install the same version everywhere, and restart the agents, which their servers outlive",
        )
    };
    found.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn an_upgrade_of_postgresql_is_to_be_finished() {
        let found = fires(
            postgres,
            "TAN0769",
            |f| f.host("n2").checkup.programs = Some(150_019),
            |f| {
                f.host("n2").checkup.programs = Some(150_018);
            },
        );
        assert!(found[0].what.contains("15.19"), "{found:?}");
        let upgrade = |f: &mut Facts, names: &[&str]| {
            for n in names {
                f.server(n).version = 150_019;
                f.host(n).checkup.programs = Some(150_019);
            }
        };
        fires(postgres, "TAN0769", |f| upgrade(f, &["n2"]), |f| upgrade(f, &["n1", "n3"]));
    }

    #[test]
    fn agents_are_to_be_of_one_version() {
        let version = |f: &mut Facts, v: &str| f.host("n3").checkup.agent = v.to_string();
        fires(agents, "TAN0775", |f| version(f, "0.2.0"), |f| version(f, "0.1.0"));
    }
}
