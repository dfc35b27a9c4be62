//! Relays replication connections.
//!
//! A stream belongs to one walsender and cannot be moved. Each client therefore gets a dedicated server
//! connection, opened with its own startup parameters, that counts toward the pool's size.
//!
//! A stream from the primary ends when the primary changes, and the client reconnects to find the new one. A
//! stream from a standby continues even if that standby lags.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::time::{sleep, timeout, timeout_at};
use wire::back::Diagnostic;
use wire::frame::{HEADER_BYTES, Header};
use wire::start::{Replication, Startup};

use super::context::{ClientContext, ClientSlot};
use super::info::ClientInfo;
use super::login::{Login, close_with, names};
use super::{ADMIN_SHUTDOWN_MESSAGE, CLOSE_TIMEOUT, SessionEnd, cancel};
use crate::auth::{self, AuthRequest, LoginError};
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::PoolStat;
use crate::config::target::Target;
use crate::net::buffered::BufferedSocket;
use crate::net::origin::Origin;
use crate::pool::backoff::PAUSE_MAX;
use crate::pool::pooled::{PoolSlot, PooledServer};
use crate::pool::server_info::ServerInfo;
use crate::pool::shared_scheduler::Ticket;
use crate::pool::{Pool, open};
use crate::server::ConnectError;
use crate::topology::routing::{RouteRequest, Routing};

/// The startup parameters that the proxy supplies itself.
const PROXY_PARAMETERS: [&[u8]; 2] = [b"user", b"database"];
/// The prefix of protocol options, which are not forwarded to servers.
const PROTOCOL_OPTION: &[u8] = b"_pq_.";

/// Logs a replication client in, and relays its stream until it ends.
pub async fn serve(login: &Login<'_>, mut socket: BufferedSocket, startup: &Startup, origin: &Origin) {
    let limit = login.ctx.config.timeouts.client_login;
    match login.outcome(timeout(limit, enter(login, &mut socket, startup, origin)).await, startup, origin) {
        Ok((server, control, info, slot)) => {
            let ctx = login.ctx.clone();
            let relay = Relay { ctx, client: socket, server, control, info, frames: FrameTracker::default() };
            relay.run().await;
            drop(slot);
        }
        Err(error) => close_with(&mut socket, &error).await,
    }
}

async fn enter(
    login: &Login<'_>,
    socket: &mut BufferedSocket,
    startup: &Startup,
    origin: &Origin,
) -> Result<(Box<PooledServer>, Rc<ClientControl>, Rc<ClientInfo>, ClientSlot), LoginError> {
    let ctx = login.ctx;
    let version = login.begin(socket, startup).await?;
    let (user, database) = names(startup)?;
    ctx.has_slot(false)?;
    let request = AuthRequest { origin, user: &user, database: &database, target: login.target };
    let (pool, admission) = login.authenticate(socket, request).await?;
    let server = connect(ctx, &pool, startup).await?;
    let name = startup.parameter(b"application_name").unwrap_or_default();
    let name = String::from_utf8_lossy(name).into_owned();
    let ((control, info), secret, slot) = login.register(&pool, version, origin, name)?;
    login.log_login(request, &admission, &info);
    info.replication.set(startup.replication());
    server.info.replication.set(startup.replication());
    info.server.set(server.info.id);
    server.info.client.set(info.id);
    let mut out = Vec::new();
    auth::greeting(&mut out, server.backend.reported.iter(), info.id, &secret);
    socket.write_all(&out).await?;
    pool.totals.add(PoolStat::Assignments, 1);
    Ok((server, control, info, slot))
}

/// Waits up to `hold.timeout_s` for a free slot in the pool.
async fn wait_for_slot(
    ctx: &Rc<ClientContext>,
    pool: &Rc<Pool>,
    address: &Rc<str>,
) -> Result<PoolSlot, LoginError> {
    let since = tokio::time::Instant::now();
    let end = since + ctx.config.hold.timeout;
    let ticket = Ticket::new(&ctx.pooler.global.scheduler);
    loop {
        let changed = ctx.pooler.global.capacity_changed.notified();
        if let Some(slot) = pool.take_slot(address, (&ticket, since.into_std())) {
            return Ok(slot);
        }
        if timeout_at(end, changed).await.is_err() {
            return Err(LoginError::Rejected("57P03", pool.timeout_message(&ctx.pooler, Some(&ticket))));
        }
    }
}

