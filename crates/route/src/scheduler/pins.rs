//! How many of the connections under a limit may be pinned.
//!
//! Requests for a pin are granted in order. One that finds no room cannot tell at once whether the earlier pins will
//! last, like those of listeners, or end in a moment, like a brief lock. It therefore waits until they have ended or
//! have lasted for `BRIEF_PIN`.

use core::time::Duration;

use cluster::Time;

use super::{Limit, Limits, Scheduler};

/// A pin that has lasted this long is not expected to end soon.
pub const BRIEF_PIN: Duration = Duration::from_millis(200);

pub type PinId = u64;

/// The answer to a request for a pin, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PinVerdict {
    Granted,
    /// Ask again shortly.
    Wait,
    Refused,
}

impl Scheduler {
    /// Counts a connection that is pinned, or whose client asks for a pin.
    pub fn pin(&mut self, limits: Limits, now: Time) -> PinId {
        let id = self.next_pin;
        self.next_pin += 1;
        for index in limits.0 {
            self.limits[index].pins.insert(id, now);
        }
        id
    }

    /// Call this whenever a waiting client asks again, so that its wait does not count toward the age of its pin.
    pub fn renew_pin(&mut self, limits: Limits, id: PinId, now: Time) {
        for index in limits.0 {
            self.limits[index].pins.insert(id, now);
        }
    }

    pub fn unpin(&mut self, limits: Limits, id: PinId) {
        for index in limits.0 {
            self.limits[index].pins.remove(&id);
        }
    }

    /// Decides on the request `id` of a client whose pool has `size` connections.
    #[must_use]
    pub fn decide_on_pin(&self, limits: Limits, id: PinId, size: usize, now: Time) -> PinVerdict {
        let mut verdict = PinVerdict::Granted;
        for index in limits.0 {
            let limit = &self.limits[index];
            let Some(max) = limit.pins_max(size) else { continue };
            if let Some((_, since)) = limit.pins.range(..id).nth(max - 1) {
                let is_lasting = now.since(*since) >= BRIEF_PIN;
                verdict = verdict.max(if is_lasting { PinVerdict::Refused } else { PinVerdict::Wait });
            }
        }
        verdict
    }
}

impl Limit {
    /// Pins may take all but `size` connections, or four fifths if that is more. Half of `size` is always allowed.
    fn pins_max(&self, size: usize) -> Option<usize> {
        let configured = self.configured.filter(|max| *max > size);
        let max = configured.into_iter().chain(self.observed.map(|seen| seen.allowed)).min()?;
        let for_transactions = size.min(max / 5).max(1);
        Some(max.saturating_sub(for_transactions).max(size.div_ceil(2)).max(1))
    }
}
