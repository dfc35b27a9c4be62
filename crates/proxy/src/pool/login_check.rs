//! Makes changes to privileges and login settings apply to new clients of a pool.
//!
//! Every new server connection reads the catalogs once. A client login reads them again, on a pooled connection, if
//! the last reading is more than a second old. If logins are no longer allowed, new clients are refused and the
//! connections stay for the clients that are already connected. If the settings have changed, the connections are
//! replaced as they become free.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use cluster::Time;
use route::scheduler::Scope;
use tokio::time::{timeout, timeout_at};

use super::access::CatalogSnapshot;
use super::context::PoolContext;
use super::login_catalogs::{CATALOGS, LoginCatalogs};
use super::pooled::PooledServer;
use super::{Pool, server_usage};
use crate::server::login::{LoginRequest, unreachable_at};
use crate::server::{ConnectError, QueryError, role};

/// How long one of the pool's own queries may take before its connection is closed.
const QUERY_LIMIT: Duration = Duration::from_secs(5);

/// How long a client waits for an existing connection while the server rejects the pool's password.
const OLD_PASSWORD_WAIT_MS: u64 = 5_000;

/// The end of PostgreSQL's message for a role with NOLOGIN.
const NO_LOGIN: &str = "is not permitted to log in";

/// The rows of a query result, as text.
pub(crate) type Rows = Vec<Vec<Option<String>>>;

impl Pool {
    /// Checks that the server would accept a new client of this pool. The last known result is used while the pool
    /// is paused, during a failover, and if the server does not answer promptly.
    ///
    /// # Errors
    /// The error that the server would send.
    pub(crate) async fn check_login(self: &Rc<Self>) -> Result<(), ConnectError> {
        let access = &self.share.access;
        let serves = |ctx: &Rc<PoolContext>| {
            !self.paused.get() && !ctx.routing.borrow().holds(self.route_request.get())
        };
        if let Some(ctx) = self.context().filter(serves) {
            let finished = access.finished.notified();
            let check = access.begin(Instant::now());
            if check.start {
                self.start_check(&ctx);
            }
            if let Some(deadline) = check.wait_until {
                let _ = timeout_at(deadline.into(), finished).await;
            }
        }
        access.denial().map_or(Ok(()), Err)
    }

    /// Finds a connection for the catalog check. If all are in use, `give_back` runs the check on the first
    /// that becomes free.
    fn start_check(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        if self.check_on_idle() {
            return;
        }
        if self.share.idle_elsewhere(ctx.index) {
            let key = self.key.clone();
            ctx.threads.post_others(ctx.index, move |ctx| {
                if let Some(pool) = ctx.existing_pool(&key).filter(|pool| pool.idle.count() > 0) {
                    // The pool's idle connections may all turn out to be closed.
                    if !pool.check_on_idle() {
                        pool.open_for_check(ctx);
                    }
                }
            });
        } else {
            self.open_for_check(ctx);
        }
    }

    /// Runs a requested catalog check on one of this thread's idle connections, and returns whether there was
    /// a usable one.
    fn check_on_idle(self: &Rc<Self>) -> bool {
        let Some(server) = self.take_idle(None) else { return false };
        self.give_back(server);
        true
    }

    fn open_for_check(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        if self.share.access.is_requested() && self.opening.get() == 0 && self.share.taken() < self.max_size()
        {
            let is_opening = self.open_one(ctx);
            if !is_opening && self.share.taken() == 0 {
                // No connection will be released. The server checks the client's first request.
                self.share.access.finish(Instant::now());
            }
        }
    }

