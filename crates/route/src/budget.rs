//! Shares one server's connections among all pools of a proxy.
//!
//! Proxies do not talk to each other. Each observes how many connections the server has left, and frees idle ones while
//! there are few, so that the others find room too.

use core::time::Duration;

use cluster::Time;

/// A pool may always have this many connections. A program may need a second one to finish its transaction.
pub const POOL_FLOOR: usize = 2;
/// One connection in this many is left to direct clients, and to pools below `POOL_FLOOR`.
const RESERVE_DIVISOR: usize = 20;
/// Idle connections are closed until, besides the reserve, one in this many is free.
const SPARE_DIVISOR: usize = 10;
/// How long an observation is used, while more than half of the connections are taken and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const CALM_INTERVAL: Duration = Duration::from_secs(5);
/// How long a refused pool keeps its precedence. One that still has waiting clients asks again before that.
const PRECEDENCE: Duration = Duration::from_millis(250);

/// The sessions of a server, and how many it allows to ordinary roles.
#[derive(Clone, Copy, Debug)]
pub struct ServerUsage {
    pub used: usize,
    pub limit: usize,
}

impl ServerUsage {
    #[must_use]
    pub fn is_in_reserve(self) -> bool {
        self.used > self.poolable()
    }

    fn poolable(self) -> usize {
        self.limit - self.limit / RESERVE_DIVISOR
    }
}

#[derive(Debug, Default)]
pub struct ServerBudget {
    /// This proxy's connections, including logins in progress.
    own: usize,
    /// How many it may have; `None` before the first observation.
    allowed: Option<usize>,
    spare: usize,
    next_observation: Time,
    /// The size of the smallest pool that was refused, and when.
    refused: Option<(usize, Time)>,
}

impl ServerBudget {
    pub fn count(&mut self, change: isize) {
        self.own = self.own.saturating_add_signed(change);
    }

    pub fn observe(&mut self, usage: ServerUsage, now: Time) {
        self.allowed = Some(usage.poolable().saturating_sub(usage.used.saturating_sub(self.own)));
        self.spare = usage.limit / SPARE_DIVISOR;
        self.next_observation =
            now + if usage.used > usage.limit / 2 { BUSY_INTERVAL } else { CALM_INTERVAL };
    }

    /// Whether the caller is to observe the server again.
    pub fn claim_observation(&mut self, now: Time) -> bool {
        let is_due = self.allowed.is_some() && now >= self.next_observation;
        if is_due {
            self.next_observation = now + BUSY_INTERVAL;
        }
        is_due
    }

    /// Whether a pool with `size` connections and a waiting client may log in. Such a login also observes the server.
    pub fn may_open(&mut self, size: usize, now: Time) -> bool {
        if self.is_outranked(size, now) {
            return false;
        }
        if size < POOL_FLOOR || self.has_room(1) || self.claim_observation(now) {
            self.refused = None;
            return true;
        }
        self.refused = Some((size, now));
        false
    }

    /// Whether a busy pool with `size` connections must close the one that it has just released.
    #[must_use]
    pub fn must_yield(&self, size: usize, now: Time) -> bool {
        size > POOL_FLOOR && (!self.has_room(0) || !self.has_room(1) && self.is_outranked(size - 1, now))
    }

    /// Whether idle connections should be closed although no client of this proxy waits.
    #[must_use]
    pub fn is_tight(&self) -> bool {
        !self.has_room(self.spare)
    }

    #[must_use]
    pub fn has_room(&self, count: usize) -> bool {
        self.allowed.is_none_or(|allowed| self.own + count <= allowed)
    }

    fn is_outranked(&self, size: usize, now: Time) -> bool {
        self.refused.is_some_and(|(smallest, at)| smallest < size && now.since(at) < PRECEDENCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_pools_converge_to_equal_shares_and_leave_the_reserve() {
        let mut budget = ServerBudget::default();
        let mut pools = [85, 0, 0];
        let mut logins = 0;
        budget.count(85);
        for tick in 0..200 {
            let now = Time(Duration::from_millis(100 * tick));
            budget.observe(ServerUsage { used: 10 + budget.own, limit: 100 }, now);
            for size in &mut pools {
                if budget.must_yield(*size, now) {
                    *size -= 1;
                    budget.count(-1);
                }
                while budget.may_open(*size, now) {
                    *size += 1;
                    budget.count(1);
                    logins += 1;
                }
            }
        }
        pools.sort_unstable();
        assert_eq!(pools, [28, 28, 29]);
        assert!(logins < 70, "{logins}");
    }
}
