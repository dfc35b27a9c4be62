//! Runs the queries for WAL positions that [`route::reader`] asks for.
//!
//! A thread has one connection to each server for them. It is outside the pools, so that a full pool delays no query,
//! and has the role and database of the pool that needed it first.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use route::read_after::position as parse_lsn;
use route::reader::Position;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;
use super::position_waits::Task;
use super::warm::open_uncounted;
use crate::base::stats::count;
use crate::server::credential::now;

/// A connection is closed once its pool has not needed it for this long. DROP DATABASE waits for 5 s.
const IDLE_LIMIT: Duration = Duration::from_secs(3);
const REPLY_LIMIT: Duration = Duration::from_secs(2);
/// After a failure, queries fail without a login for this long.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The pause between queries to a standby that does not advance doubles from the first value to the second.
const PAUSES: (Duration, Duration) = (Duration::from_micros(250), Duration::from_millis(16));
const FLUSH_INTERVAL: Duration = Duration::from_millis(50);

/// Overrides the role's settings, and returns the sizes of a WAL page and a segment in bytes.
const SET_UP: &str = "SET default_transaction_isolation = 'read committed'; SET statement_timeout = 0; \
    SET synchronous_commit = local; SET search_path = pg_catalog; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
    SELECT current_setting('wal_block_size'), pg_size_bytes(current_setting('wal_segment_size'))";
/// In each pair, the lower position must be read first.
const POSITION: &str = "SELECT CASE WHEN pg_is_in_recovery() \
    THEN concat_ws(' ', 'standby', pg_last_wal_replay_lsn(), coalesce(pg_last_wal_receive_lsn(), '0/0')) \
    ELSE concat_ws(' ', 'primary', pg_current_wal_flush_lsn(), pg_current_wal_insert_lsn()) END";
/// The WAL of an open transaction reaches the standbys only with the next commit that writes WAL itself.
const FLUSH: &str = "SELECT pg_logical_emit_message(true, 'tanist', '')";

impl Pool {
    /// Starts the queries that one of this pool's readers has asked for.
    pub fn query_positions(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        let (known, routing) = (ctx.positions.known.borrow(), ctx.routing.borrow());
        let mut tasks = ctx.positions.tasks.borrow_mut();
        for task in tasks.values().filter(|task| Rc::ptr_eq(&task.pool, self)) {
            task.needed_at.set(ctx.now.get());
        }
        let flushes = routing.primary.as_ref().filter(|_| known.needs_flush());
        for address in known.wanted().chain(flushes) {
            let start = || {
                let task =
                    Rc::new(Task { pool: self.clone(), needed_at: ctx.now.clone(), has_work: Notify::new() });
                tokio::task::spawn_local(run(ctx.clone(), address.clone(), task.clone()));
                task
            };
            tasks.entry(address.clone()).or_insert_with(start).has_work.notify_one();
        }
    }
}

async fn run(ctx: Rc<PoolContext>, address: Rc<str>, task: Rc<Task>) {
    let queries = &ctx.positions;
    let mut link = Link { ctx: ctx.clone(), pool: task.pool.clone(), address, open: None, failed_at: None };
    let mut pause = Duration::ZERO;
    let mut flushed_at: Option<Instant> = None;
    // After a failure, the next attempt may be made with another pool's role.
    while task.needed_at.get().elapsed() < IDLE_LIMIT
        && link.failed_at.is_none_or(|at| at.elapsed() < RETRY_AFTER)
    {
        let is_primary = ctx.routing.borrow().primary.as_ref() == Some(&link.address);
        let needs_flush = is_primary && queries.known.borrow().needs_flush();
        // A commit on a quiesced primary would disconnect the listeners that are being moved.
        let is_quiesced = ctx.routing.borrow().handover.as_ref().is_some_and(|handover| handover.quiesced);
        if needs_flush && !is_quiesced && flushed_at.is_none_or(|at| at.elapsed() >= FLUSH_INTERVAL) {
            queries.known.borrow_mut().begin_flush();
            flushed_at = Some(Instant::now());
            link.query(FLUSH).await;
        }
        if !queries.known.borrow_mut().begin_query(&link.address) {
            let idle_since = Instant::now();
            let has_timer = needs_flush || link.failed_at.is_some();
            let _ =
                timeout(if has_timer { FLUSH_INTERVAL } else { IDLE_LIMIT / 3 }, task.has_work.notified())
                    .await;
            if idle_since.elapsed() > PAUSES.1 {
                pause = Duration::ZERO;
            }
            continue;
        }
        if pause > PAUSES.0 {
            sleep(pause).await;
        }
        count(&queries.queries);
        let position = link.position().await;
        let is_same = queries.known.borrow_mut().end_query(&link.address, position, now());
        let is_stalled = is_same && position.is_none_or(|position| !position.is_primary);
        pause = if is_stalled { (pause * 2).clamp(PAUSES.0, PAUSES.1) } else { Duration::ZERO };
        queries.wake_readers();
    }
    queries.tasks.borrow_mut().remove(&link.address);
    // Readers of other pools start another task.
    queries.wake_readers();
}

