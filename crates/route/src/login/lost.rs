//! Tells the termination of a pool's backends from a restart of their server.
//!
//! Both send the same error. The next login to that server decides, before its connection serves a client.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use core::time::Duration;

use cluster::Time;

/// The entry of a server that never returns stays until there are this many.
const SERVERS_MAX: usize = 256;

/// The newest connection that was lost at each server, with the term in which that happened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LostConnections(BTreeMap<String, (Time, u64)>);

impl LostConnections {
    /// Records the loss of a connection whose login completed at `opened`.
    pub fn note(&mut self, address: &str, opened: Time, term: u64) {
        if self.0.len() >= SERVERS_MAX {
            self.0.pop_first();
        }
        let newest = self.0.entry(address.to_string()).or_default();
        *newest = (opened, term).max(*newest);
    }

    #[must_use]
    pub fn contains(&self, address: &str) -> bool {
        self.0.contains_key(address)
    }

    /// Returns whether a backend was terminated, given that its server has been running for `uptime`.
    pub fn logged_in(&mut self, address: &str, uptime: Duration, now: Time) -> bool {
        self.0.remove(address).is_some_and(|(opened, _)| uptime >= now.since(opened))
    }

    /// Returns whether a backend was terminated, given that its server refuses the pool. A primary never restarts
    /// within its term.
    pub fn refused(&mut self, address: &str, term: u64) -> bool {
        self.0.remove(address).is_some_and(|(_, lost_in)| lost_in == term)
    }
}
