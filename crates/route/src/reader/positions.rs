//! The servers' WAL positions as one thread knows them, and the queries that its readers wait for.
//!
//! Each server has at most one query in flight. Readers that arrive meanwhile share the next one.

use alloc::collections::BTreeMap;
use core::time::Duration;

use cluster::Time;

/// Readers skip a standby that was behind at most this long ago.
const BEHIND_FOR: Duration = Duration::from_millis(100);

/// Identifies one run of a postmaster. Within it, a server's data only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Instance(pub u64);

/// A server's answer to the query for its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub instance: Instance,
    pub is_primary: bool,
    /// The server shows every commit up to this LSN.
    pub reached: u64,
    /// The server has shown no commit beyond this LSN.
    pub bound: u64,
    /// Whether the standbys can reach `bound` without more WAL being flushed.
    pub is_flushed: bool,
}

impl Position {
    /// The insert position is used, because it also covers commits with `synchronous_commit = off`.
    #[must_use]
    pub fn of_primary(instance: Instance, flushed: u64, inserted: u64) -> Self {
        Self {
            instance,
            is_primary: true,
            reached: inserted,
            bound: inserted,
            is_flushed: flushed >= inserted,
        }
    }

    /// A commit becomes visible just before the replay position advances past it. If more WAL has been received,
    /// the next record may therefore be visible too.
    #[must_use]
    pub fn of_standby(instance: Instance, replayed: u64, received: u64) -> Self {
        let is_idle = received <= replayed;
        let bound = replayed.saturating_add(u64::from(!is_idle));
        Self { instance, is_primary: false, reached: replayed, bound, is_flushed: is_idle }
    }
}

#[derive(Debug, Default)]
struct Server {
    /// The number of the last query that was sent, and of the last that has ended.
    sent: u64,
    answered: u64,
    answered_at: Time,
    is_wanted: bool,
    /// `None` if the last query failed.
    position: Option<Position>,
    /// The last two answers were the same.
    is_stalled: bool,
    /// A term and an LSN that the standby did not reach in time, and has not reached since.
    missed: Option<(u64, u64)>,
}

#[derive(Debug)]
pub struct Positions<S> {
    servers: BTreeMap<S, Server>,
    /// The number of queries sent to all servers. It orders a query and a reader's arrival without a clock.
    queries: u64,
    needs_flush: bool,
}

impl<S> Default for Positions<S> {
    fn default() -> Self {
        Self { servers: BTreeMap::new(), queries: 0, needs_flush: false }
    }
}

impl<S: Clone + Ord> Positions<S> {
    /// The servers to which a query should be sent.
    pub fn wanted(&self) -> impl Iterator<Item = &S> {
        self.servers.iter().filter(|(_, server)| server.is_wanted).map(|(id, _)| id)
    }

    /// Returns whether a query should be sent now, and if so, records it as sent.
    pub fn begin_query(&mut self, id: &S) -> bool {
        let Some(server) = self.servers.get_mut(id) else { return false };
        if !server.is_wanted || server.sent > server.answered {
            return false;
        }
        self.queries += 1;
        (server.sent, server.is_wanted) = (self.queries, false);
        true
    }

    /// Records the result of the query in flight, and returns whether it is the same as the last.
    pub fn end_query(&mut self, id: &S, position: Option<Position>, now: Time) -> bool {
        let Some(server) = self.servers.get_mut(id) else { return false };
        server.is_stalled = server.position == position;
        (server.position, server.answered, server.answered_at) = (position, server.sent, now);
        server.missed.take_if(|(_, lsn)| position.is_some_and(|position| position.reached >= *lsn));
        server.is_stalled
    }

    /// Whether the primary should commit something, because readers wait for WAL that it has not flushed.
    #[must_use]
    pub fn needs_flush(&self) -> bool {
        self.needs_flush
    }

    pub fn begin_flush(&mut self) {
        self.needs_flush = false;
    }

    /// Forgets the other servers, unless a query to them is under way.
    pub fn retain(&mut self, is_known: impl Fn(&S) -> bool) {
        self.servers.retain(|id, server| is_known(id) || server.is_wanted || server.sent > server.answered);
    }

    /// The last known position of a server.
    #[must_use]
    pub fn get(&self, id: &S) -> Option<Position> {
        self.servers.get(id)?.position
    }

    pub(super) fn forget(&mut self, id: &S) {
        if let Some(server) = self.servers.get_mut(id) {
            server.position = None;
        }
    }

    /// A mark that precedes every query not yet sent.
    pub(super) fn mark(&self) -> u64 {
        self.queries
    }

    /// Whether a query that was sent after `mark` has ended.
    pub(super) fn has_answered(&self, id: &S, mark: u64) -> bool {
        self.servers.get(id).is_some_and(|server| server.answered > mark)
    }

    /// Requests a query, unless one that was sent after `mark` is in flight.
    pub(super) fn ask(&mut self, id: &S, mark: u64) {
        let server = self.servers.entry(id.clone()).or_default();
        server.is_wanted |= server.sent <= mark.max(server.answered);
    }

    pub(super) fn is_stalled(&self, id: &S) -> bool {
        self.servers.get(id).is_some_and(|server| server.is_stalled)
    }

    pub(super) fn want_flush(&mut self) {
        self.needs_flush = true;
    }

    pub(super) fn note_miss(&mut self, id: &S, term: u64, lsn: u64) {
        self.servers.entry(id.clone()).or_default().missed = Some((term, lsn));
    }

    /// Whether a standby has still not replayed what an earlier reader waited for in vain.
    pub(super) fn is_behind(&self, id: &S, term: u64, now: Time) -> bool {
        let Some(server) = self.servers.get(id) else { return false };
        let is_current = server.sent > server.answered || now.since(server.answered_at) < BEHIND_FOR;
        is_current && server.missed.is_some_and(|(missed_in, _)| missed_in == term)
    }
}