/// A connection that is opened when it is needed.
struct Link {
    ctx: Rc<PoolContext>,
    pool: Rc<Pool>,
    address: Rc<str>,
    open: Option<(Box<PooledServer>, WalSizes)>,
    failed_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct WalSizes {
    page: u64,
    segment: u64,
}

impl Link {
    async fn position(&mut self) -> Option<Position> {
        let answer = self.query(POSITION).await?;
        let (server, sizes) = self.open.as_ref()?;
        let mut words = answer.split(' ');
        let role = words.next()?;
        let mut next_lsn = || parse_lsn(words.next()?).map(|lsn| sizes.skip_header(lsn));
        let build = if role == "primary" { Position::of_primary } else { Position::of_standby };
        Some(build(server.backend.instance, next_lsn()?, next_lsn()?))
    }

    /// Returns the first value of the result.
    async fn query(&mut self, text: &str) -> Option<String> {
        self.open.take_if(|(server, _)| !server.is_alive() || self.pool.is_unwanted(server));
        if self.failed_at.is_some() {
            return None;
        }
        let answer = timeout(REPLY_LIMIT, self.try_query(text)).await;
        match answer.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(value) => value,
            Err(why) => {
                tracing::debug!(address = %self.address, %why, "could not query a WAL position");
                (self.open, self.failed_at) = (None, Some(Instant::now()));
                None
            }
        }
    }

    async fn try_query(&mut self, text: &str) -> io::Result<Option<String>> {
        let (server, _) = match &mut self.open {
            Some(open) => open,
            closed @ None => closed.insert(connect(&self.ctx, &self.pool, &self.address).await?),
        };
        Ok(server.query(text).await?.into_iter().flatten().flatten().next())
    }
}

async fn connect(
    ctx: &Rc<PoolContext>,
    pool: &Rc<Pool>,
    address: &Rc<str>,
) -> io::Result<(Box<PooledServer>, WalSizes)> {
    let opened = open_uncounted(ctx, pool, address, pool.share.access.generation()).await;
    let mut server = opened.map_err(|error| io::Error::other(error.message))?;
    let row = server.query(SET_UP).await?.into_iter().flatten().flatten();
    let numbers: Vec<u64> = row.flat_map(|value| value.parse()).collect();
    let &[page, segment] = numbers.as_slice() else { return Err(io::ErrorKind::InvalidData.into()) };
    Ok((server, WalSizes { page, segment }))
}

impl WalSizes {
    /// Advances a position past a page header. If a record ends exactly at a page boundary, the primary reports the
    /// position after the next header, although no WAL lies in between.
    fn skip_header(self, lsn: u64) -> u64 {
        // SizeOfXLogLongPHD and SizeOfXLogShortPHD (xlog_internal.h).
        match (lsn.checked_rem(self.segment), lsn.checked_rem(self.page)) {
            (Some(0), _) => lsn.saturating_add(40),
            (_, Some(0)) => lsn.saturating_add(24),
            (_, _) => lsn,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_skips_the_page_header() {
        for (lsn, is) in [(0x2000, 0x2018), (0x2008, 0x2008), (0x0100_0000, 0x0100_0028), (0x1FFF, 0x1FFF)] {
            assert_eq!(WalSizes { page: 8192, segment: 16 << 20 }.skip_header(lsn), is);
        }
        assert_eq!(WalSizes { page: 0, segment: 0 }.skip_header(8192), 8192);
    }
}
