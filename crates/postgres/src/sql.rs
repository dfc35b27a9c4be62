//! SQL connections to the local server, through its Unix socket, as `postgres`.
//!
//! Except in the write check, no session waits for a standby (`synchronous_commit = local`), and logins and
//! queries have timeouts.

use std::path::PathBuf;
use std::time::Duration;

use cluster::postgres_version::VersionFeatures;
use os::sync::Mutex;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};

use crate::error::{Error, Result};
use crate::layout::{NodeDir, major_of};
use crate::roles::{AGENT, SUPERUSER};

/// The database that Tanist connects to.
pub const DATABASE: &str = "postgres";
/// libpq's request for TLS (protocol 3.0, "SSL Session Encryption"). A new backend answers it with one
/// byte before it reads any catalog or takes a slot, however busy the server is with queries.
pub const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
pub const CONNECT_LIMIT: Duration = Duration::from_millis(1500);
/// While a login is still pending after `CONNECT_LIMIT`, further logins to that database fail at once. The
/// pending login is abandoned after this long.
const BLOCKED_LOGIN_LIMIT: Duration = Duration::from_secs(300);
/// The default query timeout.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// Settings that hide a session's statements, which contain password verifiers. They cover the server log
/// (slow, sampled and failed statements), other sessions' deadlock reports, `pg_stat_activity` and
/// `pg_stat_statements`.
pub const UNLOGGED: &str = "SET log_min_messages = fatal; SET log_min_error_statement = panic; \
    SET track_activities = off; SET pg_stat_statements.track = 'none'";

/// Options that override the server's defaults in every session. For example, standbys reject `serializable`,
/// and the periodic queries would flood a statement log and `pg_stat_statements`.
const OPTIONS: &str = "-c search_path=pg_catalog -c client_min_messages=error \
    -c default_transaction_isolation=read\\ committed \
    -c role=none -c session_replication_role=replica \
    -c standard_conforming_strings=on -c jit=off \
    -c log_statement=none -c log_duration=off -c log_min_duration_statement=-1 -c log_disconnections=off \
    -c pg_stat_statements.track=none";

/// Connection options that exempt the agent's sessions from settings that could make them block or fail.
const EXEMPTIONS: &str = "-c synchronous_commit=local -c lock_timeout=2s -c default_transaction_read_only=off \
    -c temp_file_limit=-1 -c session_preload_libraries= -c local_preload_libraries=";

/// SQLSTATEs for a role that is missing or not allowed to log in (28000), or is not a superuser (42501).
const ROLE_UNUSABLE: [&str; 2] = ["28000", "42501"];

/// Logins that have missed `CONNECT_LIMIT`, by socket directory, port and database. A backend that
/// waits for a catalog lock does not notice that its client has left, so trying again and again
/// would fill the server's connection table.
static BLOCKED_LOGINS: Mutex<Vec<(SqlTarget, AbortHandle)>> = Mutex::new(Vec::new());
type SqlTarget = (PathBuf, u16, String);

