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
use tokio::sync::OwnedRwLockWriteGuard;
use tokio::time::{sleep, timeout};
use wal::control_file::ControlFile;

use super::start_stop::{Lifecycle, MovingSessions};
use crate::error::{Error, Result};
use crate::instance::POLL;

const OLDEST_XID: &str = "SELECT txid_snapshot_xmin(txid_current_snapshot()) % 4294967296";

/// The limits of one wait for sessions.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// How long to wait without any session finishing.
    stall: Duration,
    total: Duration,
}

impl Limits {
    /// For a restarted server, to which each session must log in.
    const RETURN: Self = Self { stall: Duration::from_secs(2), total: Duration::from_secs(5) };

    /// An operator who extends the grace period accepts a longer pause to spare clients, so a busy host gets
    /// more time here too. The three waits of a switchover must still fit the proxies' hold time.
    fn for_grace(grace: Duration) -> Self {
        let stall = (grace / 2).clamp(Duration::from_millis(500), Duration::from_secs(4));
        Self { stall, total: stall.max(Duration::from_secs(2)) }
    }
}

/// The agent's routine work commits nothing until this value is dropped.
#[derive(Debug)]
pub struct CommitPause {
    _lock: OwnedRwLockWriteGuard<()>,
}

impl Lifecycle {
    /// Pauses the agent's routine commits before a promotion. Returns `None` if one is running, because a
    /// promotion must not wait.
    #[must_use]
    pub fn pause_own_commits(&self) -> Option<CommitPause> {
        let lock = self.pg.own_commits.clone().try_write_owned().ok()?;
        Some(CommitPause { _lock: lock })
    }

    /// If proxies are moving sessions to the next primary, terminates all other clients and pauses the
    /// agent's routine commits.
    ///
    /// During the shutdown, those clients could otherwise acquire a moving session's lock, or notify a
    /// listener that has exited. A client that reconnects afterward cannot get the lock, because the
    /// postmaster signals the newest backend first (`SignalChildren`).
    pub async fn quiesce_for_moving_sessions(
        &self,
        grace: Duration,
    ) -> Option<(MovingSessions, CommitPause)> {
        let (marked, limits) = (marked_sessions(), Limits::for_grace(grace));
        let others = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
             WHERE backend_type IN ('client backend', 'autovacuum worker') AND pid NOT IN ({marked}) \
             AND NOT (application_name = 'tanist' AND client_addr IS NULL)"
        );
        let quiesce = async {
            let sql = self.pg.shared_sql().await?;
            let count = sql.rows("list moving sessions", &marked).await?.len();
            if count == 0 {
                return Result::Ok(None);
            }
            let pause = CommitPause { _lock: self.pg.own_commits.clone().write_owned().await };
            self.await_no_rows("end the other clients", &others, limits.stall).await?;
            // In older versions, a backend that is terminated directly after its commit does not wake the listeners.
            sql.rows("wake the listeners", "NOTIFY tanist").await?;
            let oldest_xid = sql.value("report its oldest transaction", OLDEST_XID).await?.parse().ok();
            Ok(oldest_xid.map(|oldest_xid| (MovingSessions { count, oldest_xid }, pause)))
        };
        match within(limits.total, quiesce).await {
            Ok(moving) => moving,
            Err(why) => {
                tracing::warn!(%why, "could not quiesce the primary; any moving sessions will be disconnected");
                None
            }
        }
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
            self.await_no_rows("see the sessions return", &missing, Limits::RETURN.stall).await
        };
        if let Err(why) = within(Limits::RETURN.total, returned).await {
            tracing::warn!(%why, "promoting the server although not all moving sessions have returned");
        }
        true
    }

    /// Waits until the proxies have released the advisory locks that mark sessions being moved.
    pub async fn await_moving_sessions(&self, grace: Duration) {
        let (marked, limits) = (marked_sessions(), Limits::for_grace(grace));
        let moved = self.await_no_rows("release the moving sessions", &marked, limits.stall);
        if let Err(why) = within(limits.total, moved).await {
            tracing::warn!(%why, "continuing the switchover without confirmation that all sessions were moved");
        }
    }

    /// Repeats a query until it returns no rows. Fails if the row count stops falling for `limit`.
    async fn await_no_rows(&self, what: &'static str, query: &str, limit: Duration) -> Result<()> {
        let (sql, began) = (self.pg.shared_sql().await?, Instant::now());
        let (mut fewest, mut advanced) = (usize::MAX, began);
        loop {
            // Only a query that starts after the limit shows a stall, because this agent may be the one that is late.
            let is_overdue = advanced.elapsed() >= limit;
            match sql.rows(what, query).await?.len() {
                0 => break,
                count if count < fewest => (fewest, advanced) = (count, Instant::now()),
                _ if is_overdue => return Err(Error::Hung { what, limit }),
                _ => {}
            }
            sleep(POLL).await;
        }
        if fewest != usize::MAX {
            tracing::info!(ms = began.elapsed().as_millis(), "waited for PostgreSQL to {what}");
        }
        Ok(())
    }
}

async fn within<T>(limit: Duration, wait: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(limit, wait).await.unwrap_or(Err(Error::Hung { what: "let the sessions move", limit }))
}

fn marked_sessions() -> String {
    let (class, object) = Switchover::MOVE_LOCK;
    format!(
        "SELECT pid FROM pg_lock_status() WHERE locktype = 'advisory' AND classid = {class} AND objid = {object} \
         AND objsubid = 2 AND pid IS NOT NULL"
    )
}
