//! Checks for mixed versions and CPU architectures, and for etcd releases with known bugs.

use std::collections::BTreeMap;

use crate::{ClusterFacts, finding};
use api::units::names;
use cluster::{Problem, Severity};

/// Lists the members by version; `None` if all have the same.
fn differing<'a>(all: impl Iterator<Item = (&'a str, String)>) -> Option<String> {
    let mut by_version: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    all.for_each(|(name, version)| by_version.entry(version).or_default().push(name));
    let each: Vec<String> = by_version.iter().map(|(v, who)| format!("{v} on {}", names(who))).collect();
    (each.len() > 1).then(|| names(&each))
}

/// Formats 150018 as 15.18.
fn printed(version: u32) -> String {
    format!("{}.{}", version / 10_000, version % 10_000)
}

/// Reports servers of different releases, and servers whose binaries were upgraded without a restart.
pub fn postgres(facts: &ClusterFacts) -> Vec<Problem> {
    let running = differing(facts.members().map(|m| (m.name, printed(m.server.version))));
    let differ = running.map(|each| {
        finding::info(
            "TAN0769",
            format!("PostgreSQL versions differ: {each}"),
            "A failover may change the PostgreSQL release that serves clients.",
            "finish the upgrade: upgrade the standbys, switch over, then upgrade the former primary",
        )
    });
    let replaced =
        facts.members().filter_map(|m| {
            let files = m.checkup.programs.filter(|files| *files != m.server.version)?;
            let (runs, files) = (printed(m.server.version), printed(files));
            Some(finding::info(
            "TAN0769",
            format!("{} runs PostgreSQL {runs}, but {files} is installed", m.name),
            "The next restart, which a failover can cause, will change the running version.",
            format!(
                "restart 'tanist run' on {}; restart standbys first, and the primary after a switchover",
                m.name
            ),
        ).on(m.name))
        });
    differ.into_iter().chain(replaced).collect()
}

/// Reports data members of different CPU architectures. Witnesses and older agents report none.
pub fn architectures(facts: &ClusterFacts) -> Vec<Problem> {
    let known =
        facts.hosts.iter().filter_map(|(name, h)| Some((name.as_str(), h.checkup.architecture.clone()?)));
    let finding = |each: String| {
        finding::warning(
            "TAN0789",
            format!("CPU architectures differ: {each}"),
            "PostgreSQL does not support replication between them. Queries that use a pg_trgm index may miss rows.",
            "use one architecture for all data members; if the primary has changed architecture, rebuild pg_trgm indexes",
        )
    };
    differing(known).into_iter().map(finding).collect()
}

/// Reports mixed agent versions, and etcd releases with known bugs.
pub fn agents_and_etcd(facts: &ClusterFacts) -> Vec<Problem> {
    let etcd =
        facts.status.etcd.iter().flat_map(|etcd| &etcd.versions).filter_map(|version| etcd_bug(version));
    agents(facts).into_iter().chain(etcd).collect()
}

/// A release of etcd with a known bug that breaks the guarantees on which failover relies.
fn etcd_bug(version: &str) -> Option<Problem> {
    let mut numbers = version.split(['.', '-', '+']).map(|number| number.parse::<u32>().ok());
    let (series, patch) = ((numbers.next()??, numbers.next()??), numbers.next()??);
    let fixed = match series {
        (3, 4) => 42,
        (3, 5) => 28,
        (3, 6) => 9,
        _ => return None,
    };
    let (level, bug, then) = if series == (3, 5) && patch <= 2 {
        (
            Severity::Critical,
            "can lose committed writes in a crash",
            "A failover could then elect a member that lacks acknowledged commits.",
        )
    } else {
        (
            Severity::Warning,
            "can return stale data after its process was paused",
            "A replaced primary could then renew its lease for a short time.",
        )
    };
    let fix = format!("upgrade every etcd member to {}.{}.{fixed} or later", series.0, series.1);
    (patch < fixed).then(|| {
        finding::new("TAN0221", level, format!("etcd {version} {bug}"), then, fix).about("etcd", version)
    })
}

/// Agents of different versions.
fn agents(facts: &ClusterFacts) -> Vec<Problem> {
    let found = differing(facts.hosts.iter().map(|(name, h)| (name.as_str(), h.checkup.agent.clone())));
    let finding = |each: String| {
        finding::info(
            "TAN0775",
            format!("Tanist versions differ: {each}"),
            "Mixed versions are supported during an upgrade; new features require all members to be \
             upgraded.",
            "install the same version on every host and restart the agents; PostgreSQL keeps running",
        )
    };
    found.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn incomplete_postgresql_upgrade_is_reported() {
        let found = fires(
            postgres,
            "TAN0769",
            |f| f.host("n2").checkup.programs = Some(150_019),
            |f| {
                f.host("n2").checkup.programs = Some(150_018);
            },
        );
        assert!(found[0].what.contains("15.19"), "{found:?}");
        let upgrade = |f: &mut ClusterFacts, names: &[&str]| {
            for n in names {
                f.server(n).version = 150_019;
                f.host(n).checkup.programs = Some(150_019);
            }
        };
        fires(postgres, "TAN0769", |f| upgrade(f, &["n2"]), |f| upgrade(f, &["n1", "n3"]));
    }

    #[test]
    fn etcd_releases_with_known_bugs_are_reported() {
        let run = |f: &mut ClusterFacts, version: &str| {
            f.status.etcd.get_or_insert_default().versions = vec![version.into()]
        };
        for (bad, good) in
            [("3.4.23", "3.4.42"), ("3.5.27", "3.5.28"), ("3.6.0-rc.1", "3.7.0"), ("3.6.8", "unknown")]
        {
            fires(agents_and_etcd, "TAN0221", |f| run(f, bad), |f| run(f, good));
        }
        assert_eq!(etcd_bug("3.5.2").map(|finding| finding.severity), Some(Severity::Critical));
    }

    #[test]
    fn mixed_architectures_are_reported_and_unknown_ones_ignored() {
        let set = |f: &mut ClusterFacts, second: &str| {
            f.host("n1").checkup.architecture = Some("x86_64".into());
            f.host("n2").checkup.architecture = Some(second.into());
        };
        let found = fires(architectures, "TAN0789", |f| set(f, "aarch64"), |f| set(f, "x86_64"));
        assert!(found[0].what.contains("aarch64 on n2") && !found[0].what.contains("n3"), "{found:?}");
    }

    #[test]
    fn mixed_agent_versions_are_reported() {
        let version = |f: &mut ClusterFacts, v: &str| f.host("n3").checkup.agent = v.to_string();
        fires(agents, "TAN0775", |f| version(f, "0.2.0"), |f| version(f, "0.1.0"));
    }
}