pub struct SqlConnection {
    client: Client,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for SqlConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SqlConnection {
    pub async fn connect(dir: &NodeDir, port: u16) -> Result<Self> {
        Self::connect_to(dir, port, DATABASE).await
    }

    pub async fn connect_to(dir: &NodeDir, port: u16, database: &str) -> Result<Self> {
        let hung = || Error::Hung { what: "accept a connection", limit: CONNECT_LIMIT };
        let blocked = || BLOCKED_LOGINS.lock();
        let key = (dir.sockets().to_path_buf(), port, database.to_string());
        blocked().retain(|(_, login)| !login.is_finished());
        if blocked().iter().any(|(other, _)| *other == key) {
            return Err(hung());
        }
        let config = login_config(dir, port, database, options(dir));
        let mut login = tokio::spawn(timeout(BLOCKED_LOGIN_LIMIT, Self::log_in(config, [SUPERUSER, AGENT])));
        let Ok(ended) = timeout(CONNECT_LIMIT, &mut login).await else {
            blocked().push((key, login.abort_handle()));
            return Err(hung());
        };
        ended.ok().and_then(std::result::Result::ok).ok_or_else(hung)?
    }

    /// Connects like an application: without a timeout, and without overriding the server defaults that can
    /// block clients.
    pub(crate) async fn connect_as_client(dir: &NodeDir, port: u16) -> Result<Self> {
        Self::log_in(login_config(dir, port, DATABASE, client_options(dir)), [AGENT, SUPERUSER]).await
    }

    async fn log_in(
        config: tokio_postgres::Config,
        [preferred, fallback]: [&'static str; 2],
    ) -> Result<Self> {
        let as_role = async |role| config.clone().user(role).connect(NoTls).await;
        let unusable =
            |e: &tokio_postgres::Error| e.code().is_some_and(|c| ROLE_UNUSABLE.contains(&c.code()));
        let connected = match as_role(preferred).await {
            Err(e) if unusable(&e) => {
                as_role(fallback).await.map_err(|second| if unusable(&second) { e } else { second })
            }
            connected => connected,
        };
        let (client, connection) = connected.map_err(|e| refused("accept a connection", &e))?;
        let task = tokio::spawn(async move {
            // The pending query reports the same error.
            let _ = connection.await;
        });
        Ok(Self { client, task })
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Creates a prepared statement, to be run with `EXECUTE`.
    pub async fn prepare(&self, name: &'static str, query: &str) -> Result<()> {
        self.rows("prepare a query", &format!("PREPARE {name} AS {query}")).await.map(|_| ())
    }

    /// Returns the result rows. `what` completes the error message "could not ...".
    pub async fn rows(&self, what: &'static str, query: &str) -> Result<Vec<SimpleQueryRow>> {
        self.rows_within(what, query, ANSWER_LIMIT).await
    }

    pub async fn rows_within(
        &self,
        what: &'static str,
        query: &str,
        limit: Duration,
    ) -> Result<Vec<SimpleQueryRow>> {
        let asked = timeout(limit, self.client.simple_query(query)).await;
        let messages = asked.map_err(|_| Error::Hung { what, limit })?.map_err(|e| refused(what, &e))?;
        let row = |m| if let SimpleQueryMessage::Row(row) = m { Some(row) } else { None };
        Ok(messages.into_iter().filter_map(row).collect())
    }

    /// Runs a statement with no time limit; the caller decides how long to wait.
    pub async fn run(&self, what: &'static str, statement: &str) -> Result<()> {
        self.client.batch_execute(statement).await.map_err(|e| refused(what, &e))
    }

    /// The first column of every row, without NULLs.
    pub(crate) async fn column(&self, what: &'static str, query: &str) -> Result<Vec<String>> {
        Ok(self.rows(what, query).await?.iter().filter_map(|row| row.get(0)).map(str::to_string).collect())
    }

    /// Runs a query with the timeout `limit`, and returns the non-NULL values of its first column.
    pub async fn column_within(
        &self,
        what: &'static str,
        query: &str,
        limit: Duration,
    ) -> Result<Vec<String>> {
        let rows = self.rows_within(what, query, limit).await?;
        Ok(rows.iter().filter_map(|row| row.get(0)).map(String::from).collect())
    }

    /// The first column of the first row; `BadAnswer` if it is missing or NULL.
    pub async fn value(&self, what: &'static str, query: &str) -> Result<String> {
        let rows = self.rows(what, query).await?;
        let value = rows.first().and_then(|r| r.get(0)).map(str::to_string);
        value.ok_or_else(|| Error::BadAnswer(format!("the query to {what} returned no rows")))
    }
}

/// The startup options for the agent's sessions. They override the defaults of the role and of the database.
#[must_use]
pub fn options(dir: &NodeDir) -> String {
    format!("{} {EXEMPTIONS}", client_options(dir))
}

fn login_config(dir: &NodeDir, port: u16, database: &str, options: String) -> tokio_postgres::Config {
    let mut config = tokio_postgres::Config::new();
    config.host_path(dir.sockets()).port(port).dbname(database).application_name("tanist").options(options);
    config
}

fn client_options(dir: &NodeDir) -> String {
    let features = VersionFeatures::nearest(major_of(&dir.pgdata()).unwrap_or(0));
    let triggers = if features.settings_of_17 { " -c event_triggers=off" } else { "" };
    format!("{OPTIONS} {}{triggers}", without_timeouts(features))
}

/// Startup options that turn off the timeouts that would end a session or a long statement.
pub(crate) fn without_timeouts(features: &VersionFeatures) -> String {
    let mut options = "-c statement_timeout=0 -c idle_in_transaction_session_timeout=0".to_string();
    if features.idle_session_timeout {
        options.push_str(" -c idle_session_timeout=0");
    }
    if features.settings_of_17 {
        options.push_str(" -c transaction_timeout=0");
    }
    options
}

fn refused(what: &'static str, e: &tokio_postgres::Error) -> Error {
    match e.as_db_error() {
        Some(db) if db.code().code() == "57P03" => Error::NotReady(db.message().to_string()),
        Some(db) => {
            Error::Sql { what, message: db.message().to_string(), sqlstate: db.code().code().to_string() }
        }
        None => Error::Unreachable(e.to_string()),
    }
}

/// A column as text; `None` for NULL.
#[must_use]
pub fn text<'a>(row: &'a SimpleQueryRow, column: &str) -> Option<&'a str> {
    row.try_get(column).ok().flatten()
}

/// Parses a column; `None` if it is NULL or invalid.
#[must_use]
pub fn read<T: std::str::FromStr>(row: &SimpleQueryRow, column: &str) -> Option<T> {
    text(row, column)?.parse().ok()
}
