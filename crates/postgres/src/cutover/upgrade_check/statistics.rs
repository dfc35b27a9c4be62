//! Collects statistics after a major upgrade, which also restores the row counts on which autovacuum depends.
//!
//! `vacuumdb` would not do: it stops at the first error, and omits partitioned and foreign tables.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use os::durable;
use os::sync::Mutex;
use tokio::time::sleep;

use crate::cutover::Workspace;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::sql::{self, SqlConnection};

const QUERY_LIMIT: Duration = Duration::from_secs(120);
/// Holds the foreign tables that had statistics, by database. Analyzing another might read a huge remote table.
const FOREIGN_FILE: &str = "analyzed-foreign-tables.json";
const UNDEFINED_TABLE: &str = "42P01";

const DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
/// In the encoding `SQL_ASCII`, a name need not be valid UTF-8.
const RELATIONS: &str = "SELECT oid, CASE WHEN getdatabaseencoding() = 'SQL_ASCII' AND oid::regclass::text ~ '[^ -~]'
    THEN oid::text ELSE oid::regclass::text END AS name FROM pg_class c WHERE relpersistence <> 't' AND relispopulated";
const IS_ANALYZED: &str = "EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid)";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Small samples of the tables without statistics, so that every database soon has usable plans.
    Rough,
    Full,
}

struct Relation {
    oid: u32,
    /// Quoted, and with its schema; or else the OID.
    name: String,
}

/// Records which foreign tables have statistics, while the old version still runs.
pub async fn remember(pg: &Instance, workspace: &Workspace) -> Result<()> {
    let mut foreign = BTreeMap::new();
    for database in databases(pg).await? {
        let found =
            relations(&connect(pg, &database).await?, &format!("relkind = 'f' AND {IS_ANALYZED}")).await?;
        foreign.insert(database, found.into_iter().map(|table| table.name).collect::<Vec<_>>());
    }
    let text = serde_json::to_vec(&foreign).expect("names are plain values");
    Ok(durable::replace(&workspace.scratch().join(FOREIGN_FILE), &text, pg.site.run_as)?)
}

/// Analyzes every relation that can be analyzed. The error names the others.
pub async fn collect(pg: &Instance, id: u64) -> Result<()> {
    let mut foreign = remembered(pg, id);
    let databases = databases(pg).await?;
    for database in &databases {
        // The next pass meets the same errors.
        let _ = analyze_database(pg, database, Pass::Rough, BTreeSet::new()).await;
    }
    let mut failures = Vec::new();
    for database in &databases {
        let analyzed =
            analyze_database(pg, database, Pass::Full, foreign.remove(database).unwrap_or_default());
        for why in analyzed.await.unwrap_or_else(|why| vec![why.to_string()]) {
            tracing::warn!(database, why, "could not collect statistics");
            failures.push(format!("in database {database}, {why}"));
        }
    }
    let Some(first) = failures.first() else { return Ok(()) };
    let more = if failures.len() > 1 {
        format!(" (the log has {} more)", failures.len() - 1)
    } else {
        String::new()
    };
    let why =
        format!("could not collect all statistics: {first}{more}. Correct the cause, and run ANALYZE there");
    Err(Error::Cutover { code: "TAN1134", why })
}

/// The tables that have data but no statistics, or an index on expressions without them.
pub async fn missing(pg: &Instance, id: u64) -> Result<Vec<String>> {
    let condition = format!(
        "oid >= 16384 AND (
            reltuples <= 0 AND NOT {IS_ANALYZED} AND CASE
                WHEN relkind = 'p' THEN relhassubclass
                    AND (reltuples < 0 OR current_setting('server_version_num')::int < 140000)
                WHEN relkind IN ('r', 'm') THEN relpages = 0 AND pg_relation_size(oid) > 0 END
            OR relkind IN ('r', 'm') AND reltuples > 0 AND oid IN (SELECT indrelid FROM pg_index
                WHERE indexprs IS NOT NULL AND indpred IS NULL AND indexrelid NOT IN (SELECT starelid FROM pg_statistic)))"
    );
    let mut foreign = remembered(pg, id);
    let mut all = Vec::new();
    for database in databases(pg).await? {
        let sql = connect(pg, &database).await?;
        let expected = foreign.remove(&database).unwrap_or_default();
        let mut found = relations(&sql, &format!("relkind = 'f' AND NOT {IS_ANALYZED}")).await?;
        found.retain(|table| expected.contains(&table.name));
        found.extend(relations(&sql, &condition).await?);
        all.extend(found.iter().map(|table| format!("{} in database {database}", table.name)));
    }
    Ok(all)
}

