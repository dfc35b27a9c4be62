//! Queries the local server for risks to the next failover, for `tanist doctor` and the periodic checks.
//!
//! The queries return JSON with the field names of the API document. If one fails, its subject is reported as
//! unknown and the others still run. They change nothing, and return no value that could hold a password.

use std::path::Path;
use std::time::{Duration, Instant};

use os::{RunAs, durable};
use serde_json::{Map, Value};

use crate::config::hba;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::NodeDir;
use crate::observe::collations;
use crate::sql::SqlConnection;
use cluster::postgres_version::VersionFeatures;

/// The timeout for all queries together.
pub const LIMIT: Duration = Duration::from_secs(3);
/// At most this many databases are checked, oldest first.
pub const DATABASES_MAX: usize = 20;

#[derive(Clone, Debug, Default)]
pub struct DiagnosticsResult {
    /// The results of the diagnostic queries, as JSON fields for the API.
    pub facts: Map<String, Value>,
    /// The subject and error of each failed query.
    pub failed: Vec<(String, String)>,
    /// The number of databases beyond the limit.
    pub omitted_databases: usize,
}

/// Pairs of a subject and a query that returns one JSON object.
const QUERIES: [(&str, &str); 9] = [
    ("replay and WAL", STATE),
    ("settings", SETTINGS),
    ("errors in configuration files", FILE_ERRORS),
    ("libraries to load", LIBRARIES),
    ("replication slots", SLOTS),
    ("synchronous_commit of roles and databases", COMMITS),
    ("prepared transactions", PREPARED),
    ("sessions", SESSIONS),
    ("the archiver", ARCHIVER),
];

const STATE: &str = "SELECT json_build_object(
    'version', current_setting('server_version_num')::int,
    'replay_paused', CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END,
    'replay_backlog_bytes', CASE WHEN pg_is_in_recovery() THEN
        greatest(coalesce(pg_wal_lsn_diff(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()), 0), 0)::int8
        ELSE 0 END,
    'wal_bytes', (SELECT coalesce(sum(size), 0)::int8 FROM pg_ls_waldir()))";

/// Queries each setting's running value and its value at the next start, which is its last entry in the
/// configuration files. Returns values only for the settings that the query names.
const SETTINGS: &str = "WITH filed AS (
        SELECT DISTINCT ON (lower(name)) lower(name) AS name, setting, sourcefile, error
        FROM pg_file_settings WHERE name IS NOT NULL ORDER BY lower(name), seqno DESC),
    known AS (SELECT unnest(ARRAY['archive_mode', 'fsync', 'full_page_writes', 'wal_log_hints', 'data_checksums',
        'max_connections', 'max_worker_processes', 'max_wal_senders', 'max_prepared_transactions',
        'max_locks_per_transaction', 'max_slot_wal_keep_size', 'max_wal_size', 'shared_preload_libraries',
        'shared_buffers', 'huge_pages', 'synchronous_commit', 'wal_level', 'default_transaction_read_only']) AS name),
    found AS (SELECT s.name, s.setting, s.source, s.boot_val, f.setting AS filed, f.sourcefile,
        s.pending_restart OR (s.context = 'postmaster' AND f.error IS NOT NULL) AS pending,
        s.name IN (SELECT name FROM known) AS known
        FROM pg_settings s LEFT JOIN filed f ON f.name = lower(s.name))
    SELECT json_build_object('settings', coalesce(json_object_agg(name, json_build_object(
        'running', CASE WHEN known THEN setting ELSE '' END,
        'next', CASE WHEN NOT known THEN '' WHEN source = 'command line' OR source = 'override' THEN setting
            ELSE coalesce(filed, boot_val, '') END,
        'file', coalesce(sourcefile, ''),
        'pending', coalesce(pending, false))), '{}')) FROM found WHERE known OR pending";

/// Lists errors in configuration files. Ignores 'could not be applied' for a change that only awaits a
/// restart.
const FILE_ERRORS: &str = "SELECT json_build_object('file_errors', coalesce(json_agg(json_build_object(
        'file', sourcefile, 'line', sourceline, 'why', concat_ws(': ', name, error))), '[]'))
    FROM (SELECT f.sourcefile, f.sourceline, f.name, f.error FROM pg_file_settings f
        LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name)
        WHERE f.error IS NOT NULL AND f.sourcefile IS NOT NULL
        AND NOT (coalesce(s.context, '') = 'postmaster' AND f.error = 'setting could not be applied')
        ORDER BY f.seqno LIMIT 20) AS e";

