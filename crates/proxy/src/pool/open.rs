//! Opens a server connection for a pool and prepares it for its first client.

use std::io;
use std::rc::Rc;
use std::time::Instant;

use os::sync::Mutex;
use route::Backend;
use tokio::time::timeout;

use super::Pool;
use super::context::PoolContext;
use super::failures::{Place, Stage, is_server_fault};
use super::login_check::{login_request, query};
use super::outage::REPORT_AFTER;
use super::parameter_cache::ServerParameters;
use super::pooled::{PoolSlot, PooledServer};
use crate::config::target::Target;
use crate::server::credential::{self, PoolCredential};
use crate::server::login::{LoginRequest, unreachable_at};
use crate::server::{ConnectError, ServerConnection, connect_query, relayed, role};

/// Opens a connection, reads the catalogs, verifies the primary and runs `connect_query`.
pub async fn open(
    ctx: &Rc<PoolContext>,
    pool: &Rc<Pool>,
    address: Rc<str>,
    slot: PoolSlot,
) -> Result<Box<PooledServer>, ConnectError> {
    let generation = slot.shared.as_ref().map_or(0, |slot| slot.generation);
    let begun = credential::now();
    let mut server = open_with(ctx, &login_request(ctx, pool), address.clone(), slot, &[]).await?;
    let is_over = pool.read_catalogs(ctx, generation, begun, &mut server).await?;
    if is_over && !ctx.close_one_idle(&address, |other| other.key != pool.key) {
        return Err(ConnectError::transient(
            relayed::RETRY_IN_POOL,
            "the remaining connections are left to other clients",
        ));
    }
    let ready = async {
        let is_primary =
            pool.key.target == Target::Primary || ctx.routing.borrow().primary.as_ref() == Some(&address);
        if ctx.config.cluster.is_some() && is_primary {
            server = verify_primary(server).await?;
        }
        connect_query::run(&ctx.config, &pool.key.database, &mut server).await?;
        Ok(server)
    };
    timeout(ctx.config.timeouts.server_connect, ready).await.map_err(|_| timed_out(&address))?
}

/// Opens a connection for one replication client, with its own `credential` and additional startup parameters.
pub async fn open_dedicated(
    ctx: &Rc<PoolContext>,
    credential: &Mutex<PoolCredential>,
    address: Rc<str>,
    slot: PoolSlot,
    more: &[(&[u8], &[u8])],
) -> Result<Box<PooledServer>, ConnectError> {
    let (pool, begun) = (slot.pool.clone(), credential::now());
    let request = LoginRequest { credential, ..login_request(ctx, &pool) };
    let mut server = open_with(ctx, &request, address.clone(), slot, more).await?;
    // In a direct login, the server itself has checked this client's credential.
    if server.is_relayed() {
        let answer = timeout(ctx.config.timeouts.server_connect, query(&mut server, role::ROLE)).await;
        let rows = answer.map_err(|_| timed_out(&address))?.map_err(|why| unreachable_at(&address, &why))?;
        let oid = rows.and_then(|rows| rows.first()?.first()?.clone());
        role::check(&request, &mut server, begun, oid).await?;
    }
    Ok(server)
}

/// Logs in and disconnects, to learn whether the server accepts logins.
pub async fn probe(ctx: &Rc<PoolContext>, pool: &Rc<Pool>, address: &Rc<str>) -> Result<(), ConnectError> {
    probe_with(ctx, pool, address, &[]).await.map(drop)
}

/// Logs in with additional startup parameters and disconnects, to learn what the server reports.
pub async fn probe_with(
    ctx: &Rc<PoolContext>,
    pool: &Rc<Pool>,
    address: &Rc<str>,
    more: &[(&[u8], &[u8])],
) -> Result<ServerParameters, ConnectError> {
    let slot = PoolSlot::uncounted(pool, address);
    Ok(open_with(ctx, &login_request(ctx, pool), address.clone(), slot, more).await?.conn.backend.reported)
}

