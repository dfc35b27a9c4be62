//! Closes idle server connections that block an operation on their database.
//!
//! DROP DATABASE, CREATE DATABASE (for its template) and ALTER DATABASE … RENAME or SET TABLESPACE lock the database
//! and then wait five seconds for other sessions to leave it. The lock shows in `pg_locks` wherever the statement was
//! sent, and it identifies the database by OID. So pools that have no clients poll for it, with one query per server
//! and thread. A pool with clients keeps its connections, and the statement fails as it would without a proxy.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use route::sql::AdminStatement;

use super::Pool;
use super::context::PoolContext;
use super::pooled::PooledServer;

/// The shortest time between two regular polls. `Pool::close_expired` runs once a second, and this allows for its jitter.
const POLL_INTERVAL: Duration = Duration::from_millis(900);
/// The time between polls after a client of this proxy has sent an administrative statement.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the fast polls last.
const FAST_POLL_PERIOD: Duration = Duration::from_millis(500);
/// How long the client that sent CREATE DATABASE is not counted as a user of its database.
const STATEMENT_PERIOD: Duration = Duration::from_secs(6);
/// How long a pool whose role cannot read `pg_locks` leaves the polls to other pools.
const REJECTED_PERIOD: Duration = Duration::from_secs(60);

/// Lists the OIDs of databases that a statement such as DROP DATABASE has locked. 1262 is the OID of
/// `pg_database`. Logins and most other commands take weaker locks.
const LOCKED_DATABASES: &str = "SELECT objid FROM pg_catalog.pg_locks \
    WHERE locktype OPERATOR(pg_catalog.=) 'object' AND classid OPERATOR(pg_catalog.=) '1262' \
    AND (mode OPERATOR(pg_catalog.=) 'AccessExclusiveLock' OR mode OPERATOR(pg_catalog.=) 'ShareLock')";

/// The state of one pool's `pg_locks` polling on one thread.
pub(super) struct LockWatch {
    /// When this pool last had clients, or `pg_locks` was last polled for it.
    polled: Cell<Instant>,
    /// When the server last rejected this pool's `pg_locks` query.
    rejected: Cell<Option<Instant>>,
    /// When a client of this pool last sent REVOKE or changed a role.
    changed_access: Cell<Option<Instant>>,
    /// When a client of this pool last sent ALTER DATABASE or DROP DATABASE.
    changed_database: Cell<Option<Instant>>,
    /// When a client of this pool last sent CREATE DATABASE.
    created: Cell<Option<Instant>>,
}

impl LockWatch {
    pub fn new() -> Self {
        Self {
            polled: Cell::new(Instant::now()),
            rejected: Cell::default(),
            changed_access: Cell::default(),
            changed_database: Cell::default(),
            created: Cell::default(),
        }
    }
}

impl Pool {
    /// Reports that a client of this pool has sent a statement that may lock a database or change who can log in.
    /// For a short time all threads poll for locks more often and do not rely on earlier login checks.
    #[cold]
    pub fn expect_administration(&self, statement: AdminStatement) {
        let Some(ctx) = self.context() else { return };
        // Rate-limit the notifications, so that a script with many administrative statements does not flood
        // the other threads.
        let last = match statement {
            AdminStatement::CreateDatabase => &self.lock_watch.created,
            AdminStatement::ChangeDatabase => &self.lock_watch.changed_database,
            AdminStatement::ChangeAccess => &self.lock_watch.changed_access,
        };
        if is_within(last, FAST_POLL_INTERVAL) {
            return;
        }
        last.set(Some(Instant::now()));
        let key = self.key.clone();
        ctx.threads.post_all(move |ctx| {
            if statement == AdminStatement::CreateDatabase {
                ctx.pool(&key).lock_watch.created.set(Some(Instant::now()));
            }
            tokio::task::spawn_local(poll_fast(ctx.clone(), statement));
        });
    }

    /// Polls `pg_locks` for database locks if the pool has had no clients since the last poll.
    pub(crate) fn watch_locks(&self, ctx: &Rc<PoolContext>) {
        self.poll_locks(ctx, POLL_INTERVAL);
    }

    /// Whether the pool has no clients. One that has just sent CREATE DATABASE is not counted, because its
    /// own database may be the template.
    fn is_unused(&self) -> bool {
        self.share.clients() <= usize::from(is_within(&self.lock_watch.created, STATEMENT_PERIOD))
    }

    fn poll_locks(&self, ctx: &Rc<PoolContext>, interval: Duration) {
        if !self.is_unused() {
            return self.lock_watch.polled.set(Instant::now());
        }
        if self.lock_watch.polled.get().elapsed() < interval
            || is_within(&self.lock_watch.rejected, REJECTED_PERIOD)
        {
            return;
        }
        // A standby ends the sessions of a dropped database by itself.
        let Some(server) = self.idle.oldest_where(|server| !server.backend.on_standby()) else { return };
        for pool in ctx.pools().iter().filter(|pool| pool.idle.has_one_at(&server.address)) {
            pool.lock_watch.polled.set(Instant::now());
        }
        self.lock_watch.polled.set(Instant::now());
        tokio::task::spawn_local(poll(ctx.clone(), server));
    }
}

fn is_within(time: &Cell<Option<Instant>>, period: Duration) -> bool {
    time.get().is_some_and(|time| time.elapsed() < period)
}

async fn poll_fast(ctx: Rc<PoolContext>, statement: AdminStatement) {
    let end = Instant::now() + FAST_POLL_PERIOD;
    while Instant::now() < end {
        ctx.pools().iter().for_each(|pool| pool.share.access.expire());
        tokio::time::sleep(FAST_POLL_INTERVAL).await;
        if statement != AdminStatement::ChangeAccess {
            ctx.pools().iter().for_each(|pool| pool.poll_locks(&ctx, FAST_POLL_INTERVAL / 2));
        }
    }
}

async fn poll(ctx: Rc<PoolContext>, mut server: Box<PooledServer>) {
    let (owner, address) = (server.slot.pool.clone(), server.address.clone());
    let Ok(rows) = owner.query_idle(&ctx, &mut server, LOCKED_DATABASES).await else { return };
    owner.lock_watch.rejected.set(rows.is_none().then(Instant::now));
    let locked: Vec<u32> =
        rows.into_iter().flatten().flatten().flatten().flat_map(|oid| oid.parse()).collect();
    for pool in ctx.pools().iter().filter(|pool| !locked.is_empty() && pool.is_unused()) {
        if pool.share.access.database_at(&address).is_some_and(|oid| locked.contains(&oid)) {
            let (database, user) = (&pool.key.database, &pool.key.user);
            tracing::info!(%database, %user, "closing idle server connections that block a database operation");
            pool.share.access.retire();
            // The database may be about to disappear, so the next client has to wait for a server login.
            pool.share.parameters.clear();
            pool.close_retired();
        }
    }
    owner.return_after_poll(server);
}
