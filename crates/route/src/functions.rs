//! Tracks which database functions can leave state in a session, so that only the statements that run them
//! are checked.
//!
//! If the cached catalog may have been stale during a transaction, the session then verifies it, and re-evaluates the
//! transaction before releasing its connection. One session reads changed definitions, and the others use its result. A
//! large catalog is verified in the background instead, except after a new call or the session's own DDL.

mod catalog;
mod check;
mod shared;

use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::sync::Arc;
use core::cell::RefCell;

pub(crate) use catalog::{CatalogBuilder, FunctionCatalog};
pub(crate) use check::PREAMBLE;
pub use check::{CatalogCheck, CheckProgress};
use shared::Reading;
pub use shared::{CatalogState, SharedCatalog};

use crate::sql::Reference;

/// Multiplies the cached catalog's validity period for a query that names no function.
const PLAIN_READ_FACTOR: u64 = 10;
/// Rate-limits catalog reads: the next read is delayed in proportion to the size of the definitions.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// The delay after a failed read of the catalog.
const RETRY_MS: u64 = 10_000;
/// The maximum size of `FunctionCache::called`. Beyond it, calling an unseen function no longer triggers a
/// catalog verification.
const CALLED_MAX: usize = 4_096;

/// The function catalog that the sessions of one pool share on one thread.
#[derive(Debug)]
pub struct FunctionCache {
    shared: Rc<dyn SharedCatalog>,
    pub(crate) reading: Arc<Reading>,
    /// Set after a failed check: whether the error was transient, such as a timeout.
    pub(crate) failure: Option<bool>,
    /// How often this pool and thread have read the definitions.
    pub readings: u64,
    /// Until then, the catalog is verified in the background; 0 for a small one.
    trusted_until_ms: u64,
    /// A statement has relied on that since the last call of `begin_background_check`.
    is_used: bool,
    /// Counts the calls of `expire`.
    pub(crate) expirations: u64,
    /// The functions that clients have already called. A function not listed here may be newer than the
    /// cached catalog.
    called: BTreeSet<Reference>,
    now_ms: u64,
    verified_at_ms: Option<u64>,
    paused_until_ms: u64,
    /// Whether one session is already verifying the catalog ahead of its expiry. This keeps all sessions from
    /// verifying it at once.
    is_renewing: bool,
}

impl Default for FunctionCache {
    fn default() -> Self {
        Self::new(Rc::<RefCell<CatalogState>>::default())
    }
}

impl FunctionCache {
    pub fn new(shared: Rc<dyn SharedCatalog>) -> Self {
        Self {
            shared,
            reading: Arc::default(),
            failure: None,
            readings: 0,
            trusted_until_ms: 0,
            is_used: false,
            expirations: 0,
            called: BTreeSet::new(),
            now_ms: 0,
            verified_at_ms: None,
            paused_until_ms: 0,
            is_renewing: false,
        }
    }