/// Connects and logs in. The caller must check the role before a client uses the connection.
pub(super) async fn open_with(
    ctx: &Rc<PoolContext>,
    request: &LoginRequest<'_>,
    address: Rc<str>,
    slot: PoolSlot,
    more: &[(&[u8], &[u8])],
) -> Result<Box<PooledServer>, ConnectError> {
    let opening = async {
        let login = relayed::log_in(request, &address, more).await;
        let place = place(&slot.pool, &address, Stage::Login);
        let is_empty = slot.pool.counts().0 <= slot.pool.opening.get();
        match &login {
            Ok(_) => ctx.global.failures.lock().succeeded(&place),
            Err(ConnectError { code, message, .. }) if is_server_fault(code, &place.database, is_empty) => {
                ctx.global.failures.lock().failed(place, &format!("{code}: {message}"), Instant::now());
            }
            Err(_) => {}
        }
        let ((socket, (reported, key)), route) = login?;
        let term = ctx.routing.borrow().term;
        let backend = Backend::new(term, reported, ctx.config.pool.prepared_max);
        let conn = ServerConnection::new(socket, backend, address.clone(), key, Instant::now());
        Ok(PooledServer::new(ctx, ServerConnection { route, ..conn }, slot))
    };
    timeout(ctx.config.timeouts.server_connect, opening).await.map_err(|_| timed_out(&address))?
}

/// Records a failed server login, and logs a warning if connections to the primary keep failing. `begun` is
/// the login's start time.
pub fn record_failure(
    ctx: &PoolContext,
    pool: &Pool,
    address: &Rc<str>,
    begun: Instant,
    error: &ConnectError,
) {
    // It is no outage if the server refuses a new connection but still serves the pool's existing ones.
    let serves = !error.is_connection_failure() && pool.counts().0 > pool.opening.get();
    if serves || ctx.routing.borrow().primary_for(pool.route_request.get()) != Some(address) {
        return;
    }
    let (now, timeout) = (Instant::now(), ctx.config.timeouts.server_connect);
    // A permanent error is not retried, so backdate it to have it reported at once.
    let begun = begun.checked_sub(REPORT_AFTER).filter(|_| error.is_fatal).unwrap_or(begun);
    if ctx.global.outage.lock().failed(address, &error.message, begun..now, timeout) {
        tracing::warn!("TAN0817: cannot connect to the primary, and clients are waiting: {}", error.message);
    }
}

/// Records a successful login at `address`, which ends any outage there.
pub fn record_success(ctx: &PoolContext, address: &str) {
    if ctx.global.outage.lock().connected(address) {
        tracing::info!(%address, "connections to the primary succeed again");
    }
}

/// Records that a statement has failed through a fault of the server at `address`.
#[cold]
pub fn record_storage_fault(ctx: &PoolContext, pool: &Pool, address: &str, error: &str) {
    ctx.global.failures.lock().failed(place(pool, address, Stage::Statement), error, Instant::now());
}

fn place(pool: &Pool, address: &str, stage: Stage) -> Place {
    Place { database: pool.key.database.clone(), user: pool.key.user.clone(), server: address.into(), stage }
}

fn timed_out(address: &str) -> ConnectError {
    unreachable_at(address, &io::ErrorKind::TimedOut.into())
}

/// Verifies that the server is out of recovery, and records its timeline. With stale routes, the expected
/// primary may be a standby by now, or the primary of a later term.
pub(crate) async fn verify_primary(mut server: Box<PooledServer>) -> Result<Box<PooledServer>, ConnectError> {
    let address = server.address.clone();
    let Some(timeline) = server.timeline().await.map_err(|why| unreachable_at(&address, &why))? else {
        let message = format!("the server at {address} is in recovery and is not the primary");
        return Err(ConnectError::transient("57P03", message));
    };
    server.backend.timeline = timeline;
    Ok(server)
}