fn remembered(pg: &Instance, id: u64) -> BTreeMap<String, BTreeSet<String>> {
    let file = Workspace::new(&pg.site.dir, pg.site.run_as, id).scratch().join(FOREIGN_FILE);
    serde_json::from_str(&durable::text_if_exists(&file).unwrap_or_default()).unwrap_or_default()
}

/// Returns the errors of single relations.
async fn analyze_database(
    pg: &Instance,
    database: &str,
    pass: Pass,
    foreign: BTreeSet<String>,
) -> Result<Vec<String>> {
    let sql = connect(pg, database).await?;
    // `ANALYZE` of a partitioned table includes its partitions.
    let condition = match pass {
        Pass::Rough => format!("relkind IN ('r', 'm') AND oid >= 16384 AND NOT {IS_ANALYZED}"),
        Pass::Full => "relkind IN ('r', 'm', 'p') AND NOT relispartition".to_string(),
    };
    // The queue is taken from its end, so a slow remote server delays no other table.
    let mut queue = relations(&sql, "relkind = 'f' AND NOT relispartition").await?;
    queue.retain(|table| foreign.contains(&table.name));
    queue.extend(relations(&sql, &condition).await?);
    drop(sql);
    let queue = Mutex::new(queue);
    let (first, second) = tokio::join!(work(pg, database, pass, &queue), work(pg, database, pass, &queue));
    Ok([first?, second?].concat())
}

async fn work(
    pg: &Instance,
    database: &str,
    pass: Pass,
    queue: &Mutex<Vec<Relation>>,
) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    let next = || queue.lock().pop();
    let mut sql = session(pg, database, pass).await?;
    while let Some(Relation { oid, name }) = next() {
        let statement = if name == oid.to_string() {
            format!("DO $$BEGIN EXECUTE 'ANALYZE ' || {oid}::regclass; END$$")
        } else {
            format!("ANALYZE {name}")
        };
        match sql.run("analyze a table", &statement).await {
            Ok(()) => continue,
            Err(Error::Sql { sqlstate, .. })
                if sqlstate == UNDEFINED_TABLE
                    && relations(&sql, &format!("oid = {oid}")).await?.is_empty() =>
            {
                continue;
            }
            Err(Error::Sql { message, .. }) => failures.push(format!("{name}: {message}")),
            Err(why) => failures.push(format!("{name}: {why}")),
        }
        // The error may have ended the session.
        sql = session(pg, database, pass).await?;
        // With a list of columns, `ANALYZE` does not evaluate the expressions of indexes, which are the usual cause.
        let columns = format!(
            "SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped"
        );
        let columns =
            sql.column_within("list columns", &columns, QUERY_LIMIT).await.unwrap_or_default().join(", ");
        let _ = sql.run("analyze a table", &format!("ANALYZE {name} ({columns})")).await;
        let partitions =
            format!("relispartition AND oid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = {oid})");
        let partitions = relations(&sql, &partitions).await?;
        queue.lock().extend(partitions);
    }
    Ok(failures)
}

async fn session(pg: &Instance, database: &str, pass: Pass) -> Result<SqlConnection> {
    let sql = connect(pg, database).await?;
    let settings = match pass {
        Pass::Rough => "SET default_statistics_target = 10; SET vacuum_cost_delay = 0",
        Pass::Full => "SET lock_timeout = '10min'; SET statement_timeout = '24h'",
    };
    sql.rows_within("change a setting", settings, QUERY_LIMIT).await?;
    Ok(sql)
}

/// A server without statistics may be too busy for the usual timeout.
async fn connect(pg: &Instance, database: &str) -> Result<SqlConnection> {
    let began = Instant::now();
    loop {
        match SqlConnection::connect_to(&pg.site.dir, pg.port(), database).await {
            Err(Error::Hung { .. }) if began.elapsed() < QUERY_LIMIT => sleep(sql::CONNECT_LIMIT).await,
            connected => return connected,
        }
    }
}

async fn databases(pg: &Instance) -> Result<Vec<String>> {
    connect(pg, sql::DATABASE).await?.column_within("list its databases", DATABASES, QUERY_LIMIT).await
}

async fn relations(sql: &SqlConnection, condition: &str) -> Result<Vec<Relation>> {
    let rows =
        sql.rows_within("list its tables", &format!("{RELATIONS} AND {condition}"), QUERY_LIMIT).await?;
    let read = |row| Some(Relation { oid: sql::read(row, "oid")?, name: sql::read(row, "name")? });
    Ok(rows.iter().filter_map(read).collect())
}
