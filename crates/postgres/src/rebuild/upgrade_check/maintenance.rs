//! The tasks that follow a major upgrade on the primary: collecting statistics and updating extensions.

use std::time::Duration;

use cluster::CodedError;

use super::client::Client;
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
    let passes: &[&[&str]] = if pg.site.programs.version.major() >= KEEPS_STATISTICS_SINCE {
        // The second pass restores the row counts on which autovacuum depends.
        &[&["--analyze-in-stages", "--missing-stats-only"], &["--analyze-only"]]
    } else {
        &[&["--analyze-in-stages"]]
    };
    let (mut done, mut failures) = (0, 0);
    while let Some(pass) = passes.get(done) {
        match vacuumdb(pg, pass).await {
            Ok(()) => done += 1,
            Err(_) if failures + 1 < ANALYZE_ATTEMPTS => failures += 1,
            Err(why) => return Err(failed("collect statistics", &why, "Run ANALYZE in each database")),
        }
    }
    Ok(())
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