/// Opens a replication connection to an eligible server, waiting for one during a failover.
async fn connect(
    ctx: &Rc<ClientContext>,
    pool: &Rc<Pool>,
    startup: &Startup,
) -> Result<Box<PooledServer>, LoginError> {
    let ours = |name: &[u8]| PROXY_PARAMETERS.contains(&name) || name.starts_with(PROTOCOL_OPTION);
    let pairs: Vec<(&[u8], &[u8])> = startup.pairs().filter(|(name, _)| !ours(name)).collect();
    // While this client waits, the pool may take the credential of another role with the same name.
    let credential = os::sync::Mutex::new(pool.share.credential.lock().clone());
    let end = Instant::now() + ctx.config.hold.timeout;
    loop {
        let error = match next(ctx, pool) {
            None => ConnectError::transient("57P03", pool.timeout_message(&ctx.pooler, None)),
            // If the login fails, its slot in the connection pool is released.
            Some(address) => {
                let slot = wait_for_slot(ctx, pool, &address).await?;
                let login = ctx.pooler.log_in();
                let opened = open::open_dedicated(&ctx.pooler, &credential, address, slot, &pairs).await;
                drop(login);
                // A logical replication connection accepts SQL, so verify that the server is the primary.
                let proves =
                    startup.replication() == Replication::Database && pool.key.target == Target::Primary;
                let opened = match opened {
                    Ok(server) if proves => open::verify_primary(server).await,
                    opened => opened,
                };
                match opened {
                    Ok(server) => return Ok(server),
                    Err(error) => error,
                }
            }
        };
        if error.is_fatal || Instant::now() >= end {
            return Err(LoginError::Rejected(auth::known_code(&error.code), error.message));
        }
        sleep(PAUSE_MAX).await;
    }
}

fn next(ctx: &ClientContext, pool: &Pool) -> Option<Rc<str>> {
    let routing = ctx.pooler.routing.borrow();
    let free = !routing.holds(pool.route_request.get()) && ctx.pooler.may_log_in() && !pool.paused.get();
    let (address, load) =
        ctx.pooler.loads.least(routing.candidates(pool.route_request.get()).iter()).filter(|_| free)?;
    ctx.pooler.loads.record_choice(&load);
    Some(address)
}

/// Whether a stream from `address` must end because another server is now the primary.
fn primary_has_changed(routing: &Routing, route_request: RouteRequest, address: &Rc<str>) -> bool {
    route_request.target == Target::Primary
        && routing.primary_for(route_request).is_some_and(|primary| primary != address)
}

/// Tracks message boundaries in a byte stream.
#[derive(Debug, Default)]
struct FrameTracker {
    header: [u8; HEADER_BYTES],
    there: usize,
    left: u64,
}

impl FrameTracker {
    /// Consumes bytes, and returns `false` on an invalid message header.
    fn pass(&mut self, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() {
            if self.left > 0 {
                let n = usize::try_from(self.left).unwrap_or(usize::MAX).min(bytes.len());
                self.left -= n as u64;
                bytes = &bytes[n..];
                continue;
            }
            let n = (HEADER_BYTES - self.there).min(bytes.len());
            self.header[self.there..self.there + n].copy_from_slice(&bytes[..n]);
            self.there += n;
            bytes = &bytes[n..];
            if self.there == HEADER_BYTES {
                let Ok(Some(header)) = Header::read(&self.header) else { return false };
                self.left = header.body_bytes;
                self.there = 0;
            }
        }
        true
    }

    /// Whether the stream is at a message boundary.
    fn is_between(&self) -> bool {
        self.left == 0 && self.there == 0
    }
}

/// A replication client and its dedicated server connection.
struct Relay {
    ctx: Rc<ClientContext>,
    client: BufferedSocket,
    server: Box<PooledServer>,
    control: Rc<ClientControl>,
    info: Rc<ClientInfo>,
    /// The boundaries of the messages sent to the client, so that an error is never inserted within one.
    frames: FrameTracker,
}

impl Relay {
    async fn run(mut self) {
        let words = poll_fn(|cx| self.poll(cx)).await;
        if let Some(words) = words.filter(|_| self.frames.is_between()) {
            let _ = timeout(CLOSE_TIMEOUT, self.client.write_all(&words.to_bytes())).await;
        }
        drop(self.server);
        let closed = poll_fn(|cx| self.client.poll_close(cx));
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
    }

