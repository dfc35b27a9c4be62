//! Warm connections, which read-write pools open to standbys in advance of a failover.
//!
//! A pool with clients keeps `pool.warm` connections to each standby. After a promotion, one query confirms
//! that recovery has ended, and the first transactions need no login. Warm connections do not count toward
//! the pool's size, and their logins have the lowest priority.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use route::PoolingMode;
use route::scheduler::Scope;
use tokio::time::{sleep, timeout};

use super::context::{PoolContext, WarmCounts};
use super::idle::ServerList;
use super::pooled::{PoolSlot, PooledServer};
use super::slow_start::{DURATION_MAX, HEAD_START_MAX};
use super::{Pool, login_check, open};
use crate::config::target::Target;
use crate::server::login::unreachable_at;
use crate::server::{ConnectError, connect_query, credential};

/// The maximum number of warm connections from one thread to one standby.
const WARM_MAX: usize = 128;
/// A warm connection is kept only if the standby's connection usage is then at most this. The rest is left for
/// readers, and for the growth of busy pools after a promotion.
const USAGE_PERCENT_MAX: i64 = 100 * 2 / 3;
/// The delay before retrying a standby that had no room. It is long, because every pool tries.
const FULL_RETRY: Duration = Duration::from_secs(300);
/// The delay before retrying a standby that refused a login.
pub const RETRY: Duration = Duration::from_secs(10);
/// How long to wait for a promoted server to leave recovery.
pub const CHECK_LIMIT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Loads the functions that the proxy calls around a transaction into the backend's caches, and runs none of them.
const LOAD_CACHES: &str = "SELECT pg_catalog.txid_current_if_assigned(), pg_catalog.txid_status(3), \
    pg_catalog.set_config('application_name', '', true) WHERE false";

#[derive(Default)]
pub struct WarmServers {
    kept: RefCell<ServerList>,
    opening: Cell<usize>,
    /// The pool's generation in which the kept connections were opened.
    generation: Cell<u64>,
    /// When to try again at each standby that refused a login or had no room.
    refused: RefCell<BTreeMap<Rc<str>, Instant>>,
}

impl WarmServers {
    pub fn close(&self) {
        drop(self.kept.take());
    }

    /// Closes all warm connections if the pool's generation has changed since they were opened.
    fn retire(&self, current: u64) {
        if self.generation.replace(current) != current {
            self.close();
        }
    }

    fn at(&self, address: &Rc<str>) -> usize {
        self.kept.borrow().iter().filter(|s| s.address == *address).count()
    }

    fn take(&self, address: &Rc<str>) -> ServerList {
        self.kept.borrow_mut().extract_if(.., |s| s.address == *address).collect()
    }
}

fn has_room(counts: &mut WarmCounts, ctx: &PoolContext, address: &Rc<str>) -> bool {
    let count = || ctx.pools().iter().map(|pool| pool.warm.at(address)).sum();
    *counts.entry(address.clone()).or_insert_with(count) < WARM_MAX
}

impl Pool {
    /// Closes obsolete warm connections, and opens a missing one unless another login is in progress.
    pub fn warm_up(self: &Rc<Self>, ctx: &Rc<PoolContext>, counts: &mut WarmCounts) {
        let most = ctx.config.pool.warm;
        let wanted = self.key.target == Target::Primary && self.share.clients() > 0 && !self.paused.get();
        if !wanted || most == 0 {
            self.warm.close();
            return;
        }
        self.warm.retire(self.share.access.generation());
        let routing = ctx.routing.borrow();
        let lifetime = ctx.config.pool.lifetime;
        let good = |server: &mut PooledServer| {
            let old = lifetime.is_some_and(|limit| server.opened.elapsed() > limit);
            routing.successors.contains(&server.address)
                && !old
                && !server.info.close_needed.get()
                && server.is_usable()
        };
        let mut kept = std::mem::take(&mut *self.warm.kept.borrow_mut());
        kept.retain_mut(|server| good(server));
        self.warm.kept.borrow_mut().append(&mut kept);
        let targets = routing.warm_targets();
        // Forget a failed login if the server may have restarted or changed its role since.
        self.warm
            .refused
            .borrow_mut()
            .retain(|address, at| Instant::now() < *at && targets.contains(address));
        if self.warm.opening.get() > 0 || ctx.has_login_in_progress() || self.slow_start.is_active() {
            return;
        }
        let lacking = |s: &&Rc<str>| self.warm.at(s) < most && !self.warm.refused.borrow().contains_key(*s);
        if let Some(address) = targets.iter().filter(lacking).find(|address| has_room(counts, ctx, address)) {
            self.open_warm(ctx, address.clone());
        }
    }