    /// Also takes over a large catalog that another pool or thread has read.
    pub fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        let (latest, trusted_until_ms) =
            self.shared(|shared| (shared.latest.clone(), shared.trusted_until_ms()));
        self.trusted_until_ms = 0;
        if latest.is_large() {
            if !self.is_paused() {
                self.failure = None;
            }
            self.reading = latest;
            self.trusted_until_ms = trusted_until_ms;
        }
    }

    /// Whether the caller must run a [`CatalogCheck`] on a free connection, and then call `end_background_check`.
    pub fn begin_background_check(&mut self) -> bool {
        let is_used = core::mem::take(&mut self.is_used) && !self.is_paused();
        is_used && self.shared(|shared| shared.begin_background_check(self.now_ms))
    }

    pub fn end_background_check(&mut self, duration_ms: u64) {
        self.shared(|shared| shared.end_background_check(duration_ms, self.now_ms));
    }

    fn shared<T: Default>(&self, mut action: impl FnMut(&mut CatalogState) -> T) -> T {
        let mut result = T::default();
        self.shared.with(&mut |state| result = action(state));
        result
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.now_ms < self.paused_until_ms
    }

    /// Forces a verification of the catalog, because a client has changed a definition.
    pub fn expire(&mut self) {
        self.verified_at_ms = None;
        self.expirations += 1;
        self.shared(|shared| shared.is_expired = true);
    }

    /// Whether the cached catalog is old enough that this session must verify it after its transaction.
    /// Shortly before it expires, only the first caller gets `true`.
    pub(crate) fn claim_verification(
        &mut self,
        is_plain_read: bool,
        is_relevant: impl FnOnce() -> bool,
    ) -> bool {
        if self.now_ms < self.trusted_until_ms {
            self.is_used = self.is_used || is_relevant();
            return false;
        }
        let valid_ms = self.reading.valid_ms() * if is_plain_read { PLAIN_READ_FACTOR } else { 1 };
        let age_ms = self.verified_at_ms.map_or(u64::MAX, |at| self.now_ms.saturating_sub(at));
        age_ms >= valid_ms * 3 / 4
            && !self.is_paused()
            && is_relevant()
            && (age_ms >= valid_ms || !core::mem::replace(&mut self.is_renewing, true))
    }

    /// Whether `references` include a function that no client has called before.
    pub(crate) fn has_new_call(&self, references: &[Reference]) -> bool {
        references.iter().any(|r| matches!(r, Reference::Call(_)) && !self.called.contains(r))
            && self.called.len() < CALLED_MAX
            && !self.is_paused()
    }

    /// Uses and shares definitions that took `bytes` to read.
    fn publish(&mut self, reading: Reading, bytes: usize) {
        self.readings += 1;
        self.paused_until_ms = self.now_ms + bytes as u64 / BYTES_PER_SECOND * 1_000;
        let reading = Arc::new(reading);
        self.shared(|shared| {
            if shared.latest.number < reading.number {
                shared.latest = reading.clone();
            }
        });
        self.adopt(reading);
    }

    /// Uses a reading that has just been found to be current.
    fn adopt(&mut self, reading: Arc<Reading>) {
        self.shared(|shared| shared.verified_at_ms = self.now_ms);
        self.reading = reading;
        self.failure = None;
    }

    /// Marks the cached catalog as verified, and records the function calls in `references`.
    ///
    /// `expirations` is the value of `self.expirations` that the transaction saw. If `expire` has been called
    /// since, the catalog is not marked.
    pub(crate) fn confirm(&mut self, expirations: u64, references: &BTreeSet<Reference>) {
        if expirations == self.expirations {
            (self.verified_at_ms, self.is_renewing) = (Some(self.now_ms), false);
        }
        let room = CALLED_MAX - self.called.len();
        self.called.extend(references.iter().filter(|r| matches!(r, Reference::Call(_))).take(room));
    }

    fn record_failure(&mut self, is_transient: bool) {
        self.failure = Some(is_transient);
        self.paused_until_ms = self.now_ms + RETRY_MS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pool_reads_a_large_catalog_and_then_one_checks_it_in_the_background() {
        let shared = Rc::<RefCell<CatalogState>>::default();
        let mut caches = [(); 3].map(|()| FunctionCache::new(shared.clone()));
        let [lost, mut reader, mut waiter] = caches.each_mut().map(|cache| {
            let mut check = CatalogCheck::default();
            check.add_row(b"\0\x01\0\0\0\x048000");
            assert_eq!(check.end_query(cache), CheckProgress::NextQuery);
            check
        });
        assert!(reader.query().contains("pg_sleep") && !lost.query().contains("pg_sleep"));
        drop(lost);
        for expected in [CheckProgress::NextQuery, CheckProgress::Done] {
            assert_eq!([reader.end_query(&mut caches[1]), waiter.end_query(&mut caches[2])], [expected; 2]);
        }
        assert_eq!(caches.each_ref().map(|cache| cache.readings), [0, 1, 0]);
        let begun = caches.each_mut().map(|cache| {
            cache.set_time(100);
            cache.expire();
            assert!(!cache.claim_verification(false, || true));
            cache.begin_background_check()
        });
        assert_eq!(begun, [true, false, false]);
        caches[1].set_time(3_600_000);
        assert!(caches[1].claim_verification(false, || true), "nobody has checked the catalog meanwhile");
    }

    #[test]
    fn one_session_revalidates_the_function_cache_before_expiry_and_all_do_after_expiry() {
        let mut cache = FunctionCache::default();
        assert!(cache.claim_verification(true, || true));
        cache.confirm(0, &BTreeSet::new());
        for (now_ms, expected) in [(700, false), (800, true), (900, false), (1_000, true), (1_000, true)] {
            cache.set_time(now_ms);
            assert_eq!(cache.claim_verification(false, || true), expected, "{now_ms}");
            assert!(!cache.claim_verification(true, || true));
        }
        cache.expire();
        cache.confirm(0, &BTreeSet::new());
        assert!(cache.claim_verification(true, || true), "that verification may have preceded the change");
    }
}
