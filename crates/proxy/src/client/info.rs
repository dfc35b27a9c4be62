//! The state of one client, for the console, the metrics and the timeouts.
//!
//! The client's own task updates these fields without locking, allocating or reading the clock: it uses the
//! time of the thread's last 100 ms tick. A single duration can be off by a tick, but the errors average out,
//! because ticks are independent of queries.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Instant, SystemTime};

use route::session::SessionCounters;
use route::{Pin, Pins, Session};
use wire::start::Replication;

use crate::base::stats::{PoolStat, PoolTotals};
use crate::net::origin::Origin;
use crate::pool::Pool;
use crate::pool::pooled::PooledServer;

#[derive(Debug)]
pub struct ClientInfo {
    /// The process ID in the client's cancel key, which is also its ID on the console.
    pub id: u32,
    /// The client's address and the local address.
    pub addresses: (Option<SocketAddr>, Option<SocketAddr>),
    pub(super) is_from_balancer: bool,
    /// The TLS version and cipher; empty without TLS.
    pub tls: String,
    /// The value from the startup message.
    pub application_name: String,
    pub connected: SystemTime,
    /// The time of the last request.
    pub requested: Cell<Instant>,
    /// The `id` of the assigned server connection; 0 for none.
    pub server: Cell<u64>,
    /// When the client began to wait for a server or a read lease.
    pub waits: Cell<Option<Instant>>,
    pub pins: Cell<Pins>,
    /// Whether the client is pinned only by the lock that its current statement requests.
    pub awaits_lock: Cell<bool>,
    pub prepared: Cell<usize>,
    pub replication: Cell<Replication>,
    /// Whether the client asked for heartbeats.
    pub(super) heartbeats: Cell<bool>,
    /// Whether the client waits for the outcome of an in-doubt commit.
    pub(super) in_doubt: Cell<bool>,
    seen: Cell<SessionCounters>,
    /// The start of the running request.
    pub(super) busy_since: Cell<Option<Instant>>,
    /// The start of the open transaction or autocommit statement.
    pub open_since: Cell<Option<Instant>>,
    /// The end of the last request, or the time of the login.
    pub(super) idle_since: Cell<Instant>,
}

impl ClientInfo {
    #[must_use]
    pub fn new(id: u32, origin: &Origin, application_name: String, now: Instant) -> Rc<Self> {
        Rc::new(Self {
            id,
            addresses: origin.addresses,
            is_from_balancer: origin.is_from_balancer,
            tls: origin.tls.clone(),
            application_name,
            connected: SystemTime::now(),
            requested: Cell::new(now),
            server: Cell::new(0),
            waits: Cell::new(None),
            pins: Cell::default(),
            awaits_lock: Cell::new(false),
            prepared: Cell::new(0),
            replication: Cell::new(Replication::Off),
            heartbeats: Cell::new(false),
            in_doubt: Cell::new(false),
            seen: Cell::default(),
            busy_since: Cell::new(None),
            open_since: Cell::new(None),
            idle_since: Cell::new(now),
        })
    }

    /// Says why the client is pinned. A request for an advisory lock pins it before the lock is granted.
    #[must_use]
    pub fn describe(&self, pin: Pin) -> String {
        if pin == Pin::AdvisoryLock && self.awaits_lock.get() {
            return "has requested an advisory lock".to_string();
        }
        pin.to_string()
    }

