//! How many of a server's connections one proxy may have.
//!
//! Proxies do not talk to each other, so each leaves connections free: the more it has, the more it leaves. A small
//! proxy can then grow into that room, and a large one finds too little free and shrinks.

use core::time::Duration;

use cluster::Time;

/// A proxy that has most of a server's connections leaves one in this many free.
const HEADROOM_DIVISOR: usize = 20;
/// Unused connections are closed until a further one in this many is free.
const SPARE_DIVISOR: usize = 10;
/// How long an observation is used, while more than half of the connections are taken and otherwise.
pub(super) const OBSERVATION_INTERVAL: Duration = Duration::from_secs(1);
const CALM_INTERVAL: Duration = Duration::from_secs(5);

/// The sessions that count toward one of PostgreSQL's limits, and how many it allows to ordinary roles.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub used: usize,
    pub limit: usize,
}

impl Usage {
    /// Whether fewer connections are free than the largest proxy leaves.
    #[must_use]
    pub fn is_in_headroom(self) -> bool {
        self.used + self.limit / HEADROOM_DIVISOR > self.limit
    }

    /// The connections that a proxy with `own` leaves free. It grows with the logarithm, so that the shares of busy
    /// proxies settle within a factor of about two, however many there are.
    fn headroom(self, own: usize) -> usize {
        let doublings = |count: usize| count.max(1).ilog2() as usize;
        (self.limit / HEADROOM_DIVISOR * doublings(own)).div_ceil(doublings(self.limit).max(1))
    }

    fn left_by_others(self, own: usize) -> usize {
        self.limit.saturating_sub(self.used.saturating_sub(own))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub allowed: usize,
    pub spare: usize,
    pub expires: Time,
}

impl Observation {
    pub fn of_server(usage: Usage, own: usize, previous: Option<Self>, now: Time) -> Self {
        let left = usage.left_by_others(own);
        let fitting = (1..=left).rev().find(|count| count + usage.headroom(*count) <= left).unwrap_or(1);
        // A client that leaks connections must not take the proxy's last ones.
        let kept =
            previous.map_or(0, |previous| previous.allowed).min(own).min(usage.limit / HEADROOM_DIVISOR);
        let interval = if usage.used > usage.limit / 2 { OBSERVATION_INTERVAL } else { CALM_INTERVAL };
        Self { allowed: fitting.max(kept), spare: usage.limit / SPARE_DIVISOR, expires: now + interval }
    }

    pub fn of_connection_limit(usage: Usage, own: usize, now: Time) -> Self {
        Self { allowed: usage.left_by_others(own), spare: 0, expires: now }
    }
}
