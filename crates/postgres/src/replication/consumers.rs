//! The consumers of logical slots, for whose confirmation a shutdown waits (`WalSndDone` in walsender.c).

use std::time::{Duration, Instant};

use cluster::MemberId;
use guard::activity::title;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::sleep;

use crate::error::Result;
use crate::instance::{Instance, poll_since};
use crate::sql::{read, text};

/// How long a consumer may take to confirm a change. By default, `pg_recvlogical` flushes and reports every 10 s.
pub const CONFIRMATION_LIMIT: Duration = Duration::from_secs(25);
const POLL: Duration = Duration::from_millis(200);
const SIGNALS_MAX: usize = 40;
const SIGNAL_INTERVAL: Duration = Duration::from_millis(25);
const ACTIVE: &str = "FROM pg_replication_slots WHERE slot_type = 'logical' AND active AND NOT temporary";

/// How promptly the connected consumers confirm a commit.
#[derive(Default)]
pub struct Confirmations {
    /// The time that the slowest one took, up to `CONFIRMATION_LIMIT`.
    pub delay: Duration,
    /// The slots whose consumers exceeded that limit.
    pub slow_slots: Vec<String>,
}

pub async fn measure(pg: &Instance) -> Result<Confirmations> {
    let mut found = Confirmations::default();
    let sql = pg.sql().await?;
    if sql.column("list its logical slots", &format!("SELECT slot_name {ACTIVE}")).await?.is_empty() {
        return Ok(found);
    }
    // A periodic confirmation can fall into the first round by chance. The second then measures a whole period.
    for _ in 0..2 {
        let lsn =
            sql.value("commit a transaction", "SELECT pg_current_wal_insert_lsn(), txid_current()").await?;
        let behind = format!("SELECT slot_name {ACTIVE} AND coalesce(confirmed_flush_lsn <= '{lsn}', true)");
        let began = Instant::now();
        loop {
            found.slow_slots = sql.column("list its logical slots", &behind).await?;
            found.delay = found.delay.max(began.elapsed());
            if found.slow_slots.is_empty() {
                break;
            }
            if began.elapsed() > CONFIRMATION_LIMIT {
                return Ok(found);
            }
            sleep(POLL).await;
        }
    }
    Ok(found)
}

/// The walsenders that a planned shutdown must attend to.
#[derive(Default)]
pub(crate) struct Walsenders {
    logical: Vec<i32>,
    /// The logical ones whose slots are not temporary.
    persistent: Vec<i32>,
    /// Those of the standbys that take over.
    pub of_successors: Vec<i32>,
}

impl Walsenders {
    pub async fn find(pg: &Instance, successors: &[MemberId]) -> Result<Self> {
        let query = "SELECT active_pid, temporary, slot_type, slot_name FROM pg_replication_slots";
        let mut senders = Self::default();
        for row in pg.shared_sql().await?.rows("list its slots", query).await? {
            let Some(pid) = read(&row, "active_pid") else { continue };
            if text(&row, "slot_type") == Some("logical") {
                senders.logical.push(pid);
                if text(&row, "temporary") == Some("f") {
                    senders.persistent.push(pid);
                }
            } else if successors.iter().any(|member| text(&row, "slot_name") == Some(&member.slot_name())) {
                senders.of_successors.push(pid);
            }
        }
        Ok(senders)
    }

    /// Ends the logical ones that are left after `patience`, so that the shutdown can write its checkpoint.
    pub async fn end_logical_after(&self, patience: Duration) {
        let began = Instant::now();
        while began.elapsed() < patience && self.persistent.iter().any(is_walsender) {
            poll_since(began).await;
        }
        for pid in self.logical.iter().copied().filter(is_walsender) {
            tracing::warn!(pid, "disconnecting a logical replication client that delays the shutdown");
        }
        // If the socket is full, a walsender blocks again while it reports its termination. Another signal ends that
        // (`ProcessClientWriteInterrupt` in postgres.c).
        for _ in 0..SIGNALS_MAX {
            let left = self.logical.iter().copied().filter(is_walsender);
            if left.flat_map(|pid| kill(Pid::from_raw(pid), Signal::SIGTERM)).count() == 0 {
                return;
            }
            sleep(SIGNAL_INTERVAL).await;
        }
    }
}

pub(crate) fn is_walsender(pid: &i32) -> bool {
    title(*pid).is_some_and(|title| title.contains("walsender"))
}
