//! Translates between relations and their files, with the catalogs of the primary.

use std::collections::BTreeMap;
use std::time::Duration;

use itertools::Itertools;
use verify::files::Directory;
use verify::run::Scope;

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::quote::literal;
use crate::sql::{DATABASE, SqlConnection, read, text};

const QUERY_LIMIT: Duration = Duration::from_secs(20);
/// A scope is sent to every member, so it must stay small.
const TABLE_FILES_MAX: usize = 5_000;

pub struct Relation {
    /// The relation and its database, in words.
    pub name: String,
    /// Its size at the last VACUUM or ANALYZE.
    pub pages: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    None,
    /// Wait briefly for a truncation that is in progress.
    Share,
}

/// The logged relations that have these file numbers. Other files are temporary, uncommitted or left by a crash.
pub async fn identify(
    pg: &Instance,
    directory: &Directory,
    numbers: &[u32],
    lock: Lock,
) -> Result<BTreeMap<u32, Relation>> {
    let unnamed =
        |name: String| numbers.iter().map(|n| (*n, Relation { name: name.clone(), pages: 0 })).collect();
    if directory.is_commit_status() {
        return Ok(unnamed("the commit status of transactions".into()));
    }
    let mut database = DATABASE.to_string();
    if let Some(oid) = directory.database() {
        let query =
            format!("SELECT datname, datallowconn FROM pg_database WHERE oid = {oid} AND datconnlimit <> -2");
        let rows = pg.shared_sql().await?.rows("look up a database", &query).await?;
        match rows.first().and_then(|row| text(row, "datname").zip(text(row, "datallowconn"))) {
            Some((name, "t")) => database = name.to_string(),
            Some(("template0", _)) => return Ok(unnamed("a relation in database template0".into())),
            Some(_) | None => return Ok(BTreeMap::new()),
        }
    }
    match look_up(pg, &database, directory, numbers, lock).await {
        // The damage is in the catalogs themselves.
        Err(Error::Sql { sqlstate, .. }) if sqlstate.starts_with("XX") || sqlstate == "58P01" => {
            Ok(unnamed(format!("a relation in database {database}")))
        }
        found => found,
    }
}

async fn look_up(
    pg: &Instance,
    database: &str,
    directory: &Directory,
    numbers: &[u32],
    lock: Lock,
) -> Result<BTreeMap<u32, Relation>> {
    let locks = if lock == Lock::Share { "pg_relation_size(c.oid)" } else { "0" };
    let query = format!(
        "SELECT n, relpages, {locks} AS size, c.oid::regclass || coalesce(' (TOAST of ' ||
            (SELECT min(t.oid)::regclass FROM pg_class t WHERE c.relkind = 't' AND t.reltoastrelid = c.oid) || ')', '')
            || CASE WHEN relisshared THEN '' ELSE ' in database ' || quote_ident(current_database()) END AS name
         FROM unnest('{{{}}}'::oid[]) n JOIN pg_class c ON c.oid = pg_filenode_relation({}, n)
         WHERE relpersistence = 'p' AND pg_relation_filepath(c.oid) = {} || '/' || n",
        numbers.iter().join(","),
        directory.tablespace(),
        literal(directory.as_str()),
    );
    let sql = SqlConnection::connect_to(&pg.site.dir, pg.port(), database).await?;
    let rows = sql.rows_within("look up the relation of a file", &query, QUERY_LIMIT).await?;
    let relation = |row| {
        let pages = read(row, "relpages").unwrap_or(0);
        text(row, "size")?;
        Some((read(row, "n")?, Relation { name: text(row, "name")?.to_string(), pages }))
    };
    Ok(rows.iter().filter_map(relation).collect())
}

/// The scope for a database or one of its tables. The inner error says why there is none.
pub async fn resolve(
    pg: &Instance,
    database: &str,
    table: Option<&str>,
) -> Result<std::result::Result<Scope, String>> {
    let query = format!("SELECT oid FROM pg_database WHERE datname = {}", literal(database));
    let rows = pg.shared_sql().await?.rows("look up a database", &query).await?;
    let Some(oid) = rows.first().and_then(|row| read(row, "oid")) else {
        return Ok(Err(format!("database {database:?} does not exist")));
    };
    let Some(table) = table else { return Ok(Ok(Scope::Database { name: database.into(), oid })) };
    let query = format!(
        "SET search_path = pg_catalog, public;
         WITH RECURSIVE parts(oid) AS (SELECT to_regclass({})::oid UNION SELECT child FROM parts, LATERAL (
            SELECT inhrelid FROM pg_inherits WHERE inhparent = parts.oid
            UNION ALL SELECT reltoastrelid FROM pg_class WHERE oid = parts.oid
            UNION ALL SELECT indexrelid FROM pg_index WHERE indrelid = parts.oid) children(child))
         SELECT pg_relation_filepath(oid) FROM parts JOIN pg_class USING (oid) WHERE relpersistence = 'p'",
        literal(table)
    );
    let sql = SqlConnection::connect_to(&pg.site.dir, pg.port(), database).await?;
    let paths = match sql.column_within("look up a table", &query, QUERY_LIMIT).await {
        Err(Error::Sql { sqlstate, message, .. }) if sqlstate.starts_with("42") || sqlstate == "0A000" => {
            return Ok(Err(message));
        }
        paths => paths?,
    };
    Ok(match paths.len() {
        0 => Err(format!("database {database:?} has no logged table {table:?}")),
        1..=TABLE_FILES_MAX => Ok(Scope::Table { name: table.into(), paths: paths.into_iter().collect() }),
        _ => Err(format!("table {table:?} has more than {TABLE_FILES_MAX} parts, so name only its database")),
    })
}
