//! The state of a server connection that stays visible while a client has borrowed it.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Instant, SystemTime};

use wire::start::Replication;

use super::Pool;
use crate::base::stats::PoolStat;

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
    /// Since when that client has been pinned to it.
    pub pinned_since: Cell<Option<Instant>>,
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
        self.pool.totals.add(PoolStat::Closed, 1);
        self.pool.totals.add_time(PoolStat::LifetimeUs, self.opened.elapsed());
    }
}
