//! A server connection that belongs to a pool, and its bookkeeping.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Instant, SystemTime};

use wire::start::Replication;

use super::Pool;
use super::balance::{Load, LoadGuard};
use super::context::PoolContext;
use super::shared::Permit;
use crate::base::stats::Count;
use crate::server::Connection;

/// A connection in its pool or lent to a client.
#[derive(derive_more::Deref, derive_more::DerefMut)]
pub struct PooledServer {
    #[deref]
    #[deref_mut]
    pub conn: Connection,
    /// When it was last given back.
    pub used: Instant,
    /// A cancel for it is under way: until that is over nobody else may get it.
    pub cancels: Rc<Cell<u32>>,
    pub info: Rc<ServerInfo>,
    /// What its server has to do.
    pub load: Rc<Load>,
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
    pub fn new(ctx: &PoolContext, conn: Connection, slot: PoolSlot) -> Box<PooledServer> {
        let info = ctx.register(&slot.pool, conn.address.clone(), conn.socket.stream(), conn.key.0);
        Box::new(PooledServer {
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
    pub(crate) shared: Option<Permit>,
    counts: bool,
}

impl PoolSlot {
    /// One in `pool`, for a connection to `address`.
    #[must_use]
    pub fn of(pool: &Rc<Pool>, address: &Rc<str>, shared: Permit) -> PoolSlot {
        let mut slot = PoolSlot::beside(pool, address);
        slot.count(shared);
        slot
    }

    /// One on top of the pool's size, for now.
    #[must_use]
    pub fn beside(pool: &Rc<Pool>, address: &Rc<str>) -> PoolSlot {
        PoolSlot { pool: pool.clone(), address: address.clone(), shared: None, counts: false }
    }

    /// It counts from now on.
    pub fn count(&mut self, shared: Permit) {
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

pub struct ServerInfo {
    /// Its number, from 1 on.
    pub id: u64,
    /// The pool that it belongs to.
    pub pool: Rc<Pool>,
    /// Where it leads, `host:port`.
    pub address: Rc<str>,
    /// Our own end.
    pub local: Option<SocketAddr>,
    /// Version and cipher; empty in clear.
    pub tls: String,
    /// PostgreSQL's process.
    pub pid: u32,
    /// When it was opened.
    pub connected: SystemTime,
    /// The same, to measure by.
    pub opened: Instant,
    /// When its client last asked for something.
    pub requested: Cell<Instant>,
    /// The `id` of the client that has it; 0: nobody.
    pub client: Cell<u32>,
    /// It goes on, on another thread.
    pub moved: Cell<bool>,
    /// To be closed as soon as it is given back.
    pub close_needed: Cell<bool>,
    /// It leads to a standby, and is kept for when that leads.
    pub warm: Cell<bool>,
    /// Statements that are prepared there.
    pub prepared: Cell<usize>,
    /// Whether, and what, is replicated by it.
    pub replication: Cell<Replication>,
    /// Cancels for it that are under way.
    pub cancels: Rc<Cell<u32>>,
}

impl ServerInfo {
    /// What it does: the words of PgBouncer's SHOW SERVERS.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (self.client.get(), self.cancels.get()) {
            (0, 0) if self.warm.get() => "warm",
            (0, 0) => "idle",
            (0, _) => "being_canceled",
            (_, 0) => "active",
            (_, _) => "active_cancel",
        }
    }
}

impl Drop for ServerInfo {
    fn drop(&mut self) {
        if self.moved.get() {
            return;
        }
        self.pool.totals.add(Count::Closed, 1);
        self.pool.totals.add_time(Count::LifetimeUs, self.opened.elapsed());
    }
}
