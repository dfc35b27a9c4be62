//! A server connection that belongs to a pool, and its bookkeeping.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Instant;

use super::Pool;
use super::context::PoolContext;
use super::load::{LoadGuard, ServerLoad};
use super::server_info::ServerInfo;
use super::shared::PoolPermit;
use crate::server::ServerConnection;

/// A connection in its pool or lent to a client.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub struct PooledServer {
    #[deref]
    #[deref_mut]
    pub conn: ServerConnection,
    /// When it was last given back.
    pub used: Instant,
    /// A cancel for it is under way: until that is over nobody else may get it.
    pub cancels: Rc<Cell<u32>>,
    pub info: Rc<ServerInfo>,
    /// What its server has to do.
    pub load: Rc<ServerLoad>,
    /// Counts it there while somebody has it.
    pub in_use: Option<LoadGuard>,
    /// Its server was the leader when it was last given to somebody.
    pub led: bool,
    /// So much of the WAL its server has replayed at least; 0 if nobody has asked.
    pub replayed: u64,
    /// Counts it in its pool, for as long as it lives.
    pub slot: PoolSlot,
}

impl PooledServer {
    /// Registers a connection on this thread. It is boxed because it changes hands twice in each transaction.
    #[must_use]
    pub fn new(ctx: &PoolContext, conn: ServerConnection, slot: PoolSlot) -> Box<Self> {
        let info = ctx.register(&slot.pool, conn.address.clone(), conn.socket.stream(), conn.key.0);
        Box::new(Self {
            load: ctx.loads.of(&conn.address),
            cancels: info.cancels.clone(),
            used: ctx.now.get(),
            in_use: None,
            led: false,
            replayed: 0,
            conn,
            info,
            slot,
        })
    }

    /// Lets the server finish the requests of a client that has left. The slot stays taken until then.
    pub async fn finish(mut self: Box<Self>) {
        self.conn.finish().await;
    }
}

/// A place among the connections of a pool; free again when it is dropped.
pub struct PoolSlot {
    pub pool: Rc<Pool>,
    address: Rc<str>,
    /// The place that all threads count; nothing once the connection went to another.
    pub(crate) shared: Option<PoolPermit>,
    counts: bool,
}

impl PoolSlot {
    /// One in `pool`, for a connection to `address`.
    #[must_use]
    pub fn of(pool: &Rc<Pool>, address: &Rc<str>, shared: PoolPermit) -> Self {
        let mut slot = Self::beside(pool, address);
        slot.count(shared);
        slot
    }

    /// One on top of the pool's size, for now.
    #[must_use]
    pub fn beside(pool: &Rc<Pool>, address: &Rc<str>) -> Self {
        Self { pool: pool.clone(), address: address.clone(), shared: None, counts: false }
    }

    /// It counts from now on.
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