    /// Runs the catalog check that the caller has claimed, then returns the connection to the pool.
    #[cold]
    pub(super) fn check_on(self: &Rc<Self>, ctx: Rc<PoolContext>, mut server: Box<PooledServer>) {
        let pool = self.clone();
        tokio::task::spawn_local(async move {
            let generation = server.slot.shared.as_ref().map_or(0, |slot| slot.generation);
            let mut answer = pool.query_idle(&ctx, &mut server, &catalogs_and_usage()).await;
            let mut changed = false;
            if let Ok(Some(rows)) = &mut answer {
                pool.take_usage(&ctx, &server.address, rows);
                let catalogs = LoginCatalogs::read(rows);
                if let Some(catalogs) = &catalogs {
                    pool.share.parameters.note_reload(catalogs.since_reload);
                }
                changed = pool.record(&ctx, generation, &server.address, catalogs);
            }
            if changed {
                // Open a new connection, because new clients need fresh ParameterStatus values. Its login
                // completes the catalog check.
                drop(server);
                pool.close_unwanted();
                pool.share.access.request();
                return pool.open_for_check(&ctx);
            }
            pool.share.access.finish(Instant::now());
            if answer.is_ok() {
                pool.give_back(server);
            }
        });
    }

    /// Reads the catalogs on a new connection, whose login began at `begun` in the pool's `generation`.
    /// Call this right after the login: a server's first result is assumed to match the session's state, so a
    /// catalog change between the login and this query goes unnoticed. Returns whether the proxy has taken
    /// connections that are left to others.
    ///
    /// # Errors
    /// The connection was lost, or the login cannot be confirmed to have reached the right role.
    pub(crate) async fn read_catalogs(
        &self,
        ctx: &PoolContext,
        generation: u64,
        begun: Time,
        server: &mut PooledServer,
    ) -> Result<bool, ConnectError> {
        let text = catalogs_and_usage();
        let answer = timeout(ctx.config.timeouts.server_connect, query(server, &text)).await;
        let rows = answer.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let mut rows = rows.map_err(|why| unreachable_at(&server.address, &why))?;
        let is_over = rows.as_mut().is_some_and(|rows| self.take_usage(ctx, &server.address, rows));
        let catalogs = rows.as_deref().and_then(LoginCatalogs::read);
        let oid = catalogs.as_ref().map(|catalogs| catalogs.role_oid.clone());
        role::check(&login_request(ctx, self), server, begun, oid).await?;
        self.explain_loss(ctx, server).await?;
        if let Some(catalogs) = &catalogs {
            server.backend.has_login_trigger = catalogs.has_login_trigger;
            server.backend.default_resolve_autocommit = catalogs.resolve_autocommit;
            server.backend.instance = catalogs.instance;
            server.backend.may_release_all = catalogs.may_unlock_all;
            server.backend.default_role.clone_from(&catalogs.current_role);
            server.usage_percent = catalogs.usage_percent;
        }
        if rows.is_some() {
            let fresh_reads = catalogs.as_ref().and_then(|catalogs| catalogs.fresh_reads);
            self.record(ctx, generation, &server.address, catalogs);
            self.share.access.record_fresh_reads(&server.address, fresh_reads);
        }
        Ok(is_over)
    }

    /// Removes the last row of `catalogs_and_usage`, and passes it to `observe_server`.
    fn take_usage(&self, ctx: &PoolContext, address: &str, rows: &mut Rows) -> bool {
        let text = rows.pop().and_then(|mut row| row.pop()).flatten();
        text.is_some_and(|text| self.observe_server(ctx, address, &text))
    }

    /// Handles a server login that failed with a permanent error.
    pub(super) fn login_refused(&self, error: &ConnectError) {
        let access = &self.share.access;
        // PostgreSQL keeps existing sessions when logins are disallowed. Their transactions wait for the remaining
        // connections.
        let disallowed = access.denial().is_some() || is_disallowed(error);
        let has_connections = self.share.taken() > self.opening.get();
        if disallowed && has_connections {
            return access.set_denial(Some(error.clone()));
        }
        // A bad certificate does not affect established connections either.
        if error.is_connection_failure() && has_connections {
            return;
        }
        // After a password change, existing connections serve the clients until one logs in with the new
        // password. Clients that wait too long are disconnected, which makes them log in again.
        if error.code == "28P01" && has_connections && self.longest_wait_ms() < OLD_PASSWORD_WAIT_MS {
            return;
        }
        // Without cached parameters, each new client waits for a server login and gets the server's own
        // error.
        self.share.parameters.clear();
        access.set_denial(None);
        self.refuse_all(error);
    }

