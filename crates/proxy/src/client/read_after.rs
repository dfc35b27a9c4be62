//! Readers who must see what was written before: `tanist.read_after`.
//!
//! ```text
//!   writer: COMMIT, SHOW tanist.lsn ▶ 0/16B3748 ─ the application carries it ─▶ reader: SET tanist.read_after
//!   reader's next transaction ▶ a replica ▶ has it replayed so far? ▶ not yet: asked again ▶ late: leader, or 57014
//! ```
//! What is promised: whatever was acknowledged on the leader before the token was asked
//! for is seen, as far as the cluster keeps what it acknowledges. Nothing is promised
//! of two readers, or of what was not acknowledged.
//!
//! Costs one comparison for readers, and a question only for those who have set it.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use route::read_after::{READ_AFTER, position as parse};
use tokio::time::{Instant, sleep, timeout};

use crate::base::control::ClientControl;
use crate::config::target::Target;
use crate::config::types::LateReplicaPolicy;
use crate::pool::Pool;
use crate::pool::context::PoolContext;
use crate::pool::pooled::PooledServer;
use crate::pool::waiter::Waiter;
use crate::server::ConnectError;

/// Shortest and longest time between two questions.
const POLL_INTERVAL_RANGE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));
/// Longest that one answer may take.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// Replay counts as stalled if it has not advanced when the interval between two questions reaches this.
const STALLED_AFTER: Duration = Duration::from_millis(8);
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
const FLUSH: &str =
    "SET LOCAL synchronous_commit = local; SELECT pg_catalog.pg_logical_emit_message(true, 'tanist', '')";

/// The position that a reader has set to `text`, if `server` is not known to have replayed so far.
#[must_use]
pub fn awaited(server: &PooledServer, text: &str) -> Option<u64> {
    // Checked where it was set: what is no position is as good as nothing.
    parse(text).filter(|lsn| !server.led && server.replayed < *lsn)
}

/// Waits until a server has replayed so far; `control` is told when that, or another one, is there.
pub fn begin(
    ctx: &Rc<PoolContext>,
    server: Box<PooledServer>,
    lsn: u64,
    control: &Rc<ClientControl>,
) -> Rc<Waiter> {
    let waiter = Waiter::new(control);
    let (ctx, later) = (ctx.clone(), waiter.clone());
    tokio::task::spawn_local(async move {
        let got = wait(&ctx, server, lsn, &later).await;
        if !later.gone.get() {
            later.give(got);
        } else if let Ok(server) = got {
            Rc::clone(&server.slot.pool).give_back(server);
        }
    });
    waiter
}

/// Waits until a server has replayed so far, or one that leads is there instead.
async fn wait(
    ctx: &Rc<PoolContext>,
    mut server: Box<PooledServer>,
    lsn: u64,
    waiter: &Waiter,
) -> Result<Box<PooledServer>, ConnectError> {
    let limit = ctx.config.pool.read_after_timeout;
    let (end, mut pause) = (Instant::now() + limit, POLL_INTERVAL_RANGE.0);
    let (pool, mut has_flushed) = (server.slot.pool.clone(), false);
    while Instant::now() < end && !waiter.gone.get() {
        match timeout(ANSWER_LIMIT, replayed(&mut server)).await {
            Ok(Ok(now)) => {
                let is_stalled =
                    std::mem::replace(&mut server.replayed, now) == now && pause >= STALLED_AFTER;
                has_flushed = has_flushed || is_stalled && flush_primary(ctx, &pool);
            }
            // It is gone, or leads now and can't tell: any other will do as well.
            Ok(Err(_)) | Err(_) => {
                drop(server);
                server = pool.get().await?;
                if server.led {
                    return Ok(server);
                }
                continue;
            }
        }
        if server.replayed >= lsn {
            return Ok(server);
        }
        sleep(pause).await;
        pause = (pause * 2).min(POLL_INTERVAL_RANGE.1);
    }
    if waiter.gone.get() {
        return Ok(server);
    }
    let so_far = server.replayed;
    let late = ctx.config.pool.read_after_late;
    pool.give_back(server);
    match late {
        LateReplicaPolicy::Leader => pool.sibling(ctx, Target::Primary).get().await,
        LateReplicaPolicy::Fail => {
            let message = format!(
                "the standby did not replay WAL up to {READ_AFTER} = {} within {} ms (replay position: {})",
                shown(lsn),
                limit.as_millis(),
                shown(so_far)
            );
            Err(ConnectError::for_now("57014", message))
        }
    }
}

/// Commits an empty message on the primary, unless that was just done, and returns whether it did.
///
/// While a transaction is writing, the primary's WAL can end within a record. No standby reaches that position before
/// the next commit flushes the rest.
fn flush_primary(ctx: &Rc<PoolContext>, pool: &Rc<Pool>) -> bool {
    if pool.flushed_wal.get().is_some_and(|at| at.elapsed() < FLUSH_INTERVAL) {
        return false;
    }
    pool.flushed_wal.set(Some(Instant::now().into_std()));
    let primary = pool.sibling(ctx, Target::Primary);
    tokio::task::spawn_local(timeout(ANSWER_LIMIT, async move {
        if let Ok(mut server) = primary.get().await
            && server.query(FLUSH).await.is_ok()
        {
            primary.give_back(server);
        }
    }));
    true
}

fn shown(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xFFFF_FFFF)
}

/// Asked of a standby: how far it is, and how its WAL is cut into pages and segments, in bytes.
const QUESTION: &str = "SELECT pg_catalog.pg_last_wal_replay_lsn(), \
    pg_catalog.current_setting('wal_block_size'), \
    pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size'))";

async fn replayed(server: &mut PooledServer) -> io::Result<u64> {
    let row: Vec<_> = server.query(QUESTION).await?.into_iter().flatten().collect();
    let [Some(lsn), Some(page), Some(segment)] = row.as_slice() else {
        return Err(io::Error::other("the server is not a standby"));
    };
    let known = (parse(lsn), page.parse().ok(), segment.parse().ok());
    let (Some(lsn), Some(page), Some(segment)) = known else {
        return Err(io::Error::other("the server returned no valid replay position"));
    };
    Ok(reached(lsn, page, segment))
}

/// What a replay up to the end of a record has reached. Say a record ends with its page: the next one begins behind
/// the header of the next page, and that is what the leader calls its own position, though nothing is between.
fn reached(lsn: u64, page: u64, segment: u64) -> u64 {
    // SizeOfXLogLongPHD and SizeOfXLogShortPHD (xlog_internal.h).
    match (lsn.checked_rem(segment), lsn.checked_rem(page)) {
        (Some(0), _) => lsn.saturating_add(40),
        (_, Some(0)) => lsn.saturating_add(24),
        (_, _) => lsn,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_written_as_postgresql_does() {
        assert_eq!(shown(0x1A << 32 | 0xB), "1A/B");
    }

    #[test]
    fn the_end_of_a_page_is_the_beginning_of_the_next() {
        for (lsn, is) in [(0x2000, 0x2018), (0x2008, 0x2008), (0x0100_0000, 0x0100_0028), (0x1FFF, 0x1FFF)] {
            assert_eq!(reached(lsn, 8192, 16 << 20), is);
        }
        assert_eq!(reached(8192, 0, 0), 8192);
    }
}
