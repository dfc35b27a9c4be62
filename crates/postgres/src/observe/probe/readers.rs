//! Observes the sessions on a standby, and terminates those that block replay.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::Lsn;
use cluster::report::{ReplayConflict, ServerReport};
use os::sync::Mutex;

use super::Prober;
use crate::error::Result;
use crate::sql::{SqlConnection, read, text};

/// While replay is blocked, lists the sessions that could be the cause, likeliest first: the holders of a conflicting
/// lock or, for a snapshot or buffer pin conflict, all that have a snapshot. PostgreSQL does not show more. Those
/// that wait behind replay for the lock follow. Before PostgreSQL 13, a snapshot conflict has no wait event, so it
/// lasts until `max_standby_streaming_delay` expires.
const CONFLICTS: &str = "SELECT c.pid, c.usename, c.datname, c.application_name, l.granted IS FALSE AS waits, \
    (extract(epoch FROM clock_timestamp() - c.xact_start) * 1000)::int8 AS age_ms \
    FROM pg_stat_activity s JOIN pg_stat_activity c ON c.backend_type = 'client backend' AND c.xact_start IS NOT NULL \
    LEFT JOIN (SELECT h.pid, bool_or(h.granted) AS granted FROM pg_locks h JOIN pg_locks w USING (database, relation) \
        WHERE w.mode = 'AccessExclusiveLock' AND NOT w.granted GROUP BY h.pid) l ON l.pid = c.pid \
    WHERE s.backend_type = 'startup' AND c.pid <> pg_backend_pid() AND c.application_name <> 'tanist' \
    AND CASE WHEN s.wait_event_type = 'Lock' THEN l.pid IS NOT NULL ELSE c.backend_xmin IS NOT NULL END \
    ORDER BY waits, CASE WHEN l.pid IS NULL THEN age(c.backend_xmin) END DESC, c.xact_start";
/// Returns a row while replay is blocked. Reading `pg_locks` is too costly for every probe.
const IS_BLOCKED: &str = "SELECT pid FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup' \
    AND (wait_event_type IN ('Lock', 'BufferPin') OR wait_event LIKE 'RecoveryConflict%' OR wait_event = 'BufferCleanup')";
const SESSIONS: &str = "SELECT count(*) AS sessions, count(xact_start) AS transactions FROM pg_stat_activity \
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND application_name <> 'tanist'";

/// A conflict with a long transaction is lasting once replay has stalled for this long, or other readers wait.
const LASTING_AFTER: Duration = Duration::from_millis(400);
const LONG_TRANSACTION_MS: u64 = 1_000;
/// The most waiting backends in a report.
const WAITING_MAX: usize = 200;

#[derive(Default)]
pub(super) struct ReaderWatch {
    /// The position at which replay is blocked, and since when.
    blocked: Mutex<Option<(Lsn, Instant)>>,
    /// Each `Draining` holds a reference.
    drains: Arc<()>,
}

/// The standby is reported as draining until this is dropped.
#[derive(Debug)]
pub struct Draining(#[expect(dead_code, reason = "only the reference count is read")] Arc<()>);

struct Session {
    pid: u32,
    waits: bool,
    age_ms: u64,
    row: tokio_postgres::SimpleQueryRow,
}

impl ReaderWatch {
    /// Adds what concerns the readers to the report of a standby.
    pub async fn observe(&self, sql: &SqlConnection, server: &mut ServerReport) {
        server.is_draining = Arc::strong_count(&self.drains) > 1;
        let is_behind = server.replay < server.end && !server.replay_paused;
        let sessions = if is_behind { conflicts(sql).await.unwrap_or_default() } else { Vec::new() };
        let mut blocked = self.blocked.lock();
        let Some(first) = sessions.first().filter(|first| !first.waits) else {
            *blocked = None;
            return;
        };
        blocked.take_if(|(at, _)| *at != server.replay);
        let (_, since) = blocked.get_or_insert((server.replay, Instant::now()));
        let waiting: Vec<u32> =
            sessions.iter().filter(|s| s.waits).map(|s| s.pid).take(WAITING_MAX).collect();
        let name = |column| text(&first.row, column).unwrap_or_default().to_string();
        server.replay_conflict = Some(Box::new(ReplayConflict {
            pid: first.pid,
            user: name("usename"),
            database: name("datname"),
            application: name("application_name"),
            age_s: first.age_ms / 1_000,
            is_lasting: first.age_ms >= LONG_TRANSACTION_MS
                && (since.elapsed() >= LASTING_AFTER || !waiting.is_empty()),
            waiting,
        }));
    }
}

async fn conflicts(sql: &SqlConnection) -> Result<Vec<Session>> {
    const WHAT: &str = "find the queries that block replay";
    if sql.rows(WHAT, IS_BLOCKED).await?.is_empty() {
        return Ok(Vec::new());
    }
    let session = |row| {
        let (pid, age_ms) = (read(&row, "pid")?, read(&row, "age_ms").unwrap_or(0));
        Some(Session { pid, age_ms, waits: text(&row, "waits") == Some("t"), row })
    };
    Ok(sql.rows(WHAT, CONFLICTS).await?.into_iter().filter_map(session).collect())
}

impl Prober {
    /// Reports the standby as draining from the next probe on.
    #[must_use]
    pub fn drain(&self) -> Draining {
        Draining(self.readers.drains.clone())
    }

    /// The numbers of client sessions and of their open transactions; zeros if the server does not answer.
    pub async fn count_sessions(&self) -> (u32, u32) {
        let kept = self.probing.lock().await;
        let Some(sql) = kept.as_ref() else { return (0, 0) };
        let rows = sql.rows("count its sessions", SESSIONS).await.unwrap_or_default();
        let count = |column| rows.first().and_then(|row| read(row, column)).unwrap_or(0);
        (count("sessions"), count("transactions"))
    }

    /// Terminates the sessions whose transactions block replay and have at least this age, and returns their number.
    /// Uses the probe's connection, which also works when the connection table is full.
    pub async fn end_recovery_conflicts(&self, age: Duration) -> Result<usize> {
        let kept = self.probing.lock().await;
        let Some(sql) = kept.as_ref() else { return Ok(0) };
        let mut sessions = conflicts(sql).await?;
        sessions.retain(|session| !session.waits && Duration::from_millis(session.age_ms) >= age);
        let pids: Vec<String> = sessions.iter().map(|session| session.pid.to_string()).collect();
        let query =
            format!("SELECT pg_terminate_backend(pid) FROM unnest('{{{}}}'::int[]) pid", pids.join(","));
        Ok(sql.rows("terminate queries that block replay", &query).await?.len())
    }
}