    /// Runs an internal query on an idle connection; `None` if the server rejects it.
    ///
    /// # Errors
    /// The connection failed or timed out, or its server is no longer eligible. The caller must close it.
    pub(crate) async fn query_idle(
        &self,
        ctx: &PoolContext,
        server: &mut PooledServer,
        text: &str,
    ) -> io::Result<Option<Rows>> {
        let address = server.address.clone();
        tokio::select! {
            answer = timeout(QUERY_LIMIT, query(server, text)) => answer?,
            error = self.until_ineligible(ctx, &address) => Err(io::Error::other(error.message)),
        }
    }

    /// Records the result of a catalog check, and returns whether the pool's connections must be replaced.
    fn record(
        &self,
        ctx: &PoolContext,
        generation: u64,
        address: &str,
        catalogs: Option<LoginCatalogs>,
    ) -> bool {
        let is_routed = ctx.routing.borrow().admits(self.route_request.get(), &Rc::from(address));
        if is_routed && let Some(catalogs) = &catalogs {
            self.observe(ctx, address, Scope::User, catalogs.role_usage);
            self.observe(ctx, address, Scope::Database, catalogs.database_usage);
        }
        let snapshot = catalogs.map(|catalogs| self.snapshot(catalogs)).unwrap_or_default();
        let changed = self.share.access.record(generation, address, snapshot);
        if changed {
            let (database, user) = (&self.key.database, &self.key.user);
            tracing::info!(%database, %user, "the database or role has changed; replacing server connections");
            self.close_retired();
        }
        changed
    }

    /// The login errors and their precedence match PostgreSQL's.
    fn snapshot(&self, catalogs: LoginCatalogs) -> CatalogSnapshot {
        let (user, database) = (&self.key.user, self.dbname.borrow());
        let denial = if !catalogs.role_can_log_in {
            Some(("28000", format!("role \"{user}\" {NO_LOGIN}")))
        } else if !catalogs.database_allows_connections {
            Some(("55000", format!("database \"{database}\" is not currently accepting connections")))
        } else if !catalogs.has_connect_privilege {
            Some(("42501", format!("permission denied for database \"{database}\"")))
        } else {
            None
        };
        CatalogSnapshot {
            fingerprint: catalogs.fingerprint,
            denial: denial.map(|(code, message)| ConnectError::fatal(code, message)),
        }
    }

    /// Closes, on all threads, the idle connections that are marked for replacement. Those in use are closed
    /// when they are released.
    pub(super) fn close_retired(&self) {
        let Some(ctx) = self.context() else { return };
        let key = self.key.clone();
        ctx.threads.post_all(move |ctx| {
            if let Some(pool) = ctx.existing_pool(&key) {
                pool.close_unwanted();
            }
        });
    }
}

fn catalogs_and_usage() -> String {
    format!("{CATALOGS}; {}", server_usage::USAGE)
}

/// Whether the server refused a login for a reason that the catalog query also detects. NOLOGIN is matched by
/// its message, because SQLSTATE 28000 has other causes too.
fn is_disallowed(error: &ConnectError) -> bool {
    matches!(error.code.as_str(), "42501" | "55000") || error.message.ends_with(NO_LOGIN)
}

pub(super) fn login_request<'a>(ctx: &'a PoolContext, pool: &'a Pool) -> LoginRequest<'a> {
    let (user, dbname, credential) = (&pool.key.user, &pool.dbname, &pool.share.credential);
    LoginRequest { dialer: &ctx.dialer, user, dbname, credential }
}

pub(super) async fn query(server: &mut PooledServer, text: &str) -> io::Result<Option<Rows>> {
    // A simple query destroys the unnamed prepared statement.
    server.backend.moved();
    match server.query(text).await {
        Ok(rows) => Ok(Some(rows)),
        Err(why) if is_rejection(&why) && server.is_alive() => {
            tracing::debug!(%why, "the server rejected a catalog query");
            Ok(None)
        }
        Err(why) => {
            server.note_loss();
            Err(why)
        }
    }
}

/// Whether the server rejected the query and keeps the session. Errors of the classes 57P and 08 end it.
pub(crate) fn is_rejection(why: &io::Error) -> bool {
    QueryError::of(why)
        .is_some_and(|refused| !["57P", "08"].iter().any(|class| refused.code.starts_with(class)))
}