/// Lists missing `shared_preload_libraries`. Searches as PostgreSQL does: with and without the suffix, and in
/// `$libdir` unless the name has a path.
const LIBRARIES: &str = "WITH named AS (SELECT btrim(n, ' \"') AS name FROM regexp_split_to_table(coalesce(
        (SELECT setting FROM pg_file_settings WHERE lower(name) = 'shared_preload_libraries'
            ORDER BY seqno DESC LIMIT 1), ''), ',') AS n),
    placed AS (SELECT named.name, CASE WHEN named.name LIKE '%/%' THEN replace(named.name, '$libdir', c.setting)
        ELSE c.setting || '/' || named.name END AS path
        FROM named, pg_config c WHERE c.name = 'PKGLIBDIR' AND named.name <> '')
    SELECT json_build_object('missing_libraries', coalesce(json_agg(name), '[]')) FROM placed
    WHERE current_setting('dynamic_library_path') = '$libdir'
    AND (pg_stat_file(path, true)).size IS NULL AND (pg_stat_file(path || '.so', true)).size IS NULL";

const SLOTS: &str = "SELECT json_build_object('slots', coalesce(json_agg(json_build_object(
        'name', s.slot_name, 'logical', s.slot_type = 'logical', 'active', s.active,
        'wal_status', coalesce(to_jsonb(s) ->> 'wal_status', ''),
        'retained_bytes', greatest(coalesce(pg_wal_lsn_diff(e.lsn, s.restart_lsn), 0), 0)::int8)), '[]'))
    FROM pg_replication_slots s, (SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
        ELSE pg_current_wal_lsn() END AS lsn) AS e WHERE NOT s.temporary";

const COMMITS: &str = "SELECT json_build_object('commit_overrides', coalesce(json_agg(json_build_object(
        'role', coalesce(r.rolname, ''), 'database', coalesce(d.datname, ''), 'value', split_part(c, '=', 2))), '[]'),
    'subscriptions', ARRAY(SELECT json_build_object('name', subname, 'database', datname, 'synchronous_commit', subsynccommit)
        FROM pg_subscription JOIN pg_database own ON own.oid = subdbid WHERE subenabled))
    FROM pg_db_role_setting s CROSS JOIN unnest(s.setconfig) AS c
    LEFT JOIN pg_roles r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase
    WHERE split_part(c, '=', 1) = 'synchronous_commit'";

const PREPARED: &str = "SELECT json_build_object('prepared', coalesce(json_agg(json_build_object(
        'gid', gid, 'database', database, 'age_ms', age)), '[]'))
    FROM (SELECT gid, database, (extract(epoch FROM clock_timestamp() - prepared) * 1000)::int8 AS age
        FROM pg_prepared_xacts ORDER BY prepared LIMIT 20) AS p";

const SESSIONS: &str = "WITH clients AS (SELECT *, clock_timestamp() - xact_start AS age
        FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename NOT LIKE 'tanist\\_%')
    SELECT json_build_object(
        'transactions', (SELECT coalesce(json_agg(json_build_object('pid', pid, 'role', usename,
            'idle', state LIKE 'idle%', 'age_ms', (extract(epoch FROM age) * 1000)::int8)), '[]')
            FROM (SELECT * FROM clients WHERE age > interval '1 min' ORDER BY age DESC LIMIT 20) AS t),
        'clients', (SELECT coalesce(json_object_agg(address, sessions), '{}')
            FROM (SELECT host(client_addr) AS address, count(*) AS sessions FROM clients
                WHERE client_addr IS NOT NULL GROUP BY 1 ORDER BY 2 DESC LIMIT 20) AS a))";

/// Queries the archiver's status. Does not return `archive_command`, which may hold a password.
const ARCHIVER: &str = "SELECT json_build_object('archiver', json_build_object(
        'has_command', EXISTS (SELECT FROM (SELECT DISTINCT ON (lower(name)) setting FROM pg_file_settings
            WHERE lower(name) IN ('archive_command', 'archive_library') ORDER BY lower(name), seqno DESC) AS c
            WHERE setting <> ''),
        'failing', coalesce(last_failed_time > coalesce(last_archived_time, '-infinity'), false),
        'failed_file', coalesce(last_failed_wal, '')))
    FROM pg_stat_archiver";

const DATABASES: &str =
    "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid";

/// Lists a database's unlogged tables and missing extensions.
const DATABASE: &str = "SELECT json_build_object('name', current_database(),
    'unlogged', (SELECT coalesce(json_agg(name), '[]') FROM (SELECT oid::regclass::text AS name FROM pg_class
        WHERE relpersistence = 'u' AND relkind IN ('r', 'm') ORDER BY relpages DESC, oid LIMIT 20) AS t),
    'missing_extensions', (SELECT coalesce(json_agg(extname), '[]') FROM pg_extension
        WHERE extname NOT IN (SELECT name FROM pg_available_extensions())))";

