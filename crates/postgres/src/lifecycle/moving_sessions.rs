//! Gives the proxies time in a switchover to move sessions that use `LISTEN` or hold locks to the new
//! primary.
//!
//! A proxy marks such a session with a shared advisory lock. It completes a move only if the primary was
//! quiesced, so a failure or a timeout here only disconnects that client, and never stops the switchover.
//!
//! In a major upgrade, the new server does not exist yet when the sessions leave the old one. It therefore waits
//! for them before its promotion.

use std::time::{Duration, Instant};

use cluster::Term;
use cluster::state::Switchover;
use tokio::time::{sleep, timeout};
use wal::control_file::ControlFile;

use super::start_stop::{Lifecycle, MovingSessions};
use crate::error::Result;
use crate::instance::POLL;

/// How long to wait without any session finishing. `WAIT_LIMIT` caps the total wait.
const STALL_LIMIT: Duration = Duration::from_millis(500);
const WAIT_LIMIT: Duration = Duration::from_secs(2);
/// Replace the two limits while a restarted server waits for the sessions, each of which must log in.
const RETURN_STALL_LIMIT: Duration = Duration::from_secs(2);
const RETURN_LIMIT: Duration = Duration::from_secs(5);
const OLDEST_XID: &str = "SELECT txid_snapshot_xmin(txid_current_snapshot()) % 4294967296";

impl Lifecycle {
    /// If proxies are moving sessions to the next primary, terminates all other clients.
    ///
    /// During the shutdown, those clients could otherwise acquire a moving session's lock, or notify a
    /// listener that has exited. A client that reconnects afterward cannot get the lock, because the
    /// postmaster signals the newest backend first (`SignalChildren`).
    pub async fn quiesce_for_moving_sessions(&self) -> Option<MovingSessions> {
        let marked = marked_sessions();
        let others = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
             WHERE backend_type IN ('client backend', 'autovacuum worker') AND pid NOT IN ({marked}) \
             AND NOT (application_name = 'tanist' AND client_addr IS NULL)"
        );
        let quiesce = async {
            let sql = self.pg.shared_sql().await?;
            let count = sql.rows("list moving sessions", &marked).await?.len();
            if count == 0 || !self.await_no_rows(&others, STALL_LIMIT).await? {
                return Result::Ok(None);
            }
            // In older versions, a backend that is terminated directly after its commit does not wake the listeners.
            sql.rows("wake the listeners", "NOTIFY tanist").await?;
            let oldest_xid = sql.value("report its oldest transaction", OLDEST_XID).await?.parse().ok();
            Ok(oldest_xid.map(|oldest_xid| MovingSessions { count, oldest_xid }))
        };
        timeout(WAIT_LIMIT, quiesce).await.ok()?.ok()?
    }

    /// After a clean shutdown, lets the sessions return before a promotion in `term`, unless they may have missed a
    /// transaction.
    pub fn expect_return(&self, sessions: MovingSessions, term: Term) {
        let control = ControlFile::read(&self.pg.site.dir.pgdata());
        if control.is_ok_and(|control| control.next_xid == sessions.oldest_xid) {
            *self.returning_sessions.lock() = Some((term, sessions));
        } else {
            tracing::warn!("not moving sessions, because a transaction wrote directly before the shutdown");
        }
    }

    /// Before a promotion in `term`, waits until the expected sessions hold their locks again. Returns whether any
    /// were expected. `waiting` is called before the wait.
    pub async fn await_return(&self, term: Term, waiting: impl FnOnce()) -> bool {
        let expected = self.returning_sessions.lock().take().filter(|(expected_in, _)| *expected_in == term);
        let Some((_, MovingSessions { count, oldest_xid })) = expected else { return false };
        waiting();
        let returned = async {
            let (sql, keys) =
                (self.pg.sql().await?, (Switchover::AWAIT_LOCK_CLASS, oldest_xid.cast_signed()));
            sql.rows("take an advisory lock", &format!("SELECT pg_try_advisory_lock_shared{keys:?}")).await?;
            let missing =
                format!("SELECT generate_series(count(*) + 1, {count}) FROM ({}) s", marked_sessions());
            self.await_no_rows(&missing, RETURN_STALL_LIMIT).await
        };
        if !matches!(timeout(RETURN_LIMIT, returned).await, Ok(Ok(true))) {
            tracing::warn!("promoting the server although not all moving sessions have returned");
        }
        true
    }

    /// Waits until the proxies have released the advisory locks that mark sessions being moved.
    pub async fn await_moving_sessions(&self) {
        if !matches!(
            timeout(WAIT_LIMIT, self.await_no_rows(&marked_sessions(), STALL_LIMIT)).await,
            Ok(Ok(true))
        ) {
            tracing::warn!("continuing the switchover without confirmation that all sessions were moved");
        }
    }

    /// Repeats a query until it returns no rows. Returns false if the row count stops falling for
    /// `stall_limit`.
    async fn await_no_rows(&self, query: &str, stall_limit: Duration) -> Result<bool> {
        let (sql, mut fewest, mut advanced) = (self.pg.shared_sql().await?, usize::MAX, Instant::now());
        while advanced.elapsed() < stall_limit {
            match sql.rows("list sessions", query).await?.len() {
                0 => return Ok(true),
                count if count < fewest => (fewest, advanced) = (count, Instant::now()),
                _ => {}
            }
            sleep(POLL).await;
        }
        Ok(false)
    }
}

fn marked_sessions() -> String {
    let (class, object) = Switchover::MOVE_LOCK;
    format!(
        "SELECT pid FROM pg_lock_status() WHERE locktype = 'advisory' AND classid = {class} AND objid = {object} \
         AND objsubid = 2 AND pid IS NOT NULL"
    )
}
