//! Reads server statistics: sessions, commits, replication, slots and checkpoints.
//!
//! A separate connection keeps this from delaying probes and actions. The query returns the JSON of
//! `api::node_stats::ServerStats` directly, so the fields are not listed a third time.

use std::time::Duration;

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::sql::{SqlConnection, read, text};
use cluster::postgres_version::VersionFeatures;

/// Returns one column, `vitals`. The parts in braces depend on the version.
///
/// - A standby's position is the greater of received and replayed, because the former goes stale without a
///   stream.
/// - Before a receiver's first reply, its sent position is used. For `pg_receivewal`, flush stands in for
///   replay.
/// - Tanist's own sessions do not count as clients.
/// - Functions are used instead of their views, which are slow to load in a new session.
const STATS_QUERY: &str = "SELECT json_build_object( \
    'in_recovery', w.standby, \
    'version', current_setting('server_version_num')::int4, \
    'started_ms', (extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8, \
    'wal_bytes', (w.lsn - '0/0')::int8, \
    'commits', d.commits, 'rollbacks', d.rollbacks, 'rows_read', d.rows_read, 'rows_written', d.rows_written, \
    'sessions', a.sessions, 'sessions_max', current_setting('max_connections')::int4, \
    'active', a.active, 'waiting_for_sync', a.waiting_for_sync, \
    'oldest_transaction_ms', (SELECT greatest(a.oldest, (extract(epoch FROM clock_timestamp() - min(prepared)) * 1000)::int8, 0) FROM pg_prepared_xact()), \
    'checkpoint_age_ms', greatest((extract(epoch FROM clock_timestamp() - c.checkpoint_time) * 1000)::int8, 0), \
    'checkpoint_distance_bytes', greatest((w.lsn - c.redo_lsn)::int8, 0), \
    'checksum_failure', {checksum_failure}, \
    'streams', (SELECT coalesce(json_agg(json_build_object( \
        'name', b.application_name, 'state', r.state, \
        'sent_lag_bytes', greatest((w.lsn - r.sent_lsn)::int8, 0), \
        'write_lag_bytes', greatest((w.lsn - coalesce(r.write_lsn, r.sent_lsn))::int8, 0), \
        'flush_lag_bytes', greatest((w.lsn - coalesce(r.flush_lsn, r.sent_lsn))::int8, 0), \
        'replay_lag_bytes', greatest((w.lsn - coalesce(r.replay_lsn, r.flush_lsn, r.sent_lsn))::int8, 0), \
        'write_lag_ms', (extract(epoch FROM r.write_lag) * 1000)::float8, \
        'flush_lag_ms', (extract(epoch FROM r.flush_lag) * 1000)::float8, \
        'replay_lag_ms', (extract(epoch FROM r.replay_lag) * 1000)::float8 \
        ) ORDER BY b.application_name), '[]') FROM pg_stat_get_wal_senders() r, \
        LATERAL pg_stat_get_activity(r.pid) b WHERE r.state <> 'backup' AND r.sent_lsn IS NOT NULL), \
    'slots', (SELECT coalesce(json_agg(json_build_object( \
        'name', s.slot_name, 'kind', s.slot_type, 'active', s.active, \
        'retained_bytes', greatest((w.lsn - s.restart_lsn)::int8, 0), 'wal_status', {wal_status} \
        ) ORDER BY s.slot_name), '[]') FROM pg_get_replication_slots() s) \
    ) AS vitals \
    FROM (SELECT pg_is_in_recovery() AS standby, CASE WHEN pg_is_in_recovery() \
        THEN coalesce(greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()), '0/0') \
        ELSE pg_current_wal_lsn() END AS lsn) w, \
    pg_control_checkpoint() c, \
    (SELECT sum(pg_stat_get_db_xact_commit(oid))::int8 AS commits, \
        sum(pg_stat_get_db_xact_rollback(oid))::int8 AS rollbacks, \
        sum(pg_stat_get_db_tuples_returned(oid))::int8 AS rows_read, \
        sum(pg_stat_get_db_tuples_inserted(oid) + pg_stat_get_db_tuples_updated(oid) \
            + pg_stat_get_db_tuples_deleted(oid))::int8 AS rows_written FROM pg_database) d, \
    (SELECT count(*) AS sessions, count(*) FILTER (WHERE state = 'active') AS active, \
        count(*) FILTER (WHERE wait_event = 'SyncRep') AS waiting_for_sync, \
        (extract(epoch FROM clock_timestamp() - min(xact_start)) * 1000)::int8 AS oldest FROM pg_stat_get_activity(NULL) \
        WHERE backend_type = 'client backend' AND application_name <> 'tanist') a";

/// The statistics can outlast a repair by hand, so only the failures since the last start count.
const CHECKSUM_FAILURE: &str = "(SELECT json_build_object('database', datname, 'at_ms', (extract(epoch FROM at) * 1000)::int8) \
    FROM (SELECT oid, datname FROM pg_database UNION ALL SELECT 0, NULL) known, \
    pg_stat_get_db_checksum_last_failure(oid) at WHERE at > pg_postmaster_start_time() ORDER BY at DESC LIMIT 1)";

/// Queries the total size of all databases. It calls `stat` on every file, which can take seconds.
const SIZE: &str = "SELECT sum(pg_database_size(oid)) AS bytes FROM pg_database";
const SIZE_LIMIT: Duration = Duration::from_secs(60);

pub struct StatsReader(SqlConnection);

pub async fn gauge(pg: &Instance) -> Result<StatsReader> {
    let sql = pg.sql().await?;
    sql.prepare("tanist_vitals", &stats_query(pg.differences())).await?;
    Ok(StatsReader(sql))
}

/// The total size of all databases. Uses a new connection, because the query may be slow.
pub async fn database_bytes(pg: &Instance) -> Result<u64> {
    let rows = pg.sql().await?.rows_within("compute the size of all databases", SIZE, SIZE_LIMIT).await?;
    rows.first()
        .and_then(|row| read(row, "bytes"))
        .ok_or_else(|| Error::BadAnswer("the database size query returned no value".to_string()))
}

impl StatsReader {
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Returns the JSON of `api::node_stats::ServerStats`. After an error, open a new reader.
    pub async fn read(&self) -> Result<String> {
        let rows = self.0.rows("read statistics", "EXECUTE tanist_vitals").await?;
        let json = rows.first().and_then(|row| text(row, "vitals")).map(ToString::to_string);
        json.ok_or_else(|| Error::BadAnswer("the statistics query returned no value".to_string()))
    }
}

#[must_use]
pub fn stats_query(features: &VersionFeatures) -> String {
    let wal_status = if features.wal_limits { "coalesce(s.wal_status, '')" } else { "''" };
    let checksum_failure = if features.major >= 12 { CHECKSUM_FAILURE } else { "NULL" };
    STATS_QUERY.replace("{wal_status}", wal_status).replace("{checksum_failure}", checksum_failure)
}