/// Runs all queries within `LIMIT`. Fails only if it cannot connect.
pub async fn ask(
    dir: &NodeDir,
    port: u16,
    features: &VersionFeatures,
    databases_max: usize,
) -> Result<DiagnosticsResult> {
    let began = Instant::now();
    let sql = SqlConnection::connect(dir, port).await?;
    let mut found = DiagnosticsResult::default();
    for (about, query) in QUERIES {
        match query_object(&sql, query, began).await {
            Ok(facts) => found.facts.extend(facts),
            Err(why) => found.failed.push((about.to_string(), why.to_string())),
        }
    }
    let rows = sql.rows_within("list its databases", DATABASES, time_left(began)).await;
    let rows = rows.unwrap_or_else(|why| {
        found.failed.push(("databases".to_string(), why.to_string()));
        Vec::new()
    });
    let names: Vec<&str> = rows.iter().filter_map(|row| row.get(0)).collect();
    let collations = collations::query(features);
    let mut databases = Vec::new();
    for name in names.iter().take(databases_max) {
        match database(dir, port, name, &collations, began).await {
            Ok(facts) => databases.push(Value::Object(facts)),
            Err(why) => found.failed.push((format!("database {name}"), why.to_string())),
        }
    }
    found.omitted_databases = names.len().saturating_sub(databases_max);
    found.facts.insert("databases".to_string(), Value::Array(databases));
    Ok(found)
}

/// Runs the subset of diagnostic queries that the periodic checks use. They reuse the maintenance connection,
/// and their cost does not grow with the database. `pg_wal` is listed only if `free_bytes` is below
/// `max_wal_size`.
pub async fn ask_critical(pg: &Instance, free_bytes: Option<u64>) -> Result<Map<String, Value>> {
    let mut kept = pg.maintenance.lock().await;
    let sql = match kept.take().filter(|sql| !sql.is_closed()) {
        Some(sql) => sql,
        None => pg.sql().await?,
    };
    let free = free_bytes.unwrap_or(u64::MAX);
    let state = format!("{STATE} WHERE pg_size_bytes(current_setting('max_wal_size')) > {free}");
    let mut facts = Map::new();
    let all = [SETTINGS, FILE_ERRORS, LIBRARIES, COMMITS, SLOTS, PREPARED, SESSIONS, &state].join(";");
    for row in sql.rows_within("run the diagnostic queries", &all, LIMIT).await? {
        facts.extend(parse_object(row.get(0))?);
    }
    *kept = Some(sql);
    Ok(facts)
}

async fn database(
    dir: &NodeDir,
    port: u16,
    name: &str,
    collations: &str,
    began: Instant,
) -> Result<Map<String, Value>> {
    let connecting = tokio::time::timeout(time_left(began), SqlConnection::connect_to(dir, port, name)).await;
    let sql = connecting.map_err(|_| Error::Hung { what: "accept a connection", limit: LIMIT })??;
    let mut facts = query_object(&sql, DATABASE, began).await?;
    facts.extend(query_object(&sql, collations, began).await?);
    Ok(facts)
}

async fn query_object(sql: &SqlConnection, query: &str, began: Instant) -> Result<Map<String, Value>> {
    let rows = sql.rows_within("run a diagnostic query", query, time_left(began)).await?;
    parse_object(rows.first().and_then(|row| row.get(0)))
}

fn parse_object(text: Option<&str>) -> Result<Map<String, Value>> {
    serde_json::from_str(text.unwrap_or("{}")).map_err(|e| Error::BadAnswer(e.to_string()))
}

fn time_left(began: Instant) -> Duration {
    LIMIT.saturating_sub(began.elapsed())
}

/// The numbered lines of `pg_hba.conf` that Tanist did not write, and that the next start removes. Options
/// are omitted, because they may be passwords. See `hba::rules` for `encrypted` and `lines`.
pub fn foreign_hba(
    dir: &NodeDir,
    encrypted: bool,
    lines: &[String],
    owner: RunAs,
) -> Result<Vec<(u32, String)>> {
    let text = durable::text_if_exists(&dir.conf(hba::AuthFileKind::Hba.name()))?;
    let ours = hba::rules(encrypted, hba::local_users(owner).is_empty(), lines);
    Ok(foreign(&text, &(hba::for_version_11(&ours) + &ours + &hba::without_proxies(&ours))))
}

fn foreign(text: &str, ours: &str) -> Vec<(u32, String)> {
    let is_ours = |line: &str| ours.lines().any(|o| o.trim() == line);
    let rules = text.lines().map(str::trim).zip(1u32..);
    let foreign = rules.filter(|(l, _)| !l.is_empty() && !l.starts_with('#') && !is_ours(l));
    let rule =
        |line: &str| line.split_whitespace().take_while(|w| !w.contains('=')).collect::<Vec<_>>().join(" ");
    foreign.map(|(line, n)| (n, rule(line))).collect()
}

/// Free bytes for the server's user where `pg_wal` is, which may be a file system of its own.
pub fn free_bytes(pgdata: &Path) -> Result<u64> {
    let path = pgdata.join("pg_wal");
    let found = rustix::fs::statvfs(&path).map_err(|e| Error::file("stat", &path)(e.into()))?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_hba_lines_are_reported_without_passwords() {
        let ours = hba::rules(true, false, &[]);
        assert_eq!(foreign(&ours, &ours), []);
        let line = "host all bob 10.0.0.0/8 ldap ldapserver=x ldapbindpasswd=\"se cret\"";
        let edited = format!("# mine\n\n{line}\n{ours}");
        let found = foreign(&edited, &ours);
        assert_eq!(found, [(3, "host all bob 10.0.0.0/8 ldap".to_string())]);
    }
}
