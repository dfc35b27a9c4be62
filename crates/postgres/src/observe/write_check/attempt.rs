//! One test session: it logs in with the server's defaults, as a client would, and commits if asked to.

use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::SimpleQueryRow;

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::sql::{SqlConnection, read, text};

/// The transaction ID age at which PostgreSQL 14 and later stop assigning IDs. Older versions allow two
/// million more.
const STOP_AGE: i64 = i32::MAX as i64 - 3_000_000;
/// The bounds on the transaction ID age that triggers the wraparound warning. Within them, the threshold is
/// 1.1 times the age that forces a vacuum.
const WARNING_AGE: (i64, i64) = (1_000_000_000, 2_050_000_000);

/// Queries the settings and limits that affect new clients. A default set for Tanist's own role or database
/// yields NULL, because it says nothing about other clients.
const FACTS: &str = "WITH own AS (SELECT split_part(unnest(setconfig), '=', 1) AS name FROM pg_db_role_setting \
        WHERE setrole = session_user::text::regrole \
        OR (setrole = 0 AND setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()))) \
    SELECT current_setting('log_connections') AS log_connections, \
    (SELECT current_setting('synchronous_commit') WHERE 'synchronous_commit' NOT IN (TABLE own)) AS synchronous_commit, \
    (SELECT current_setting('transaction_read_only') WHERE 'default_transaction_read_only' NOT IN (TABLE own)) AS read_only, \
    current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
        - coalesce(current_setting('reserved_connections', true), '0')::int \
        - (SELECT count(*) - 1 FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend') AS free_slots, \
    greatest(current_setting('autovacuum_freeze_max_age')::int, \
        current_setting('autovacuum_multixact_freeze_max_age')::int) AS freeze_age, \
    (SELECT coalesce(bool_and(is_on) FILTER (WHERE datname <> current_database()), bool_and(is_on)) \
        FROM (SELECT datname, EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS entry \
            WHERE setdatabase = d.oid AND setrole = 0 AND entry ~* '^default_transaction_read_only=(on|t|y|1)') AS is_on \
        FROM pg_database d WHERE datallowconn AND NOT datistemplate) AS listed) AS databases_read_only, \
    datname, greatest(age(datfrozenxid), mxid_age(datminmxid)) AS age \
    FROM pg_database WHERE datconnlimit <> -2 ORDER BY age DESC LIMIT 1";

/// The test commit. It uses no table, but takes a transaction ID, flushes WAL and waits for the standbys.
/// Errors are kept out of the server log, because the agent reports them.
const COMMIT: &str = "SET LOCAL log_min_messages = fatal; \
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') <> 'remote_apply'; \
    SELECT pg_logical_emit_message(true, 'tanist', '')";

const FREE_A_CONNECTION: &str = "close idle sessions, connect through the proxy, or raise max_connections";
const VACUUM: &str = "end old transactions, prepared transactions and unused replication slots, then run VACUUM \
    in that database";

#[derive(Default)]
pub(super) struct Outcome {
    pub facts: Option<SessionFacts>,
    pub refusal: Option<Refusal>,
}

#[derive(Default)]
pub(super) struct SessionFacts {
    pub logs_connections: bool,
    pub synchronous_commit: Option<String>,
    pub warnings: Vec<String>,
}

/// Why the server rejects a new client or its commit.
pub(super) struct Refusal {
    pub why: String,
    pub advice: &'static str,
    /// The cause is specific to this host, so a failover would remove it.
    pub is_local: bool,
}

/// Runs one test session. There is no timeout, because the caller tracks how long it takes.
pub(super) async fn run(pg: Arc<Instance>, commit: bool) -> Outcome {
    let mut facts = None;
    let refusal = run_session(&pg, commit, &mut facts).await.unwrap_or_else(|error| refusal_of(&error));
    Outcome { facts, refusal }
}

async fn run_session(
    pg: &Instance,
    commit: bool,
    facts: &mut Option<SessionFacts>,
) -> Result<Option<Refusal>> {
    let sql = SqlConnection::connect_as_client(&pg.site.dir, pg.port()).await?;
    let rows = sql.rows_within("run a query", FACTS, Duration::MAX).await?;
    let row = rows.first().ok_or_else(|| Error::BadAnswer("the query returned no rows".into()))?;
    *facts = Some(SessionFacts {
        // PostgreSQL 18 shows the value as it was written.
        logs_connections: !matches!(text(row, "log_connections"), Some("" | "off" | "false" | "no" | "0")),
        synchronous_commit: text(row, "synchronous_commit").map(String::from),
        warnings: wraparound_warning(row).into_iter().chain(read_only_warning(row)).collect(),
    });
    if (commit || read(row, "age") >= Some(STOP_AGE))
        && let Ok(_committing) = pg.own_commits.try_read()
    {
        sql.run("commit", COMMIT).await?;
    }
    // A read-only default or a lack of connection slots blocks applications but not this session, so check
    // for both.
    let (why, advice) = if text(row, "read_only") == Some("on") {
        ("default_transaction_read_only is on", "reset it; 'tanist doctor' shows where it is set")
    } else if read::<i64>(row, "free_slots").is_some_and(|free| free <= 0) {
        ("all connection slots that are not reserved are in use", FREE_A_CONNECTION)
    } else {
        return Ok(None);
    };
    Ok(Some(Refusal { why: why.into(), advice, is_local: false }))
}

/// Warns if every application database is read-only. A single read-only one among others is probably
/// intended.
fn read_only_warning(row: &SimpleQueryRow) -> Option<String> {
    const WARNING: &str = "TAN0683: every application database has default_transaction_read_only = on. \
        Reset it with ALTER DATABASE, in a transaction that begins with BEGIN READ WRITE";
    (text(row, "databases_read_only") == Some("t")).then(|| WARNING.into())
}

fn wraparound_warning(row: &SimpleQueryRow) -> Option<String> {
    let (age, freeze_age): (i64, i64) = (read(row, "age")?, read(row, "freeze_age")?);
    let database = text(row, "datname")?;
    (age >= (freeze_age + freeze_age / 10).clamp(WARNING_AGE.0, WARNING_AGE.1)).then(|| {
        let left = (STOP_AGE - age).max(0) / 1_000_000;
        format!(
            "TAN0682: database {database:?} has {left} million transaction or multixact IDs left before \
             PostgreSQL refuses writes to prevent wraparound. {VACUUM}"
        )
    })
}

/// Converts a test session's error into a refusal. `None` if it concerns only Tanist's own role or database,
/// which the agent repairs.
fn refusal_of(error: &Error) -> Option<Refusal> {
    const READ_LOG: &str = "read the primary's PostgreSQL log";
    if let Error::NotReady(why) = error {
        return Some(Refusal { why: why.clone(), advice: READ_LOG, is_local: true });
    }
    let Error::Sql { message, sqlstate, .. } = error else {
        return Some(Refusal { why: error.to_string(), advice: READ_LOG, is_local: false });
    };
    let (advice, is_local) = match sqlstate.as_str() {
        // invalid_authorization_specification, invalid_catalog_name, object_not_in_prerequisite_state
        "28000" | "3D000" | "55000" => return None,
        // too_many_connections
        "53300" => (FREE_A_CONNECTION, false),
        // io_error
        "58030" => ("check the primary's disks", true),
        _ if error.is_wraparound() => (VACUUM, false),
        _ => (READ_LOG, false),
    };
    Some(Refusal {
        why: format!("{} ({sqlstate})", message.replace(char::is_control, " ")),
        advice,
        is_local,
    })
}