    /// Relays bytes until the connection ends. Returns the final error for the client, if any.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Diagnostic<'static>>> {
        self.control.register_waker(cx.waker());
        if !self.control.is_quiet()
            && let Some(words) = self.handle_signals()
        {
            return Poll::Ready(Some(words));
        }
        let (server, client) = (&mut self.server.conn.socket, &mut self.client);
        let totals = &self.server.slot.pool.totals;
        let to_client = carry(
            cx,
            server,
            client,
            || true,
            |bytes| {
                totals.add(PoolStat::Sent, bytes.len() as u64);
                self.frames.pass(bytes)
            },
        );
        let may = || may_forward(&self.ctx, &self.info, &self.control, &self.server.info);
        let to_server = carry(cx, client, server, may, |bytes| {
            totals.add(PoolStat::Received, bytes.len() as u64);
            self.info.requested.set(self.ctx.pooler.now.get());
            true
        });
        match (to_client, to_server) {
            (Poll::Pending, Poll::Pending) => Poll::Pending,
            (Poll::Ready(SessionEnd), _) | (_, Poll::Ready(SessionEnd)) => Poll::Ready(None),
        }
    }

    fn handle_signals(&mut self) -> Option<Diagnostic<'static>> {
        let _ = self.control.take(ClientSignal::Wake);
        let _ = self.control.take(ClientSignal::Timeout);
        let _ = self.control.take(ClientSignal::ServerDemoted);
        if self.control.take(ClientSignal::CheckLiveness) && self.server.socket.stream().is_dead(false) {
            return Some(Diagnostic::fatal("08006", "the server's host is unreachable"));
        }
        if self.control.take(ClientSignal::Cancel) {
            cancel::forward(&self.server, &self.control);
        }
        if self.control.take(ClientSignal::HistoryChanged) {
            return Some(super::orders::history_changed());
        }
        // A stream has no transaction boundary to wait for, so a drain ends it at once.
        if self.control.take(ClientSignal::End) | self.control.take(ClientSignal::Drain) {
            return Some(Diagnostic::fatal("57P01", ADMIN_SHUTDOWN_MESSAGE));
        }
        let (routing, route_request) =
            (self.ctx.pooler.routing.borrow(), self.server.info.pool.route_request.get());
        primary_has_changed(&routing, route_request, &self.server.address).then(|| {
            let words = Diagnostic::fatal("57P01", "terminating connection because the primary has changed");
            words.hint("Reconnect to reach the new primary.")
        })
    }
}

/// Whether forwarding client input is allowed now. With strict reads this requires a read lease; a client
/// without one is woken when it arrives.
fn may_forward(
    ctx: &ClientContext,
    info: &ClientInfo,
    control: &Rc<ClientControl>,
    server: &ServerInfo,
) -> bool {
    let routing = ctx.pooler.routing.borrow();
    let needs = server.pool.strict.get() && routing.primary.as_ref() == Some(&server.address);
    let may = !needs || ctx.lease.covers(routing.term);
    if !may {
        ctx.lease.wait(info.id, control, Some(std::time::Instant::now()));
    }
    may
}

/// Copies bytes from one socket to the other, until either would block or the `may` callback returns false.
fn carry(
    cx: &mut Context<'_>,
    from: &mut BufferedSocket,
    to: &mut BufferedSocket,
    may: impl Fn() -> bool,
    mut look: impl FnMut(&[u8]) -> bool,
) -> Poll<SessionEnd> {
    loop {
        if ready!(to.poll_drain(cx)).is_err() {
            return Poll::Ready(SessionEnd);
        }
        if from.input.filled().is_empty() && !matches!(ready!(from.poll_fill(cx)), Ok(1..)) {
            return Poll::Ready(SessionEnd);
        }
        if !may() {
            return Poll::Pending;
        }
        let bytes = from.input.filled();
        let mut plan = route::SendPlan::default();
        plan.pass(0..bytes.len());
        let sent = to.send(cx, &plan, bytes);
        if !look(bytes) || sent.is_err() {
            return Poll::Ready(SessionEnd);
        }
        let n = bytes.len();
        from.input.consume(n);
    }
}

/// The `replication` column of SHOW CLIENTS and SHOW SERVERS.
#[must_use]
pub fn replication_label(replication: Replication) -> &'static str {
    match replication {
        Replication::Off => "none",
        Replication::Physical => "physical",
        Replication::Database => "logical",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_boundaries_are_tracked_across_split_reads() {
        let stream = b"d\0\0\0\x06abZ\0\0\0\x05Ic\0\0\0\x04";
        let ends = [7, 13, 18];
        for split in 0..=stream.len() {
            let mut frames = FrameTracker::default();
            assert!(frames.pass(&stream[..split]));
            assert_eq!(frames.is_between(), split == 0 || ends.contains(&split), "{split}");
            assert!(frames.pass(&stream[split..]) && frames.is_between());
        }
        assert!(!FrameTracker::default().pass(b"d\0\0\0\x01"));
    }

    #[test]
    fn only_a_change_of_primary_ends_a_stream() {
        let (a, b): (Rc<str>, Rc<str>) = ("a:1".into(), "b:1".into());
        let leads = |who: Option<&Rc<str>>| Routing { primary: who.cloned(), ..Routing::default() };
        for (primary, target, ends) in [
            (Some(&a), Target::Primary, false),
            (None, Target::Primary, false),
            (Some(&b), Target::Primary, true),
            (Some(&b), Target::Replica, false),
        ] {
            assert_eq!(
                primary_has_changed(&leads(primary), RouteRequest::new(target, 0), &a),
                ends,
                "{primary:?} {target:?}"
            );
        }
    }
}
