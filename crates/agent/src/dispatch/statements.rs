//! Reads the text of statements, and the costliest ones from `pg_stat_statements`. Nothing is stored or logged.

use api::proxies::activity::{COSTLIEST_MAX, Costliest, CostlyStatement};
use itertools::Itertools as _;
use postgres::quote::literal;
use postgres::sql::{SqlConnection, read, text};

use super::verifier::OWN_ROLES;

/// The column `query` as hexadecimal digits, because it has the encoding of the database that ran it. The limit lets
/// the statements of thousands of sessions fit into one message.
pub(super) const STATEMENT: &str =
    r"encode(substr(replace(query, '\', '\\')::bytea, 1, 500), 'hex') AS statement";

const IS_LOADED: &str = "SELECT FROM pg_settings WHERE name = 'pg_stat_statements.max'";
/// The extension's function, and its column for the execution time, which was renamed in version 1.8.
///
/// The agent calls it by name as a superuser. The owner of its schema or database could put another function in its
/// place, so they must be superusers too. For the same reason, the applications' databases are not searched.
const FUNCTION: &str = "SELECT p.pronamespace::regnamespace || '.pg_stat_statements' AS name, \
    CASE WHEN 'total_exec_time' = ANY (proargnames) THEN 'total_exec_time' ELSE 'total_time' END AS time \
    FROM pg_proc p JOIN pg_extension e ON extnamespace = pronamespace AND extname = proname \
    JOIN pg_depend ON classid = p.tableoid AND objid = p.oid AND refobjid = e.oid AND deptype = 'e' \
    JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_database ON datname = current_database() \
    WHERE extname = 'pg_stat_statements' AND NOT EXISTS (SELECT FROM pg_roles r \
        WHERE r.oid IN (nspowner, datdba) AND NOT rolsuper AND rolname <> 'pg_database_owner')";
const NOT_CREATED: &str =
    "To see the costliest statements, run CREATE EXTENSION pg_stat_statements in the database postgres.";

/// Turns the column of `STATEMENT` into one line of text.
pub(super) fn decode(digits: Option<&str>) -> Option<String> {
    let bytes = hex::decode(digits?).ok()?;
    Some(String::from_utf8_lossy(&bytes).split_whitespace().join(" "))
}

pub(super) async fn costliest(server: &str, sql: &SqlConnection) -> postgres::Result<Costliest> {
    if sql.rows("list its settings", IS_LOADED).await?.is_empty() {
        return Ok(Costliest::default());
    }
    // The extension shows the statements of all databases.
    let Some(function) = sql.rows("list its extensions", FUNCTION).await?.pop() else {
        return Ok(Costliest { statements: Vec::new(), note: Some(NOT_CREATED.into()) });
    };
    let [name, time] = ["name", "time"].map(|column| text(&function, column).unwrap_or_default());
    Ok(Costliest { statements: read_totals(server, sql, name, time).await?, note: None })
}

async fn read_totals(
    server: &str,
    sql: &SqlConnection,
    function: &str,
    time: &str,
) -> postgres::Result<Vec<CostlyStatement>> {
    let own_roles = OWN_ROLES.map(literal).join(", ");
    let query = format!(
        "SELECT rolname, datname, calls, {time}::int8 AS total_ms, queryid, {STATEMENT} FROM {function}(true) \
         JOIN pg_roles r ON r.oid = userid JOIN pg_database d ON d.oid = dbid \
         WHERE rolname NOT IN ({own_roles}) ORDER BY {time} DESC LIMIT {COSTLIEST_MAX}"
    );
    let mut statements = Vec::new();
    for row in &sql.rows("read pg_stat_statements", &query).await? {
        let column = |name| text(row, name).unwrap_or_default().to_string();
        statements.push(CostlyStatement {
            server: server.to_string(),
            role: column("rolname"),
            database: column("datname"),
            calls: read(row, "calls").unwrap_or(0),
            total_ms: read(row, "total_ms").unwrap_or(0),
            query_id: column("queryid"),
            statement: decode(text(row, "statement")),
        });
    }
    Ok(statements)
}
