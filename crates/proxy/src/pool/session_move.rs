//! Replaces the connection of a listener or lock holder with one to the next primary, during a switchover.
//!
//! | When | Old connection | New connection |
//! |---|---|---|
//! | clients are held | is marked; its state is read | takes the locks; is marked if it will listen |
//! | the primary is quiesced | receives the last notifications; is unmarked | |
//! | the target is promoted | | listens; checks that nothing was missed; is unmarked |
//! | the new term is open | | goes to the client |
//!
//! In a major upgrade, the new connection can be opened only after the restart. It takes the locks and is marked
//! while the agent delays the promotion.
//!
//! The agents wait for the marks, and [`route::movable`] has the queries.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use route::movable::{self, MovableState};
use tokio::time::{sleep, timeout};

use super::Pool;
use super::context::PoolContext;
use super::load::LoadGuard;
use super::pooled::PooledServer;
use super::warm;
use crate::topology::routing::Routing;

/// The interval between checks for a free login permit.
const LOGIN_POLL: Duration = Duration::from_millis(5);
/// The interval between attempts to log in to a server that is starting.
const RESTART_POLL: Duration = Duration::from_millis(20);
const OTHER_PRIMARY: &str = "another server was promoted";

pub struct SessionMove {
    pub ctx: Rc<PoolContext>,
    pub old: Box<PooledServer>,
    pub target: Rc<str>,
    /// Whether the target is the old connection's server, after a restart.
    pub restarts: bool,
    /// Set once the primary need not wait for this session any longer.
    pub is_prepared: Rc<Cell<bool>>,
}

/// A session that is ready for the old primary's shutdown.
struct Departure {
    /// The connection that holds the session's locks, unless the target must be restarted first.
    new: Option<Box<PooledServer>>,
    state: MovableState,
    /// The old primary's last transaction snapshot.
    snapshot: String,
}

impl SessionMove {
    /// Moves the session, and returns the client's connection with any undelivered notifications. The old
    /// connection is returned if the session could not be moved or the switchover was canceled. After an
    /// error, the client must be disconnected.
    pub async fn run(mut self) -> (Box<PooledServer>, io::Result<()>) {
        self.old.notifications = Some(Vec::new());
        let (ctx, term) = (self.ctx.clone(), self.old.backend.term);
        let (source, target) = (self.old.address.clone(), self.target.clone());
        let is_overtaken = |routing: &Routing| {
            let primary = routing.primary.as_ref().or(routing.elected.as_ref());
            let expected = if routing.term == term { &source } else { &target };
            routing.term > term + 1 || primary.is_some_and(|primary| primary != expected)
        };
        let result = tokio::select! {
            biased;
            () = until(&ctx, is_overtaken) => Err(io::Error::other(OTHER_PRIMARY)),
            result = timeout(ctx.config.hold.timeout, self.steps()) => result.unwrap_or_else(|late| Err(late.into())),
        };
        match result {
            Ok(Some(new)) => (self.adopt(new), Ok(())),
            other => (self.old, other.map(drop)),
        }
    }

    async fn steps(&mut self) -> io::Result<Option<Box<PooledServer>>> {
        let (ctx, term) = (self.ctx.clone(), self.old.backend.term);
        // Stop waiting for an unreachable former primary when its term ends, because the session's locks end
        // with it.
        let left = tokio::select! {
            biased;
            left = self.leave() => left?,
            () = until(&ctx, |routing| routing.term != term) => return Err(io::Error::other("the primary did not answer in time")),
        };
        let Some(Departure { mut new, state, snapshot }) = left else { return Ok(None) };
        let is_resumed = |routing: &Routing| routing.primary.is_some() && !routing.holding;
        let decided = until(&ctx, |routing| routing.term != term || is_resumed(routing));
        match &mut new {
            Some(new) => while_open(new, decided).await?,
            None => decided.await,
        }
        if ctx.routing.borrow().term == term {
            return Ok(None);
        }
        let (mut new, snapshot) = match new {
            Some(new) => (new, snapshot),
            None => self.reconnect(&state, &snapshot).await?,
        };
        if state.listens() {
            warm::wait_for_promotion(&mut new).await?;
            let encoding = self.old.backend.reported.get("client_encoding").map_or("UTF8", String::as_str);
            new.query(&state.listen_query(encoding)).await?;
            new.backend.settings = encoding_only(encoding);
            let query = movable::nothing_committed_query(&snapshot);
            require(&mut new, &query, "a transaction committed while it was not listening").await?;
            new.query(&movable::mark_query(false)).await?;
        } else if self.restarts {
            warm::wait_for_promotion(&mut new).await?;
            new.query(&movable::mark_query(false)).await?;
        }
        while_open(&mut new, until(&ctx, |routing| routing.primary.is_some())).await?;
        warm::wait_for_promotion(&mut new).await?;
        Ok(Some(new))
    }

    /// Takes the session's locks on the restarted server before its promotion. Also returns a snapshot from there,
    /// because the commits of `pg_upgrade` follow the snapshot `left_at`.
    async fn reconnect(
        &self,
        state: &MovableState,
        left_at: &str,
    ) -> io::Result<(Box<PooledServer>, String)> {
        let invited = async {
            loop {
                if let Ok(mut new) = log_in(&self.ctx, &self.old.slot.pool, &self.target).await {
                    while let Ok(rows) = new.query(&movable::is_awaited_query(left_at)).await {
                        if movable::all_true(&rows) {
                            return new;
                        }
                        sleep(LOGIN_POLL).await;
                    }
                }
                sleep(RESTART_POLL).await;
            }
        };
        let mut new = tokio::select! {
            new = invited => new,
            () = until(&self.ctx, |routing| routing.primary.is_some()) => {
                return Err(io::Error::other("the restarted server did not wait for it"));
            }
        };
        let snapshot = snapshot_of(&mut new).await?;
        require(&mut new, &state.lock_query(), "another session took its lock, or it was too late").await?;
        new.query(&movable::mark_query(true)).await?;
        Ok((new, snapshot))
    }

