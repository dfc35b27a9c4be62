//! The queries that move a session's LISTEN channels and advisory locks to the next primary in a switchover.
//!
//! Locks are taken on the target while it is still a standby, so no client of the new primary can get them
//! first. A standby refuses LISTEN, so channels are restored after the promotion.
//!
//! Every NOTIFY gets a transaction ID. The session has therefore missed no notification if no transaction
//! committed between its last query on the old primary and its LISTEN on the new one.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cluster::state::Switchover;

use crate::functions::PREAMBLE;
use crate::settings::{OWN_TRANSACTION, decode, literal};

/// A session with more channels and locks than this is not moved.
const OBJECTS_MAX: usize = 10_000;

/// The rows of a query result, as text.
pub type Rows = [Vec<Option<String>>];

/// The LISTEN channels and advisory locks of one session.
#[derive(Debug, Default)]
pub struct MovableState {
    channels: Vec<String>,
    locks: Vec<AdvisoryLock>,
}

#[derive(Debug)]
struct AdvisoryLock {
    /// The SQL text to append to `pg_advisory_lock` to take this lock, such as `_shared('1'::int8)`.
    call: String,
    /// How many times the session has acquired the lock, and so must release it.
    count: u64,
}

impl MovableState {
    /// A read-only query that lists the session's LISTEN channels and advisory locks.
    #[must_use]
    pub fn list_query() -> String {
        own(&format!(
            "SELECT true, encode(convert_to(name, 'UTF8'), 'escape') FROM pg_listening_channels() name UNION ALL \
             SELECT false, CASE mode WHEN 'ShareLock' THEN '_shared' ELSE '' END || CASE objsubid \
             WHEN 1 THEN format('(%L::int8)', classid::int8 << 32 | objid::int8) \
             ELSE format('(%L::int4, %L::int4)', classid::int4, objid::int4) END \
             FROM pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_backend_pid() LIMIT {OBJECTS_MAX} + 1"
        ))
    }

    /// Reads the result of `list_query`.
    #[must_use]
    pub fn from_rows(rows: &Rows) -> Option<Self> {
        let mut state = Self::default();
        for row in rows {
            match row.as_slice() {
                [Some(is_channel), Some(name)] if is_channel == "t" => {
                    state.channels.push(decode(name.as_bytes())?)
                }
                [_, Some(call)] => state.locks.push(AdvisoryLock { call: call.clone(), count: 0 }),
                _ => return None,
            }
        }
        (rows.len() <= OBJECTS_MAX).then_some(state)
    }

    /// A query that counts how many times each advisory lock was acquired, which `pg_locks` does not show.
    ///
    /// It releases each lock until it is no longer held, then reacquires it the same number of times.
    /// Meanwhile, a transaction-level lock keeps other sessions from taking it. If the query fails, the
    /// session can lose its locks.
    #[must_use]
    pub fn count_query(&self) -> String {
        let count = |AdvisoryLock { call, .. }: &AdvisoryLock| {
            format!(
                "SELECT WHERE pg_advisory_xact_lock{call} IS NULL; \
                 WITH RECURSIVE released (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM released WHERE pg_advisory_unlock{call}) \
                 SELECT count(pg_advisory_lock{call}) FROM generate_series(1, (SELECT max(n) FROM released)); "
            )
        };
        own(&self.locks.iter().map(count).collect::<String>())
    }

    /// Reads the result of `count_query`.
    #[must_use]
    pub fn with_counts(mut self, rows: &Rows) -> Option<Self> {
        for (index, lock) in self.locks.iter_mut().enumerate() {
            lock.count = rows.get(index)?.first()?.as_ref()?.parse().ok()?;
        }
        Some(self)
    }

    /// The query that takes the session's advisory locks on the switchover target, then checks that the
    /// target is still a standby. See [`all_true`].
    #[must_use]
    pub fn lock_query(&self) -> String {
        let take = |AdvisoryLock { call, count }: &AdvisoryLock| {
            format!("SELECT bool_and(pg_try_advisory_lock{call}) FROM generate_series(1, {count}); ")
        };
        let locks: String = self.locks.iter().map(take).collect();
        own(&format!("SET client_encoding = 'UTF8'; {locks}SELECT pg_is_in_recovery()"))
    }

    #[must_use]
    pub fn listens(&self) -> bool {
        !self.channels.is_empty()
    }

    /// The query that restores the LISTEN channels, to run after `lock_query` and the promotion.
    /// Notifications then arrive in `client_encoding`.
    #[must_use]
    pub fn listen_query(&self, client_encoding: &str) -> String {
        let listen = |name: &String| format!("LISTEN \"{}\"; ", name.replace('"', "\"\""));
        let channels: String = self.channels.iter().map(listen).collect();
        own(&format!("{channels}SET client_encoding = {}", quoted(client_encoding)))
    }
}

/// Takes or releases the advisory lock that tells the agents that a session is being moved. See [`all_true`].
#[must_use]
pub fn mark_query(is_marked: bool) -> String {
    let function = if is_marked { "pg_try_advisory_lock_shared" } else { "pg_advisory_unlock_shared" };
    own(&format!("SELECT {function}{:?}", Switchover::MOVE_LOCK))
}

/// Checks that the agent waits for moving sessions on its restarted server, and that the old server ran no
/// transaction after `snapshot`. See [`all_true`].
#[must_use]
pub fn is_awaited_query(snapshot: &str) -> String {
    let (class, then) = (Switchover::AWAIT_LOCK_CLASS, quoted(snapshot));
    own(&format!(
        "SELECT true FROM pg_lock_status() WHERE locktype = 'advisory' AND classid = {class} AND objsubid = 2 \
         AND objid::int8 = txid_snapshot_xmin({then}) % 4294967296"
    ))
}

/// The query for the current transaction snapshot. Its result is passed to [`nothing_committed_query`].
#[must_use]
pub fn snapshot_query() -> String {
    own("SELECT txid_current_snapshot()")
}

/// Checks that no commit has become visible since a snapshot from before the promotion. See [`all_true`].
#[must_use]
pub fn nothing_committed_query(snapshot: &str) -> String {
    let then = quoted(snapshot);
    own(&format!(
        "SELECT NOT EXISTS (SELECT FROM (SELECT txid_snapshot_xip({then}) UNION ALL \
         SELECT generate_series(txid_snapshot_xmax({then}), txid_snapshot_xmax(txid_current_snapshot()) - 1)) later (id) \
         WHERE CASE WHEN txid_visible_in_snapshot(id, txid_current_snapshot()) THEN txid_status(id) = 'committed' END)"
    ))
}

/// Whether `rows` is not empty and every value in it is true.
#[must_use]
pub fn all_true(rows: &Rows) -> bool {
    !rows.is_empty() && rows.iter().flatten().all(|value| value.as_deref() == Some("t"))
}

fn own(query: &str) -> String {
    [OWN_TRANSACTION, PREAMBLE, query].concat()
}

fn quoted(text: &str) -> String {
    let mut bytes = Vec::new();
    literal(&mut bytes, text);
    String::from_utf8_lossy(&bytes).into_owned()
}
