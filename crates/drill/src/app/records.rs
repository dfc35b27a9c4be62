//! The application's table, written so that each write is done exactly once,
//! whatever happens to servers and connections meanwhile.
//!
//! Every write has a key. One whose fate is not known is sent again under the same
//! key, which is unique: it finds its row, or makes it. Finding it is not enough,
//! though. Say the leader committed the row on its own disk, and its connection
//! broke before a standby had it. A second try that only reads the row would be
//! acknowledged at once, and the row lost with the leader. So a second try changes
//! the row: its own commit waits for the standby, and that covers the first.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_postgres::types::ToSql;
use tokio_postgres::{Error, Row};

use super::connections::ConnectionPool;

/// Where writes are.
pub const TABLE: &str = "tanist_app";
/// Longest that a request may take; ApacheBench gives up after 30 s.
pub const WAIT_LIMIT: Duration = Duration::from_secs(25);
/// Longest that one try may take: after that another connection may do better.
const TRY_LIMIT: Duration = Duration::from_secs(8);
/// Between two tries.
const AGAIN: Duration = Duration::from_millis(50);

const MAKE: &str = "CREATE TABLE IF NOT EXISTS tanist_app (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, \
    key text NOT NULL UNIQUE, body bytea NOT NULL, tries int NOT NULL DEFAULT 1, at timestamptz NOT NULL DEFAULT now())";
const SQL: &[&str] = &[
    "SELECT coalesce(max(id), 0) FROM tanist_app",
    "SELECT id FROM tanist_app WHERE key = $1",
    "INSERT INTO tanist_app (key, body) VALUES ($1, $2) ON CONFLICT (key) DO UPDATE \
     SET tries = tanist_app.tries + 1 WHERE tanist_app.body = excluded.body RETURNING id",
];
const NEWEST: usize = 0;
const FIND: usize = 1;
const WRITE: usize = 2;

/// Why something was not done, or is not known to be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Nobody did it in time.
    #[error("TAN0023: {}. {}", self.what(), self.advice())]
    Late(String),
    /// PostgreSQL will not do it.
    #[error("TAN0024: {}. {}", self.what(), self.advice())]
    Sql(String),
}

impl RecordError {
    /// Under which `errors/` explains it.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Late(_) => "TAN0023",
            Self::Sql(_) => "TAN0024",
        }
    }

    /// What happened.
    pub fn what(&self) -> String {
        match self {
            Self::Late(why) => {
                format!("the database request timed out after {} s: {why}", WAIT_LIMIT.as_secs())
            }
            Self::Sql(why) => format!("PostgreSQL returned an error: {why}"),
        }
    }

    /// What to do.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Late(_) => "Check 'tanist status'. A write can be retried with the same Idempotency-Key",
            Self::Sql(_) => "Check the user's privileges and the PostgreSQL log",
        }
    }
}

/// The table, through a few connections.
pub struct RecordStore {
    connections: ConnectionPool,
}

impl RecordStore {
    /// In the database at `url`.
    ///
    /// # Errors
    /// What is wrong with the URL.
    pub fn at(url: &str, connections: usize) -> Result<Self, String> {
        Ok(Self { connections: ConnectionPool::to(url, connections, SQL)? })
    }

    /// Makes the table where there is none.
    ///
    /// # Errors
    /// At once where nobody will ever let us in; else after the usual time.
    pub async fn prepare(&self) -> Result<(), RecordError> {
        let (server, end) = (&self.connections.server, Instant::now() + WAIT_LIMIT);
        if let Some(why) = server.refusal().await {
            return Err(RecordError::Sql(why));
        }
        loop {
            let client = server.reach(WAIT_LIMIT).await.map_err(RecordError::Late)?;
            match client.batch_execute(MAKE).await {
                Ok(()) => return Ok(()),
                Err(e) if Instant::now() < end && (is_passing(&e) || is_made_by_another(&e)) => {}
                Err(e) => return Err(RecordError::Sql(error_message(&e))),
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// The number of the newest write; 0 before the first.
    pub async fn newest(&self) -> Result<i64, RecordError> {
        let row = self.query_with_retry(NEWEST, &[]).await?;
        Ok(row.map_or(0, |r| r.get(0)))
    }

    /// The number of the write under `key`.
    pub async fn find(&self, key: &str) -> Result<Option<i64>, RecordError> {
        Ok(self.query_with_retry(FIND, &[&key]).await?.map(|r| r.get(0)))
    }

    /// Writes `body` under `key`, once, however often it is asked for; `None` if that key was used for another body.
    ///
    /// # Errors
    /// `RecordError`; after `Late` it may have been done.
    pub async fn write(&self, key: &str, body: &[u8]) -> Result<Option<i64>, RecordError> {
        Ok(self.query_with_retry(WRITE, &[&key, &body]).await?.map(|r| r.get(0)))
    }

    /// One statement, tried again while what stops it passes.
    async fn query_with_retry(
        &self,
        which: usize,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Option<Row>, RecordError> {
        let end = Instant::now() + WAIT_LIMIT;
        let mut last = "no database connection is available".to_string();
        while Instant::now() < end {
            let until = end.min(Instant::now() + TRY_LIMIT);
            match timeout_at(until, self.once(which, values)).await {
                Ok(Ok(Some(row))) => return Ok(row),
                Ok(Ok(None)) => {}
                Ok(Err(e)) if is_passing(&e) => last = error_message(&e),
                Ok(Err(e)) => return Err(RecordError::Sql(error_message(&e))),
                Err(_) => last = "the server did not respond".to_string(),
            }
            tokio::time::sleep(AGAIN).await;
        }
        Err(RecordError::Late(last))
    }

    /// One try; `None` if nobody can be reached.
    async fn once(&self, which: usize, values: &[&(dyn ToSql + Sync)]) -> Result<Option<Option<Row>>, Error> {
        let Some(taken) = self.connections.take().await? else { return Ok(None) };
        let row = taken.connection.client.query_opt(&taken.connection.statements[which], values).await?;
        taken.give_back();
        Ok(Some(row))
    }
}

/// Whether the same may be done in a moment. Lost connections have no code. Of those that have: a server that
/// goes, comes or is full, a change of leaders, a proxy that does not know a COMMIT's fate (08007).
fn is_passing(e: &Error) -> bool {
    let Some(code) = e.code() else { return true };
    matches!(code.code().get(..2), Some("08" | "40" | "53" | "57"))
        || matches!(code.code(), "25006" | "26000")
}

/// Two that make one table at once: the second finds it, or its type, there.
fn is_made_by_another(e: &Error) -> bool {
    matches!(e.code().map(|c| c.code()), Some("23505" | "42P07" | "42710"))
}

fn error_message(e: &Error) -> String {
    e.as_db_error().map_or_else(|| e.to_string(), |d| format!("{} ({})", d.message(), d.code().code()))
}
