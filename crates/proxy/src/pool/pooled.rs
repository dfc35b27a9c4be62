//! A server connection that belongs to a pool, and its bookkeeping.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use route::scheduler::Limits;

use super::Pool;
use super::context::PoolContext;
use super::load::{LoadGuard, ServerLoad};
use super::server_info::ServerInfo;
use super::shared::PoolPermit;
use super::shared_scheduler::Grant;
use crate::server::ServerConnection;

/// A connection in its pool or lent to a client.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub struct PooledServer {
    #[deref]
    #[deref_mut]
    pub conn: ServerConnection,
    /// When the connection was last released.
    pub used: Instant,
    /// Until then, only the last client may use the connection.
    pub reserved_until: Option<Instant>,
    /// How often that client has inserted on its reserved connection.
    pub renewals: u8,
    /// When the BEGIN that wraps a single write was sent, until the server answers.
    pub begin_sent: Option<Instant>,
    /// The number of cancel requests in flight. The connection is not reused until they complete.
    pub cancels: Rc<Cell<u32>>,
    pub info: Rc<ServerInfo>,
    pub load: Rc<ServerLoad>,
    /// Counts toward the server's load while a client has the connection.
    pub in_use: Option<LoadGuard>,
    /// The server was the primary when the connection was last assigned.
    pub was_primary: bool,
    /// How much of its strictest connection limit the server had used after this login; 0 if unknown.
    pub usage_percent: i64,
    /// Counts the connection toward its pool's size.
    pub slot: PoolSlot,
}

impl PooledServer {
    /// Registers a connection on this thread. It is boxed, because it is moved twice in each transaction.
    #[must_use]
    pub fn new(ctx: &PoolContext, conn: ServerConnection, mut slot: PoolSlot) -> Box<Self> {
        if let Some(grant) = slot.grant() {
            grant.end_login();
        }
        let info = ctx.register(&slot.pool, conn.address.clone(), conn.socket.stream(), conn.key.0);
        Box::new(Self {
            load: ctx.loads.of(&conn.address),
            cancels: info.cancels.clone(),
            used: ctx.now.get(),
            reserved_until: None,
            renewals: 0,
            begin_sent: None,
            in_use: None,
            was_primary: false,
            usage_percent: 0,
            conn,
            info,
            slot,
        })
    }

    /// Lets the server finish the requests of a client that has left. The slot stays taken until then.
    pub async fn finish(mut self: Box<Self>) {
        self.conn.finish().await;
        self.replace_if_last();
    }

    /// As `finish`, for a client that has left in the middle of a message.
    pub async fn finish_mid_message(mut self: Box<Self>) {
        self.conn.finish_mid_message().await;
        self.replace_if_last();
    }

    fn replace_if_last(&self) {
        if let Some(ctx) = self.slot.pool.context() {
            self.slot.pool.replace_if_last(&ctx, self);
        }
    }
}

/// A connection's slot in its pool, released when dropped.
pub struct PoolSlot {
    pub pool: Rc<Pool>,
    address: Rc<str>,
    /// The permit in the cross-thread count; `None` if the slot is uncounted or the connection has moved.
    pub(crate) shared: Option<PoolPermit>,
    counts: bool,
}

impl PoolSlot {
    #[must_use]
    pub fn of(pool: &Rc<Pool>, address: &Rc<str>, shared: PoolPermit) -> Self {
        let mut slot = Self::uncounted(pool, address);
        slot.count(shared);
        slot
    }

    /// A slot that does not count toward the pool's size until `count` is called.
    #[must_use]
    pub fn uncounted(pool: &Rc<Pool>, address: &Rc<str>) -> Self {
        Self { pool: pool.clone(), address: address.clone(), shared: None, counts: false }
    }

    pub(super) fn limits(&self) -> Option<Limits> {
        Some(self.shared.as_ref()?.grant.as_ref()?.limits)
    }

    #[inline]
    pub(crate) fn grant(&mut self) -> Option<&mut Grant> {
        self.shared.as_mut()?.grant.as_mut()
    }

    /// Makes the slot count toward the pool's size.
    pub fn count(&mut self, shared: PoolPermit) {
        self.shared = Some(shared);
        if !std::mem::replace(&mut self.counts, true) {
            self.pool.slot_taken(&self.address);
        }
    }
}

impl Drop for PoolSlot {
    fn drop(&mut self) {
        self.shared = None;
        if self.counts {
            self.pool.slot_freed(&self.address);
        }
    }
}
