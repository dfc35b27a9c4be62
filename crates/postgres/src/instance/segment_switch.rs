//! Begins a new WAL segment before a switchover.
//!
//! A standby that follows a new primary receives the current segment from its beginning twice, on the old timeline
//! and on the new one, while commits wait. A switch sends the unused rest once instead, before clients are held.

use std::time::{Duration, Instant};

use super::poll_since;
use crate::error::Result;
use crate::sql::SqlConnection;

const WHAT: &str = "switch to a new WAL segment";
/// Switches only if that sends less in total. A server that archives its WAL switches at shutdown anyway.
const SWITCH: &str = "SELECT pg_switch_wal() FROM pg_settings WHERE name = 'wal_segment_size'
    AND CASE WHEN pg_is_in_recovery() OR current_setting('archive_mode') <> 'off' THEN false
        ELSE (pg_current_wal_lsn() - '0/0') % setting::int8 > setting::int8 / 3 END";
/// The longest wait for the synchronous standbys to receive the rest of the old segment.
const SEND_LIMIT: Duration = Duration::from_secs(1);

pub(super) async fn run(sql: &SqlConnection) -> Result<()> {
    if sql.column(WHAT, SWITCH).await?.is_empty() {
        return Ok(());
    }
    let end = sql.value(WHAT, "SELECT pg_current_wal_lsn()").await?;
    let behind =
        format!("SELECT pid FROM pg_stat_replication WHERE sync_state <> 'async' AND flush_lsn < '{end}'");
    let began = Instant::now();
    while began.elapsed() < SEND_LIMIT && !sql.column(WHAT, &behind).await?.is_empty() {
        poll_since(began).await;
    }
    Ok(())
}