    /// Copies the session's state, and adds its activity since the last call to the pool's counters.
    #[inline]
    pub fn note(&self, now: Instant, pool: &Pool, session: &Session, server: Option<&PooledServer>) {
        let counts = session.counts();
        if counts != self.seen.get() {
            self.count(now, &pool.totals, counts);
        }
        let id = server.map_or(0, |s| s.info.id);
        self.server.set(id);
        if let Some(server) = server {
            server.info.client.set(self.id);
            server.info.requested.set(self.requested.get());
            server.info.prepared.set(server.backend.prepared());
            self.pins.set(session.pins());
            self.awaits_lock.set(session.awaits_first_lock());
            let since = &server.info.pinned_since;
            since.set((!session.pins().is_empty()).then(|| since.get().unwrap_or(now)));
        }
        let open = server.is_some() && !session.is_between();
        timed(&self.open_since, open, now, &pool.totals, PoolStat::TransactionUs);
        let busy = session.is_busy();
        if !busy && self.busy_since.get().is_some() {
            self.idle_since.set(now);
        }
        timed(&self.busy_since, busy, now, &pool.totals, PoolStat::QueryUs);
    }

    fn count(&self, now: Instant, totals: &PoolTotals, counts: SessionCounters) {
        let seen = self.seen.replace(counts);
        // Use the counter to detect the end of a request. The session may never look idle in between, because
        // a pipelined request or one of the proxy's own queries can follow at once.
        if counts.answers != seen.answers {
            timed(&self.busy_since, false, now, totals, PoolStat::QueryUs);
            self.idle_since.set(now);
        }
        if counts.transactions != seen.transactions {
            timed(&self.open_since, false, now, totals, PoolStat::TransactionUs);
        }
        let more = |now: u32, then: u32| u64::from(now.wrapping_sub(then));
        let requests = more(counts.requests, seen.requests);
        if requests > 0 {
            self.requested.set(now);
        }
        totals.add(PoolStat::Queries, requests);
        totals.add(PoolStat::Transactions, more(counts.transactions, seen.transactions));
        totals.add(PoolStat::ClientParses, more(counts.parses, seen.parses));
        totals.add(PoolStat::ServerParses, more(counts.server_parses, seen.server_parses));
        totals.add(PoolStat::Binds, more(counts.binds, seen.binds));
    }

    /// The client's address and port, for the log.
    pub(super) fn address_label(&self) -> String {
        self.addresses.0.map_or("[local]".to_string(), |address| address.to_string())
    }

    /// The state in the terms of `pg_stat_activity`, or `waiting`.
    pub fn activity(&self) -> &'static str {
        if self.waits.get().is_some() {
            "waiting"
        } else if self.busy_since.get().is_some() || self.replication.get() != Replication::Off {
            "active"
        } else if self.open_since.get().is_some() {
            "idle in transaction"
        } else {
            "idle"
        }
    }

    /// The `state` column of SHOW CLIENTS.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match (self.waits.get(), self.server.get()) {
            (Some(_), _) => "waiting",
            (None, 0) => "idle",
            (None, _) => "active",
        }
    }
}

#[inline]
fn timed(since: &Cell<Option<Instant>>, is: bool, now: Instant, totals: &PoolTotals, what: PoolStat) {
    match (since.get(), is) {
        (None, true) => since.set(Some(now)),
        (Some(then), false) => {
            // Most requests begin and end within one tick.
            if now != then {
                totals.add_time(what, now.saturating_duration_since(then));
            }
            since.set(None);
        }
        (None, false) | (Some(_), true) => {}
    }
}

#[cfg(test)]
impl ClientInfo {
    /// A test client whose request, transaction and idle period began at these times.
    pub fn at(now: Instant, busy: Option<Instant>, open: Option<Instant>, rests: Instant) -> Self {
        let info = Self::new(1, &Origin::default(), String::new(), now);
        info.busy_since.set(busy);
        info.open_since.set(open);
        info.idle_since.set(rests);
        Rc::into_inner(info).expect("the only reference")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn query_time_runs_from_the_first_busy_tick_to_the_first_idle_tick() {
        let (totals, since, start) = (PoolTotals::default(), Cell::new(None), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        for (ms, is) in [(0, true), (100, true), (300, false), (400, false)] {
            timed(&since, is, at(ms), &totals, PoolStat::QueryUs);
        }
        assert_eq!(totals.now()[PoolStat::QueryUs as usize], 300_000);
    }
}
