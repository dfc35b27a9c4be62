//! Finds the collations of a database whose version on this host differs from the recorded one.

use cluster::postgres_version::VersionFeatures;
use serde::Deserialize;

/// Named collations count only if an index uses them. Collations that no library upgrade affects, such as C,
/// have no version. An index also depends on the collations in its expressions and its predicate.
const MISMATCH: &str = "WITH changed AS (SELECT * FROM (
        SELECT oid, name, recorded, pg_collation_actual_version(oid) AS actual FROM (
            SELECT c.oid, quote_ident(n.nspname) || '.' || quote_ident(c.collname) AS name,
                c.collversion AS recorded
            FROM pg_collation c JOIN pg_namespace n ON n.oid = c.collnamespace
            WHERE c.collversion IS NOT NULL AND c.oid IN (SELECT unnest(indcollation) FROM pg_index) OFFSET 0) AS used
        {default}) AS v WHERE actual <> recorded),
    affected AS (SELECT DISTINCT c.oid::regclass::text AS name
        FROM changed, pg_index i JOIN pg_class c ON c.oid = i.indexrelid
        WHERE EXISTS (SELECT FROM changed)
        AND c.relkind = 'i' AND c.relpersistence <> 't' AND c.relnamespace <> 'pg_catalog'::regnamespace
        AND (changed.oid = ANY (i.indcollation) OR concat(i.indexprs, i.indpred) LIKE '%collid ' || changed.oid || ' %'))
    SELECT json_build_object(
        'collations', ARRAY(SELECT json_build_object('name', name, 'recorded', recorded, 'actual', actual)
            FROM changed ORDER BY name),
        'indexes', ARRAY(SELECT name FROM affected ORDER BY name LIMIT {limit}),
        'index_count', (SELECT count(*) FROM affected))";

/// The database's default collation, which has OID 100. Its version is recorded since PostgreSQL 15.
const DEFAULT: &str =
    "UNION ALL SELECT 100::oid, '', datcollversion, pg_database_collation_actual_version(oid)
        FROM pg_database WHERE datname = current_database() AND datcollversion IS NOT NULL";

/// Limits the index names of a database, because heartbeats carry them.
const INDEXES_MAX: usize = 10;

/// The collations of one database that have another version on this host, and the indexes that use them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Mismatch {
    pub collations: Vec<ChangedCollation>,
    /// The first few indexes, as SQL names.
    pub indexes: Vec<String>,
    /// `None` if the indexes have not been listed yet.
    pub index_count: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ChangedCollation {
    /// The SQL name; empty for the default collation of the database.
    pub name: String,
    pub recorded: String,
    pub actual: String,
}

/// The query that returns the `Mismatch` of the session's database, as JSON.
pub(super) fn query(features: &VersionFeatures) -> String {
    let default = if features.database_collation { DEFAULT } else { "" };
    MISMATCH.replace("{default}", default).replace("{limit}", &INDEXES_MAX.to_string())
}