    fn open_warm(self: &Rc<Self>, ctx: &Rc<PoolContext>, address: Rc<str>) {
        self.warm.opening.set(self.warm.opening.get() + 1);
        let (pool, ctx, login) = (self.clone(), ctx.clone(), ctx.log_in());
        tokio::task::spawn_local(async move {
            let generation = pool.warm.generation.get();
            let opened = open_uncounted(&ctx, &pool, &address, generation).await;
            drop(login);
            pool.warm.opening.set(pool.warm.opening.get() - 1);
            match opened {
                Ok(_) if generation != pool.share.access.generation() => {}
                Ok(server) if server.usage_percent > USAGE_PERCENT_MAX && !pool.awaits(&ctx, &address) => {
                    tracing::debug!(%address, "a standby has no room for a warm connection");
                    pool.warm.refused.borrow_mut().insert(address, Instant::now() + FULL_RETRY);
                }
                // A login trigger cannot write on a standby, so it usually skips its work there.
                Ok(server) if server.backend.has_login_trigger => {
                    pool.warm.refused.borrow_mut().insert(address, Instant::now() + FULL_RETRY);
                }
                Ok(server) => {
                    server.info.warm.set(true);
                    pool.warm.kept.borrow_mut().push(server);
                    // The server may have been promoted during the login.
                    pool.use_warm(&ctx);
                }
                Err(error) => {
                    tracing::debug!(%address, why = %error.message, "could not open a warm connection to a standby");
                    pool.warm.refused.borrow_mut().insert(address, Instant::now() + RETRY);
                }
            }
            ctx.serve_queues_soon();
        });
    }

    /// Closes the warm connections, and an idle one on each thread, that count toward the limit at which this
    /// pool's login was refused.
    pub(super) fn make_room_at(&self, ctx: &PoolContext, address: &str, scope: Scope) {
        let user = (scope == Scope::User).then(|| self.key.user.clone());
        let dbname = (scope == Scope::Database).then(|| self.dbname.borrow().clone());
        let address = address.to_string();
        let key = self.key.clone();
        ctx.threads.post_all(move |ctx| {
            let address: Rc<str> = Rc::from(address.as_str());
            let counts = |pool: &Pool| {
                user.as_ref().is_none_or(|user| *user == pool.key.user)
                    && dbname.as_ref().is_none_or(|dbname| *dbname == *pool.dbname.borrow())
            };
            ctx.close_one_idle(&address, |pool| pool.key != key && counts(pool));
            for pool in ctx.pools() {
                if counts(&pool) && !pool.warm.take(&address).is_empty() {
                    pool.warm.refused.borrow_mut().insert(address.clone(), Instant::now() + RETRY);
                }
            }
        });
    }

    /// Whether clients wait for the server at `address`, which is being promoted or has been.
    fn awaits(&self, ctx: &PoolContext, address: &Rc<str>) -> bool {
        let routing = ctx.routing.borrow();
        self.has_waiters() && routing.elected.iter().chain(&routing.primary).any(|next| next == address)
    }

