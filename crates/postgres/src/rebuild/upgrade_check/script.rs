//! The operator's SQL, which the first primary of a new version runs before its term opens.

use std::path::PathBuf;
use std::time::Duration;

use os::durable;
use tokio::time::timeout;

use crate::command::script;
use crate::error::Result;
use crate::instance::Instance;
use crate::sql::DATABASE;

/// Clients wait meanwhile, within the 15 s that are otherwise reserved for a rollback.
const LIMIT: Duration = Duration::from_secs(10);
const TEXT: &str = "upgrade.sql";
/// Holds the error, or is empty after a success.
const RESULT: &str = "upgrade.result";

pub fn store(pg: &Instance, text: &str) -> Result<()> {
    remove(pg)?;
    Ok(durable::replace(&path(pg, TEXT), text.as_bytes(), pg.site.run_as)?)
}

pub fn remove(pg: &Instance) -> Result<()> {
    Ok([TEXT, RESULT].into_iter().try_for_each(|name| durable::remove(&path(pg, name)).map(drop))?)
}

/// Runs the SQL unless it has ended on this member before. A failure must not keep the cluster from serving, so it
/// is only recorded.
pub async fn run_once(pg: &Instance) {
    if path(pg, RESULT).exists() {
        return;
    }
    let ran =
        timeout(LIMIT, run(pg)).await.unwrap_or_else(|_| Err(format!("it did not end within {LIMIT:?}")));
    let error = ran.err().unwrap_or_default();
    if let Err(why) = durable::replace(&path(pg, RESULT), error.as_bytes(), pg.site.run_as) {
        tracing::warn!(%why, "could not record the result of the SQL of the upgrade");
    }
}

/// Why the SQL is not known to have succeeded on this member.
#[must_use]
pub fn failure(pg: &Instance) -> Option<String> {
    match std::fs::read_to_string(path(pg, RESULT)) {
        Ok(error) if error.is_empty() => None,
        Ok(error) => Some(format!("the SQL failed, and clients were released: {error}")),
        Err(_) => Some("the SQL ran on another primary, whose result and logical slots may be lost".into()),
    }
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
    script::run(psql, &path(pg, TEXT)).await
}

fn path(pg: &Instance, name: &str) -> PathBuf {
    pg.site.dir.dir().join(name)
}