    /// Runs the steps that precede the primary's shutdown. Returns `None` if the session stays.
    async fn leave(&mut self) -> io::Result<Option<Departure>> {
        let Self { ctx, old, target, restarts, is_prepared } = self;
        let rows = super::login_check::query(old, &MovableState::list_query()).await?;
        let Some(state) = rows.and_then(|rows| MovableState::from_rows(&rows)) else { return Ok(None) };
        let marked = super::login_check::query(old, &movable::mark_query(true)).await?;
        if !marked.is_some_and(|rows| movable::all_true(&rows)) {
            return Ok(None);
        }
        let counts = old.query(&state.count_query()).await?;
        let state = state.with_counts(&counts).ok_or(io::ErrorKind::InvalidData)?;
        let pool = old.slot.pool.clone();
        let prepare = async {
            let mut new = if *restarts { None } else { Some(log_in(ctx, &pool, target).await?) };
            if let Some(new) = &mut new {
                require(new, &state.lock_query(), "a session on the target holds the same lock").await?;
                if state.listens() {
                    new.query(&movable::mark_query(true)).await?;
                }
            }
            is_prepared.set(true);
            until(ctx, |routing| routing.handover.as_ref().is_some_and(|handover| handover.quiesced)).await;
            Ok(new)
        };
        let prepared: io::Result<_> = tokio::select! {
            prepared = while_open(old, prepare) => prepared?,
            () = until(ctx, |routing| routing.handover.as_ref().is_none_or(|now| *now.target != **target)) => {
                Err(io::Error::other("the switchover did not wait for it, or was canceled"))
            }
        };
        let Ok(new) = prepared.inspect_err(|why| tracing::warn!(%why, "TAN0849: could not move a session"))
        else {
            return old.query(&movable::mark_query(false)).await.map(|_| None);
        };
        // A reply also confirms that the session held its locks until the other clients had left the primary.
        let snapshot = snapshot_of(old).await?;
        // Send an empty query to collect pending notifications, which the server sends before it reads
        // another query.
        old.query("").await?;
        // Ignore errors, because the primary may shut down before it replies.
        let _ = old.query(&movable::mark_query(false)).await;
        Ok(Some(Departure { new, state, snapshot }))
    }

    /// Transfers the old connection's pool slot, notifications and pin time to the new one.
    fn adopt(mut self, mut new: Box<PooledServer>) -> Box<PooledServer> {
        if let Some(mut permit) = self.old.slot.shared.take() {
            if let Some(grant) = &mut permit.grant {
                grant.move_to(&new.slot.pool.key.user, &new.slot.pool.key.database, &new.address);
            }
            new.slot.count(permit);
        }
        new.notifications =
            self.old.notifications.take().zip(new.notifications.take()).map(|(a, b)| [a, b].concat());
        if self.old.backend.has_login_trigger {
            // The trigger may have skipped its work on the standby.
            new.backend.base = self.old.backend.base.take();
            // No client has these settings, so the session applies its own and the base again.
            new.backend.settings = encoding_only("");
            new.info.close_needed.set(true);
        }
        new.info.pinned_since.set(self.old.info.pinned_since.get());
        (new.backend.term, new.was_primary, new.in_use) =
            (self.old.backend.term + 1, true, Some(LoadGuard::of(&new.load)));
        new
    }
}

async fn log_in(ctx: &Rc<PoolContext>, pool: &Rc<Pool>, target: &Rc<str>) -> io::Result<Box<PooledServer>> {
    while !ctx.may_log_in() {
        sleep(LOGIN_POLL).await;
    }
    let (_permit, generation) = (ctx.log_in(), pool.share.access.generation());
    let opened = warm::open_uncounted(ctx, pool, target, generation).await;
    let mut new = opened.map_err(|e| io::Error::other(e.message))?;
    (new.notifications, new.backend.settings) = (Some(Vec::new()), encoding_only("UTF8"));
    Ok(new)
}

async fn snapshot_of(server: &mut PooledServer) -> io::Result<String> {
    let rows = server.query(&movable::snapshot_query()).await?;
    Ok(rows.into_iter().flatten().flatten().next().ok_or(io::ErrorKind::InvalidData)?)
}

/// Waits until the routing table satisfies the predicate. Registers no waker, because every routing change
/// wakes the client's task.
async fn until(ctx: &PoolContext, holds: impl Fn(&Routing) -> bool) {
    use std::task::Poll::{Pending, Ready};
    std::future::poll_fn(|_| if holds(&ctx.routing.borrow()) { Ready(()) } else { Pending }).await;
}

async fn while_open<T>(server: &mut PooledServer, work: impl Future<Output = T>) -> io::Result<T> {
    tokio::select! {
        () = server.closed() => Err(io::Error::other("its server connection was lost")),
        done = work => Ok(done),
    }
}

async fn require(server: &mut PooledServer, query: &str, otherwise: &'static str) -> io::Result<()> {
    if movable::all_true(&server.query(query).await?) { Ok(()) } else { Err(io::Error::other(otherwise)) }
}

fn encoding_only(encoding: &str) -> Arc<route::Settings> {
    Arc::new([("client_encoding".to_string(), encoding.to_string())].into())
}
