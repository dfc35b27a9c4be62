//! Moves a server connection to another thread whose client has waited longer.
//!
//! A TLS connection cannot be moved. It is closed, and the other thread opens a new one.

use std::io;
use std::rc::Rc;
use std::time::Instant;

use route::Backend;

use super::Pool;
use super::context::PoolContext;
use super::pooled::{PoolSlot, PooledServer};
use super::shared::PoolPermit;
use crate::config::target::Target;
use crate::net::buffered::BufferedSocket;
use crate::net::stream::DetachedStream;
use crate::server::ServerConnection;
use crate::server::credential::ConnectionRole;

/// A connection in transit between threads.
pub struct ConnectionTransfer {
    socket: DetachedStream,
    backend: Backend,
    address: String,
    key: (u32, Vec<u8>),
    opened: Instant,
    role: Option<ConnectionRole>,
    slot: PoolPermit,
}

impl PooledServer {
    /// Detaches the connection from this thread. One that cannot be moved is closed.
    fn pack(mut self: Box<Self>) -> Option<ConnectionTransfer> {
        if !self.is_usable() {
            return None;
        }
        let slot = self.slot.shared.take()?;
        let address = self.address.to_string();
        self.info.moved.set(true);
        let ServerConnection { socket, mut backend, key, opened, role, .. } = self.conn;
        let socket = DetachedStream::of(socket.into_stream())?;
        backend.moved();
        Some(ConnectionTransfer { socket, backend, address, key, opened, role, slot })
    }
}

impl ConnectionTransfer {
    fn unpack(self, ctx: &Rc<PoolContext>, pool: &Rc<Pool>) -> io::Result<Box<PooledServer>> {
        let address: Rc<str> = self.address.into();
        let slot = PoolSlot::of(pool, &address, self.slot);
        let socket = BufferedSocket::new(self.socket.into_stream()?);
        let conn = ServerConnection::new(socket, self.backend, address, self.key, self.opened);
        let mut server = PooledServer::new(ctx, conn, slot);
        server.role = self.role;
        Ok(server)
    }
}

impl Pool {
    /// Gives an idle connection to the same pool on another thread.
    pub(crate) fn hand_over(&self, ctx: &Rc<PoolContext>, server: Box<PooledServer>, thread: usize) {
        let key = self.key.clone();
        let transfer = server.pack();
        // Notify the other thread even if `pack` closed the connection, because it can then use the freed
        // slot.
        ctx.threads.post(thread, move |ctx| {
            let pool = ctx.pool(&key);
            match transfer.map(|transfer| transfer.unpack(ctx, &pool)).transpose() {
                Ok(Some(server)) => pool.give_back(server),
                Ok(None) => {}
                Err(why) => tracing::debug!(%why, "could not transfer a server connection between threads"),
            }
            pool.serve_queue();
        });
    }

    /// Gives idle connections to threads with waiters. If thread `requester` gets none, it is told to open one.
    fn lend(self: &Rc<Self>, ctx: &Rc<PoolContext>, requester: usize) {
        let mut served = false;
        // This thread's own waiters, if any, need other servers.
        let may_lend = !self.has_waiters() || self.key.target != Target::Primary;
        let mut kept = Vec::new();
        while may_lend
            && self.share.is_asked()
            && let Some(server) = self.idle.pop()
        {
            match self.share.next_elsewhere(ctx.index, Some(&server.address), || None) {
                Some(thread) => {
                    self.hand_over(ctx, server, thread);
                    served |= thread == requester;
                }
                None => kept.push(server),
            }
        }
        kept.into_iter().rev().for_each(|server| self.rest(server));
        if !served {
            let key = self.key.clone();
            ctx.threads.post(requester, move |ctx| ctx.pool(&key).serve(false));
        }
    }

    /// Publishes when this thread's oldest waiting client arrived. If `borrows` is set, also requests idle
    /// connections from the other threads.
    pub(crate) fn publish_waiters(&self, ctx: &Rc<PoolContext>, borrows: bool) {
        // Pools that share a limit need the wait time even with a single thread.
        let served = !self.paused.get() && !ctx.routing.borrow().holds(self.route_request.get());
        if self.key.target != Target::Primary {
            self.share.wants(ctx.index, self.server_to_publish(ctx).as_deref());
        }
        self.share.waits(ctx.index, self.oldest(ctx).filter(|_| served));
        if borrows && ctx.threads.count() > 1 {
            let (key, here) = (self.key.clone(), ctx.index);
            ctx.threads.post_others(here, move |ctx| {
                if let Some(pool) = ctx.existing_pool(&key) {
                    pool.lend(ctx, here);
                }
            });
        }
    }
}
