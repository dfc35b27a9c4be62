//! Runs a database's `connect_query` on each new server connection, and records the state that it and the
//! database's login triggers have left.
//!
//! Their settings become the defaults to which RESET returns. The query runs again after DISCARD ALL in session mode.

use std::io;
use std::sync::Arc;

use route::Settings;

use super::{ConnectError, QueryError, ServerConnection};
use crate::config::Config;

const HAS_OWN_STATE: &str = "SELECT FROM pg_catalog.pg_listening_channels() UNION ALL SELECT FROM pg_catalog.pg_cursors \
    UNION ALL SELECT FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()";

/// The custom settings that any function names and that have a value. A login trigger can call any of them.
const NAMED_IN_FUNCTIONS: &str = r#"SET LOCAL statement_timeout = '10s';
    SELECT DISTINCT pg_catalog.lower(found[1]) FROM pg_catalog.pg_proc,
    pg_catalog.regexp_matches(prosrc, $$\mset(?:_config\s*\(|\s+session)?[\s'"]+(\w+(?:\.\w+)+)$$, 'gi') found
    WHERE oid >= 16384 AND pg_catalog.current_setting(found[1], true) <> '' LIMIT 128"#;
/// The settings that only a SECURITY DEFINER function could make. Applying them again would fail.
const PRIVILEGED: &str = "SELECT name FROM pg_catalog.pg_settings WHERE source = 'session' AND context <> 'user' \
    AND NOT pg_catalog.has_parameter_privilege(session_user, name, 'SET')";

/// Runs the database's `connect_query`, if it has one, and reads the settings with which clients begin.
pub async fn run(config: &Config, database: &str, server: &mut ServerConnection) -> Result<(), ConnectError> {
    let text = config.connect_query(database);
    if text.is_none() && !server.backend.has_login_trigger {
        return Ok(());
    }
    let base =
        run_and_read_settings(text.unwrap_or_default(), server).await.map_err(|why| refusal(server, &why))?;
    server.backend.base = (!base.is_empty()).then(|| Arc::new(base));
    Ok(())
}

async fn run_and_read_settings(text: &str, server: &mut ServerConnection) -> io::Result<Settings> {
    server.query(text).await?;
    server.backend.may_release_all &= server.query(HAS_OWN_STATE).await.is_ok_and(|rows| rows.is_empty());
    let temporary = server.query("SELECT WHERE pg_catalog.pg_my_temp_schema() <> 0").await?;
    // A login trigger's temporary table is meant for one client, so the next must not see it.
    server.backend.has_own_temporary = !temporary.is_empty() && !text.is_empty();
    let mut own = route::sql::custom_settings(text.as_bytes(), route::sql::Parameters::default());
    let mut privileged = Vec::new();
    if server.backend.has_login_trigger {
        own.extend(names(server, NAMED_IN_FUNCTIONS).await?);
        privileged = names(server, PRIVILEGED).await?;
    }
    let question = route::settings::read_query(own.iter(), server.backend.default_role.is_some());
    let rows = server.query(&String::from_utf8_lossy(&question)).await?;
    let pairs = rows.into_iter().filter_map(|row| {
        let mut values = row.into_iter();
        Some((values.next()??, route::settings::decode(values.next()??.as_bytes())?))
    });
    Ok(pairs.filter(|(name, _)| !privileged.contains(name)).collect())
}

/// The result is empty if the role may not read the catalog.
async fn names(server: &mut ServerConnection, query: &str) -> io::Result<Vec<String>> {
    match server.query(query).await {
        Err(why) if QueryError::of(&why).is_some_and(|error| error.code == "42501") => Ok(Vec::new()),
        rows => Ok(rows?.into_iter().flatten().flatten().collect()),
    }
}

fn refusal(server: &ServerConnection, why: &io::Error) -> ConnectError {
    match QueryError::of(why) {
        Some(error) => ConnectError { message: format!("connect_query: {error}"), ..error.clone().refusal() },
        None => {
            let message = format!(
                "the connection to the server at {} was lost during connect_query: {why}",
                server.address
            );
            ConnectError::transient("08006", message)
        }
    }
}
