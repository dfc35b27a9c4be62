//! The tasks that follow a major upgrade on the primary: collecting statistics and updating extensions.

use std::time::Duration;

use cluster::CodedError;

use super::client::Client;
use super::contents::survey;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::quote::identifier;
use crate::sql::DATABASE;

/// The first version whose `pg_upgrade` carries over the statistics of columns.
pub const KEEPS_STATISTICS_SINCE: u32 = 18;

const ANALYZE_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// `vacuumdb` fails if a table is dropped while it runs.
const ANALYZE_ATTEMPTS: u32 = 3;
const UPDATE_LIMIT: Duration = Duration::from_secs(3600);

/// Analyzes all databases. Tables without statistics get rough ones first.
pub async fn analyze(pg: &Instance) -> Result<()> {
    let mut analyzed = analyze_once(pg).await;
    for _ in 1..ANALYZE_ATTEMPTS {
        if analyzed.is_err() {
            analyzed = analyze_once(pg).await;
        }
    }
    analyzed.map_err(|why| failed("collect statistics", &why, "Run ANALYZE in each database"))
}

/// Updates an extension to its default version. It gives up instead of making clients queue behind its locks.
pub async fn update_extension(pg: &Instance, database: &str, name: &str) -> Result<()> {
    let client =
        Client::of_member(pg).await?.set("session_replication_role=origin").set("synchronous_commit=on");
    let statement = format!("ALTER EXTENSION {} UPDATE", identifier(name));
    let task = format!("update extension {name} in database {database}");
    let updated = client.psql(database, &["-c", &statement], UPDATE_LIMIT).await;
    updated.map(drop).map_err(|why| failed(&task, &why, "Correct the cause and repeat the command"))
}

async fn analyze_once(pg: &Instance) -> Result<()> {
    if pg.site.programs.version.major() >= KEEPS_STATISTICS_SINCE {
        vacuumdb(pg, &["--analyze-in-stages", "--missing-stats-only"]).await?;
    } else if survey(pg).await?.databases.iter().all(|database| database.analyzed_columns == 0) {
        // A repetition skips the stages, which would replace complete statistics with rough ones.
        return vacuumdb(pg, &["--analyze-in-stages"]).await;
    }
    // This also restores the row counts on which autovacuum depends.
    vacuumdb(pg, &["--analyze-only"]).await
}

async fn vacuumdb(pg: &Instance, options: &[&str]) -> Result<()> {
    let client = Client::of_member(pg).await?.set("lock_timeout=10min");
    let args = [options, &["--all", "--quiet", "--jobs=2"]].concat();
    client.run("vacuumdb", DATABASE, &args, ANALYZE_LIMIT).await.map(drop)
}

fn failed(task: &str, why: &Error, remedy: &str) -> Error {
    Error::Cutover {
        code: "TAN1134",
        why: format!("could not {task}: {}. {remedy}", CodedError::of(why).message()),
    }
}
