//! Decides which pool gets a server connection when pools share a limit.
//!
//! Each connection counts toward three limits: its user's, its database's and its server's. The rules are:
//!
//! 1. A pool may open a connection if each limit has room for it and for all clients that came earlier.
//! 2. A connection that no client is using is closed if an earlier client of another pool lacks room.
//! 3. A proxy leaves some of a server's connections to others; see `usage`.
//! 4. Pinned connections leave part of a limit to transactions, because they are not released; see `pins`.
//!
//! Within a pool, clients are served in order and without the scheduler.

mod pins;
mod usage;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use cluster::Time;

pub use pins::{BRIEF_PIN, PinId, PinVerdict};
pub use usage::Usage;
use usage::{OBSERVATION_INTERVAL, Observation};

/// How much earlier a client must have come to take a connection from a busy pool. It costs a login.
pub const HEAD_START: Duration = Duration::from_millis(50);

/// What a limit applies to. A client passes the limits in this order, and keeps its place at each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    User,
    Database,
    Server,
}

const SCOPES: [Scope; 3] = [Scope::User, Scope::Database, Scope::Server];

/// The three limits that a connection counts toward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits([usize; 3]);

/// Identifies a queue of clients. Only its first client is known to the scheduler.
pub type QueueId = u64;

/// A client that waits for a new connection.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    pub queue: QueueId,
    pub since: Time,
    /// Whether its pool has a connection that may be released to it.
    pub has_alternative: bool,
}

/// How much a pool needs a connection that none of its clients is using.
#[derive(Clone, Copy, Debug)]
pub enum Need {
    /// A client of the pool has been waiting since then.
    Waiting(Time),
    /// The connection was in use a moment ago.
    Recent,
    Unused,
}

#[derive(Debug, Default)]
struct Limit {
    /// Includes logins in progress.
    connections: usize,
    logins: usize,
    /// The pinned connections and the requests for a pin, with the time of each request.
    pins: BTreeMap<PinId, Time>,
    /// From the proxy's configuration.
    configured: Option<usize>,
    /// From PostgreSQL's `max_connections` or `CONNECTION LIMIT`.
    observed: Option<Observation>,
    /// The connections that the proxy had when PostgreSQL refused one more, and when to try again.
    refused_at: Option<(usize, Time)>,
    waiters: BTreeSet<(Time, QueueId)>,
}

#[derive(Debug, Default)]
pub struct Scheduler {
    /// Outside a cluster, only the configured limits apply to logins, as in PgBouncer.
    shares_servers: bool,
    names: [BTreeMap<String, usize>; 3],
    limits: Vec<Limit>,
    waiters: BTreeMap<QueueId, (Waiter, Limits)>,
    next_pin: PinId,
}

impl Scheduler {
    pub fn share_servers(&mut self) {
        self.shares_servers = true;
    }

    pub fn limits(&mut self, user: &str, database: &str, server: &str) -> Limits {
        let user = self.index(Scope::User, user);
        let database = self.index(Scope::Database, database);
        Limits([user, database, self.index(Scope::Server, server)])
    }

    /// Sets the maximum number of connections; 0 means no limit.
    pub fn configure(&mut self, limits: Limits, scope: Scope, max: usize) {
        let index = limits.0[scope as usize];
        self.limits[index].configured = if max == 0 { None } else { Some(max) };
    }

    /// Records what PostgreSQL has reported; `None` if it has no such limit.
    pub fn observe(&mut self, limits: Limits, scope: Scope, usage: Option<Usage>, now: Time) {
        let index = limits.0[scope as usize];
        let limit = &mut self.limits[index];
        let own = limit.connections - limit.logins;
        limit.observed = usage.map(|usage| match scope {
            Scope::Server => Observation::of_server(usage, own, limit.observed, now),
            Scope::User | Scope::Database => Observation::of_connection_limit(usage, own, now),
        });
    }

    /// Records that PostgreSQL has refused a login at this limit. For a moment, the pools share what they have.
    pub fn refused(&mut self, limits: Limits, scope: Scope, now: Time) {
        let limit = &mut self.limits[limits.0[scope as usize]];
        limit.refused_at = Some(((limit.connections - limit.logins).max(1), now + OBSERVATION_INTERVAL));
    }

    /// Counts a new connection, or returns the limit that has no room for it. A waiter then keeps its place until
    /// it asks again or is withdrawn. Without a waiter, the connection ranks last.
    pub fn open(&mut self, limits: Limits, waiter: Option<Waiter>, now: Time) -> Result<(), Scope> {
        if let Some(waiter) = waiter {
            self.withdraw(waiter.queue);
        }
        let Some(full) = SCOPES.into_iter().find(|scope| !self.admits(limits, *scope, waiter, now)) else {
            self.opened(limits);
            for index in limits.0 {
                self.limits[index].logins += 1;
            }
            return Ok(());
        };
        if let Some(waiter) = waiter {
            for index in &limits.0[..=full as usize] {
                self.limits[*index].waiters.insert((waiter.since, waiter.queue));
            }
            self.waiters.insert(waiter.queue, (waiter, limits));
        }
        Err(full)
    }

