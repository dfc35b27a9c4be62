//! The operator's SQL, which the first primary of a new version runs before its term opens.

use std::path::PathBuf;
use std::time::Duration;

use os::durable;
use tokio::time::timeout;

use crate::command::script;
use crate::cutover::Workspace;
use crate::error::Result;
use crate::instance::Instance;
use crate::sql::DATABASE;

/// Clients wait meanwhile, within the 15 s that are otherwise reserved for a rollback.
const LIMIT: Duration = Duration::from_secs(10);
const APPLICATION: &str = "tanist-upgrade-sql";
/// In the workspace. It holds the error, or is empty after a success.
const RESULT: &str = "sql-result";

pub fn store(pg: &Instance, text: &str) -> Result<()> {
    Ok(durable::replace(&file(pg), text.as_bytes(), pg.site.run_as)?)
}

pub fn remove(pg: &Instance) -> Result<()> {
    Ok(durable::remove(&file(pg)).map(drop)?)
}

/// Runs the SQL of the upgrade `id`, unless it has begun on this member before. A failure must not keep the cluster
/// from serving, so it is only recorded.
pub async fn run_once(pg: &Instance, id: u64) {
    let path = result_file(pg, id);
    if path.exists() {
        return;
    }
    let record = |error: &str| {
        if let Err(why) = durable::replace(&path, error.as_bytes(), pg.site.run_as) {
            tracing::warn!(%why, "could not record the result of the SQL of the upgrade");
        }
    };
    record("it was interrupted");
    let ran =
        timeout(LIMIT, run(pg)).await.unwrap_or_else(|_| Err(format!("it did not end within {LIMIT:?}")));
    let Err(why) = ran else { return record("") };
    tracing::error!(why, "the SQL of the upgrade failed");
    record(&why);
    // A backend outlives its client, and could still create a slot after other clients have written.
    if let Ok(sql) = pg.shared_sql().await {
        let end = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = '{APPLICATION}'"
        );
        let _ = sql.rows("end a session", &end).await;
    }
}

/// How the SQL of the upgrade `id` ended; `None` if it did not run on this member.
#[must_use]
pub fn result(pg: &Instance, id: u64) -> Option<std::result::Result<(), String>> {
    let error = std::fs::read_to_string(result_file(pg, id)).ok()?;
    Some(if error.is_empty() { Ok(()) } else { Err(error) })
}

async fn run(pg: &Instance) -> std::result::Result<(), String> {
    let user = async { pg.shared_sql().await?.value("name the agent's role", "SELECT session_user").await };
    let user = user.await.map_err(|why| why.to_string())?;
    // The first commit of the term follows, and waits until the standbys have these.
    let options = format!(
        "-c synchronous_commit=local -c default_transaction_read_only=off -c statement_timeout={} \
         -c log_statement=none -c log_min_error_statement=panic -c log_min_duration_statement=-1",
        LIMIT.as_millis()
    );
    let mut psql = pg.program("psql", &[]);
    psql.env("PGHOST", pg.site.dir.sockets()).env("PGPORT", pg.port().to_string());
    psql.env("PGUSER", user).env("PGDATABASE", DATABASE).env("PGOPTIONS", options);
    psql.env("PGAPPNAME", APPLICATION);
    script::run(psql, &file(pg)).await
}

fn file(pg: &Instance) -> PathBuf {
    pg.site.dir.dir().join("upgrade.sql")
}

fn result_file(pg: &Instance, id: u64) -> PathBuf {
    Workspace::new(&pg.site.dir, pg.site.run_as, id).scratch().join(RESULT)
}
