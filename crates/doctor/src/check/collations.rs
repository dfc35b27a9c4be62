//! Checks collation versions. If the sort order changed since an index was built, lookups can miss rows and
//! unique indexes can accept duplicates.

use api::diagnostics::{Collation, DatabaseDiagnostics};
use cluster::postgres_version::Version;

use crate::facts::MemberFacts;
use crate::finding::identifier;
use crate::{ClusterFacts, finding};
use cluster::Problem;

const MISMATCH: &str = "TAN0767";

/// Reindexes only user tables. Before PostgreSQL 16, `REINDEX DATABASE` also locks the system catalogs, which
/// blocks logins and can deadlock. Catalog indexes do not depend on a collation version.
const REINDEX_USER_TABLES: &str = "DO $$ DECLARE t regclass; BEGIN FOR t IN SELECT oid FROM pg_class \
    WHERE relhasindex AND relkind IN ('r', 'm') AND relpersistence <> 't' AND relnamespace <> 'pg_catalog'::regnamespace \
    LOOP EXECUTE format('REINDEX TABLE %s', t); COMMIT; END LOOP; END $$";

/// Reports databases whose recorded collation version differs from that of a member's libraries.
pub fn changed(facts: &ClusterFacts) -> Vec<Problem> {
    let leader = facts.leader();
    // A mismatch on the primary is reported only there, because its fix replicates to the standbys.
    let at_leader = |database: &str, c: &Collation| {
        let databases = leader.iter().flat_map(|l| &l.server.databases);
        databases.filter(|d| d.name == database).any(|d| d.collations.contains(c))
    };
    let mut found = Vec::new();
    for m in facts.members() {
        for d in &m.server.databases {
            if facts.is_primary(m.name) && !d.collations.is_empty() {
                found.push(primary_mismatch(&m, d));
            } else if let Some(c) = d.collations.iter().find(|c| !at_leader(&d.name, c)) {
                found.push(standby_mismatch(&m, d, c));
            }
        }
    }
    found
}

/// Reports the primary's mismatches for `status`, which shows no shell command. The fix therefore has the SQL
/// statements, and rebuilds only the affected indexes if all of them are known.
pub fn on_primary(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let mut found = Vec::new();
    for d in leader.server.databases.iter().filter(|d| !d.collations.is_empty()) {
        let mut statements: Vec<String> = if d.index_count == Some(d.indexes.len()) {
            d.indexes.iter().map(|index| format!("REINDEX INDEX {index}")).collect()
        } else {
            vec![reindex_database(&leader, d)]
        };
        statements.extend(refresh_versions(d));
        let fix = format!("in database {} on the primary, run: {}", d.name, statements.join("; "));
        found.push(finding::critical(MISMATCH, describe(d), "", fix).about("database", &d.name));
    }
    found
}

fn named(c: &Collation) -> &str {
    if c.name.is_empty() { "the default collation" } else { &c.name }
}

fn primary_mismatch(leader: &MemberFacts<'_>, d: &DatabaseDiagnostics) -> Problem {
    let mut statements = vec![reindex_database(leader, d)];
    statements.extend(refresh_versions(d));
    finding::critical(
        MISMATCH,
        describe(d),
        "Index scans on text columns may already miss rows on every member.",
        "reindex the database, which locks each index while it is rebuilt, then refresh the \
         collation versions",
    )
    .about("database", &d.name)
    .run(leader.name, leader.sql(&d.name, &statements))
}

fn describe(d: &DatabaseDiagnostics) -> String {
    let all: Vec<String> =
        d.collations.iter().map(|c| format!("{} {} → {}", named(c), c.recorded, c.actual)).collect();
    let listed = d.indexes.join(", ");
    let indexes = match d.index_count {
        None => String::new(),
        Some(0) => "; no index is affected".to_string(),
        Some(count) if count <= d.indexes.len() => format!("; indexes to rebuild: {listed}"),
        Some(count) => format!("; indexes to rebuild: {listed} and {} more", count - d.indexes.len()),
    };
    format!("database {} has a collation version mismatch: {}{indexes}", d.name, all.join(", "))
}

fn reindex_database(leader: &MemberFacts<'_>, d: &DatabaseDiagnostics) -> String {
    if Version(leader.server.version).features().reindex_skips_catalogs {
        format!("REINDEX DATABASE {}", identifier(&d.name))
    } else {
        REINDEX_USER_TABLES.to_string()
    }
}

fn refresh_versions(d: &DatabaseDiagnostics) -> impl Iterator<Item = String> {
    d.collations.iter().map(|c| match c.name.as_str() {
        "" => format!("ALTER DATABASE {} REFRESH COLLATION VERSION", identifier(&d.name)),
        collation => format!("ALTER COLLATION {collation} REFRESH VERSION"),
    })
}

fn standby_mismatch(m: &MemberFacts<'_>, d: &DatabaseDiagnostics, c: &Collation) -> Problem {
    finding::critical(
        MISMATCH,
        format!(
            "{} sorts text in database {} with version {} of {}, but the indexes were built with version {}",
            m.name,
            d.name,
            c.actual,
            named(c),
            c.recorded
        ),
        format!(
            "If {} is promoted, index scans may miss rows and unique indexes may accept duplicates.",
            m.name
        ),
        format!("run the same operating system release on {} as on the primary", m.name),
    )
    .on(m.name)
    .about("database", &d.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{fires, fires_with};

    fn other() -> Collation {
        Collation { name: String::new(), recorded: "2.36".into(), actual: "2.41".into() }
    }

    #[test]
    fn standby_with_another_collation_version_is_reported() {
        let found = fires_with(changed, "TAN0767", |f| &mut f.server("n2").databases[0].collations, other());
        assert!(found[0].what.starts_with("n2 sorts"), "{found:?}");
    }

    #[test]
    fn collation_mismatch_on_all_members_yields_one_finding_with_a_fix_for_the_primary() {
        let all = |f: &mut ClusterFacts, collations: Vec<Collation>| {
            for n in ["n1", "n2", "n3"] {
                f.server(n).databases[0].collations.clone_from(&collations);
            }
        };
        let found = fires(changed, "TAN0767", |f| all(f, vec![other()]), |f| all(f, Vec::new()));
        assert_eq!((found.len(), found[0].command.as_ref().map(|c| c.on.as_str())), (1, Some("n1")));
        let command = &found[0].command.as_ref().unwrap().line;
        assert!(command.contains("REINDEX") && command.contains("REFRESH COLLATION VERSION"), "{command}");
    }

    #[test]
    fn status_rebuilds_single_indexes_only_if_it_knows_all_of_them() {
        let fix = |index_count| {
            let mut facts = crate::sample::healthy();
            let database = &mut facts.server("n1").databases[0];
            database.collations.push(other());
            database.indexes.push("public.users_pkey".into());
            database.index_count = index_count;
            on_primary(&facts).remove(0).advice
        };
        let exact = "REINDEX INDEX public.users_pkey; ALTER DATABASE \"app\" REFRESH COLLATION VERSION";
        assert!(fix(Some(1)).ends_with(exact));
        assert!(!fix(Some(11)).contains("REINDEX INDEX") && fix(Some(11)).contains("REINDEX"));
        assert_eq!(fix(None), fix(Some(11)));
    }
}