    pub fn withdraw(&mut self, queue: QueueId) {
        let Some((waiter, limits)) = self.waiters.remove(&queue) else { return };
        for index in limits.0 {
            self.limits[index].waiters.remove(&(waiter.since, queue));
        }
    }

    /// Call this once after `open`, when the login has succeeded or failed. Until then the server may not count it.
    pub fn end_login(&mut self, limits: Limits) {
        for index in limits.0 {
            self.limits[index].logins -= 1;
        }
    }

    /// Counts a connection without checking for room.
    pub fn opened(&mut self, limits: Limits) {
        for index in limits.0 {
            self.limits[index].connections += 1;
        }
    }

    pub fn closed(&mut self, limits: Limits) {
        for index in limits.0 {
            self.limits[index].connections -= 1;
        }
    }

    /// Call this before `opened` for a connection that already exists, and that was observed as another client's.
    pub fn adopt(&mut self, limits: Limits) {
        if let Some(observed) = &mut self.limits[limits.0[Scope::Server as usize]].observed {
            observed.allowed += 1;
        }
    }

    /// Whether `must_close` can be true for any connection.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        !self.waiters.is_empty()
            || self.names[Scope::Server as usize].values().any(|index| self.is_over(*index))
    }

    /// Whether to close a connection that no client is using.
    #[must_use]
    pub fn must_close(&self, limits: Limits, need: Need, now: Time) -> bool {
        let comes_first = |(_, queue): &&(Time, QueueId)| {
            let (waiter, _) = &self.waiters[queue];
            match need {
                Need::Waiting(since) => waiter.since + HEAD_START <= since,
                Need::Recent => waiter.since + HEAD_START <= now || !waiter.has_alternative,
                Need::Unused => true,
            }
        };
        let lacks_room = |scope: &Scope| {
            let index = limits.0[*scope as usize];
            let Some(room) = self.room(index, *scope) else { return false };
            self.limits[index].waiters.iter().filter(comes_first).nth(room).is_some()
        };
        self.is_over(limits.0[Scope::Server as usize]) || SCOPES.iter().any(lacks_room)
    }

    /// Whether the proxy has more connections to this server than it may.
    #[must_use]
    pub fn exceeds_share(&self, limits: Limits) -> bool {
        self.is_over(limits.0[Scope::Server as usize])
    }

    /// Whether unused connections to this server should be closed for clients that this proxy cannot see.
    #[must_use]
    pub fn is_nearly_full(&self, server: &str) -> bool {
        let Some(limit) = self.names[Scope::Server as usize].get(server).map(|index| &self.limits[*index])
        else {
            return false;
        };
        self.shares_servers
            && limit.observed.is_some_and(|seen| limit.connections + seen.spare > seen.allowed)
    }

    /// Whether the caller is to observe the server again.
    pub fn claim_observation(&mut self, server: &str, now: Time) -> bool {
        let index = self.index(Scope::Server, server);
        self.claim(index, now)
    }

    fn admits(&mut self, limits: Limits, scope: Scope, waiter: Option<Waiter>, now: Time) -> bool {
        let index = limits.0[scope as usize];
        self.limits[index].refused_at.take_if(|(_, expires)| now >= *expires);
        let Some(room) = self.room(index, scope) else { return true };
        let is_earlier = |other: &&(Time, QueueId)| waiter.is_none_or(|own| **other < (own.since, own.queue));
        let earlier = self.limits[index].waiters.iter().take_while(is_earlier).take(room + 1).count();
        // Only a login shows whether other clients have left a full server.
        earlier < room || scope == Scope::Server && waiter.is_some() && earlier == 0 && self.claim(index, now)
    }

    /// `None` if there is no limit.
    fn room(&self, index: usize, scope: Scope) -> Option<usize> {
        let limit = &self.limits[index];
        let max = match scope {
            Scope::Server => limit.observed.filter(|_| self.shares_servers).map(|seen| seen.allowed),
            Scope::User | Scope::Database => limit.configured,
        };
        let max = max.into_iter().chain(limit.refused_at.map(|(count, _)| count)).min()?;
        Some(max.saturating_sub(limit.connections))
    }

    fn is_over(&self, server: usize) -> bool {
        let limit = &self.limits[server];
        self.shares_servers && limit.observed.is_some_and(|seen| limit.connections > seen.allowed)
    }

    fn claim(&mut self, server: usize, now: Time) -> bool {
        let Some(seen) = &mut self.limits[server].observed else { return false };
        let is_due = self.shares_servers && now >= seen.expires;
        if is_due {
            seen.expires = now + OBSERVATION_INTERVAL;
        }
        is_due
    }

    fn index(&mut self, scope: Scope, name: &str) -> usize {
        let names = &mut self.names[scope as usize];
        if let Some(index) = names.get(name) {
            return *index;
        }
        names.insert(name.to_string(), self.limits.len());
        self.limits.push(Limit::default());
        self.limits.len() - 1
    }
}