    /// Moves the warm connections to the current primary into the pool.
    pub fn use_warm(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        let Some(primary) = ctx.routing.borrow().primary.clone() else { return };
        let generation = self.share.access.generation();
        self.warm.retire(generation);
        for mut server in self.warm.take(&primary) {
            self.begin_slow_start(ctx);
            // Count the connection as opening, so that a waiter does not start a redundant login.
            self.opening.set(self.opening.get() + 1);
            let (pool, ctx) = (self.clone(), ctx.clone());
            tokio::task::spawn_local(async move {
                let promoted = timeout(CHECK_LIMIT, wait_for_promotion(&mut server)).await;
                pool.opening.set(pool.opening.get() - 1);
                let current = generation == pool.share.access.generation();
                let promoted = matches!(promoted, Ok(Ok(()))) && current && !pool.paused.get();
                if let Some(slot) = if promoted { pool.adopt(&ctx, &server.address) } else { None } {
                    server.info.warm.set(false);
                    server.slot.count(slot);
                    pool.opened(server);
                } else {
                    pool.slow_start.end();
                }
                ctx.serve_queues();
            });
        }
    }

    /// Whether another server login must wait, because logins are being paced after a promotion.
    pub(super) fn defers_login(&self) -> bool {
        let opening = self.opening.get();
        let established = self.total.get().saturating_sub(opening);
        self.slow_start.is_active() && opening >= self.slow_start.logins_max(established, Instant::now())
    }

    /// Releases a connection on which nothing was run, without counting a transaction in `SlowStart`.
    pub(crate) fn give_back_unused(self: &Rc<Self>, mut server: Box<PooledServer>) {
        if !self.slow_start.is_active() || !self.has_waiters() || self.is_unwanted(&server) {
            return self.give_back(server);
        }
        server.in_use = None;
        self.rest(server);
        self.serve_queue();
    }

    fn begin_slow_start(self: &Rc<Self>, ctx: &PoolContext) {
        // In session mode each client needs a connection of its own.
        let mode: PoolingMode = ctx.config.mode(&self.key.database, &self.key.user).into();
        if mode == PoolingMode::Session || self.slow_start.is_active() {
            return;
        }
        self.slow_start.begin(Instant::now());
        let pool = self.clone();
        tokio::task::spawn_local(async move {
            let end = sleep(DURATION_MAX);
            sleep(HEAD_START_MAX).await;
            pool.serve_queue();
            end.await;
            pool.slow_start.end();
            pool.serve_queue();
        });
    }
}

/// Waits until the server has left recovery. From PostgreSQL 14 on, the reply also updates `in_hot_standby`.
pub(super) async fn wait_for_promotion(server: &mut PooledServer) -> io::Result<()> {
    loop {
        if let Some(timeline) = server.timeline().await? {
            server.backend.timeline = timeline;
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Warms the backend's catalog caches for the proxy's own queries, so that clients do not wait for that after
/// a failover.
async fn load_caches(server: &mut PooledServer) -> io::Result<()> {
    server.timeline().await?;
    login_check::query(server, LOAD_CACHES).await?;
    Ok(())
}

pub(super) async fn open_uncounted(
    ctx: &Rc<PoolContext>,
    pool: &Rc<Pool>,
    address: &Rc<str>,
    generation: u64,
) -> Result<Box<PooledServer>, ConnectError> {
    let slot = PoolSlot::uncounted(pool, address);
    let begun = credential::now();
    let mut server =
        open::open_with(ctx, &login_check::login_request(ctx, pool), address.clone(), slot, &[]).await?;
    pool.read_catalogs(ctx, generation, begun, &mut server).await?;
    let loaded = timeout(ctx.config.timeouts.server_connect, load_caches(&mut server)).await;
    loaded.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|why| unreachable_at(address, &why))?;
    let query = connect_query::run(&ctx.config, &pool.key.database, &mut server);
    let timed_out = |_| ConnectError::transient("08006", "connect_query timed out");
    timeout(ctx.config.timeouts.server_connect, query).await.map_err(timed_out)??;
    Ok(server)
}
