//! Detects a primary that answers queries but cannot commit, because a stopped process holds a WAL lock.

use guard::tree;

use crate::sql::{SqlConnection, read};

/// PostgreSQL does not show who holds a lightweight lock. A process that is queued for one may be the next holder.
/// The agent itself stops the archiver during a switchover.
const POSSIBLE_HOLDERS: &str = "SELECT pid FROM pg_stat_activity \
    WHERE (wait_event_type IS NULL OR wait_event_type IN ('IO', 'LWLock') OR wait_event = 'CommitDelay') \
    AND backend_type <> 'archiver'";

/// Whether a signal or a debugger has stopped a process that may hold a WAL lock. A slow disk never counts.
pub(super) async fn is_holder_stopped(sql: &SqlConnection) -> bool {
    let rows = sql.rows("list its active processes", POSSIBLE_HOLDERS).await.unwrap_or_default();
    rows.iter().filter_map(|row| read(row, "pid")).any(|pid| matches!(tree::state_of(pid), Some('T' | 't')))
}
