//! Exponential backoff for failed server logins, for each pool and address.
//!
//! A stopped server refuses connections within microseconds, so waiting clients would cause a busy loop.
//! Unlike PgBouncer's 15 s (`server_login_retry`), the delay is short and any routing change clears it, so
//! that it never prolongs a failover.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The delay after the first failure. It doubles with each consecutive failure.
pub const PAUSE_FIRST: Duration = Duration::from_millis(20);
pub const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The last failure of one pool at each server address.
#[derive(Debug, Default)]
pub struct Backoff(RefCell<BTreeMap<Rc<str>, BackoffEntry>>);

#[derive(Clone, Copy, Debug)]
struct BackoffEntry {
    at: Instant,
    pause: Duration,
}

impl Backoff {
    /// Whether the backoff allows a login to this address now. After a failure, only one login runs at a
    /// time.
    #[must_use]
    pub fn may_try(&self, address: &str, now: Instant, under_way: usize) -> bool {
        self.0.borrow().get(address).is_none_or(|f| under_way == 0 && now >= f.at + f.pause)
    }

    /// Whether the last login to this address has failed within the last second.
    #[inline]
    #[must_use]
    pub fn has_failed(&self, address: &str) -> bool {
        self.0.borrow().get(address).is_some_and(|failure| failure.at.elapsed() < Duration::from_secs(1))
    }

    /// Records the failure of a login that began at `begun`, and returns the delay before the next attempt.
    pub fn failed(&self, address: &Rc<str>, begun: Instant, now: Instant) -> Duration {
        let mut failures = self.0.borrow_mut();
        let pause = match failures.get(address) {
            None => PAUSE_FIRST,
            // Concurrent attempts count as one failure.
            Some(last) if begun < last.at => last.pause,
            Some(last) => (last.pause * 2).min(PAUSE_MAX),
        };
        failures.insert(address.clone(), BackoffEntry { at: now, pause });
        pause
    }

    pub fn succeeded(&self, address: &str) {
        self.0.borrow_mut().remove(address);
    }

    /// Clears all failures after a routing change.
    pub fn forget(&self) {
        self.0.borrow_mut().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum_and_resets_on_success() {
        let (backoff, start) = (Backoff::default(), Instant::now());
        let (a, b): (Rc<str>, Rc<str>) = ("a:1".into(), "b:1".into());
        let mut now = start;
        for ms in [20, 40, 80, 160, 250, 250] {
            assert!(backoff.may_try(&a, now, 0));
            assert_eq!(backoff.may_try(&a, now, 1), ms == 20, "one at a time after the first failure");
            let pause = backoff.failed(&a, now, now);
            assert_eq!(pause, Duration::from_millis(ms));
            assert!(!backoff.may_try(&a, now, 0) && backoff.may_try(&b, now, 1));
            now += pause;
        }
        backoff.succeeded(&a);
        assert_eq!(backoff.failed(&a, now, now), PAUSE_FIRST);
        backoff.forget();
        assert!(backoff.may_try(&a, now, 1));
    }

    #[test]
    fn concurrent_failures_count_once() {
        let (backoff, start) = (Backoff::default(), Instant::now());
        let a: Rc<str> = "a:1".into();
        for ms in 1..=16 {
            let now = start + Duration::from_millis(ms);
            assert_eq!(backoff.failed(&a, start, now), PAUSE_FIRST);
        }
    }
}
