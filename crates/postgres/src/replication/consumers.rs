//! The consumers of logical slots, for whose confirmation a shutdown waits (`WalSndDone` in walsender.c).

use std::time::{Duration, Instant};

use guard::activity::title;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::sleep;

use crate::error::Result;
use crate::instance::{Instance, poll_since};

/// How long a consumer may take to confirm a change. By default, `pg_recvlogical` flushes and reports every 10 s.
pub const CONFIRMATION_LIMIT: Duration = Duration::from_secs(25);
const POLL: Duration = Duration::from_millis(200);
const ACTIVE: &str = "FROM pg_replication_slots WHERE slot_type = 'logical' AND active AND NOT temporary";

/// The slots whose consumers are connected, but take longer than `CONFIRMATION_LIMIT` to confirm a commit.
pub async fn slow_slots(pg: &Instance) -> Result<Vec<String>> {
    let sql = pg.sql().await?;
    if sql.column("list its logical slots", &format!("SELECT slot_name {ACTIVE}")).await?.is_empty() {
        return Ok(Vec::new());
    }
    // A periodic confirmation can fall into the first round by chance. The second then measures a whole period.
    for _ in 0..2 {
        let lsn =
            sql.value("commit a transaction", "SELECT pg_current_wal_insert_lsn(), txid_current()").await?;
        let behind = format!("SELECT slot_name {ACTIVE} AND coalesce(confirmed_flush_lsn <= '{lsn}', true)");
        let began = Instant::now();
        loop {
            let slow = sql.column("list its logical slots", &behind).await?;
            if slow.is_empty() {
                break;
            }
            if began.elapsed() > CONFIRMATION_LIMIT {
                return Ok(slow);
            }
            sleep(POLL).await;
        }
    }
    Ok(Vec::new())
}

/// The walsenders of the logical slots.
#[derive(Default)]
pub(crate) struct LogicalSenders {
    persistent: Vec<i32>,
    all: Vec<i32>,
}

impl LogicalSenders {
    pub async fn find(pg: &Instance) -> Result<Self> {
        let query = "SELECT active_pid, temporary FROM pg_replication_slots WHERE slot_type = 'logical'";
        let mut senders = Self::default();
        for row in pg.shared_sql().await?.rows("list its logical slots", query).await? {
            let Some(pid) = crate::sql::read(&row, "active_pid") else { continue };
            senders.all.push(pid);
            if crate::sql::text(&row, "temporary") == Some("f") {
                senders.persistent.push(pid);
            }
        }
        Ok(senders)
    }

    /// Ends those that are left after `patience`, so that the shutdown can write its checkpoint.
    pub async fn end_after(&self, patience: Duration) {
        let began = Instant::now();
        while began.elapsed() < patience && self.persistent.iter().any(is_walsender) {
            poll_since(began).await;
        }
        for pid in self.all.iter().copied().filter(is_walsender) {
            tracing::warn!(pid, "disconnecting a logical replication client that delays the shutdown");
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
    }
}

pub(crate) fn is_walsender(pid: &i32) -> bool {
    title(*pid).is_some_and(|title| title.contains("walsender"))
}
