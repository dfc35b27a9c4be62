//! Caches a pool's login privileges and settings from the system catalogs, for all threads.
//!
//! PostgreSQL checks privileges and applies `ALTER DATABASE … SET` and `ALTER ROLE … SET` only at login, and
//! a pooled connection outlives many clients. This module keeps the result of the last catalog check, and
//! decides when to check again, when to refuse new clients and when to replace the pool's connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use os::sync::Mutex;
use tokio::sync::Notify;

use crate::server::ConnectError;

/// How long the result of a catalog check is cached.
const VALID_FOR: Duration = Duration::from_secs(1);
/// How long logins wait for a catalog check, measured from its start.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The maximum number of servers for which a `SessionFingerprint` is cached.
const SERVERS_MAX: usize = 256;
const FRESH_READS_VALUES: [Option<bool>; 3] = [None, Some(false), Some(true)];

/// The catalog values that determine the initial state of a session. Connections are interchangeable while
/// these stay the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionFingerprint {
    /// The OID of the database; `None` if the role no longer exists.
    pub database: Option<u32>,
    /// The role's identity and a hash of the settings that apply at login.
    pub session: String,
}

/// The result of one catalog check.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatalogSnapshot {
    pub fingerprint: SessionFingerprint,
    /// The error with which the server would refuse a login.
    pub denial: Option<ConnectError>,
}

/// Whether a client login must start a catalog check, and how long it waits for the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoginCheck {
    /// Whether the login must find a connection on which to read the catalogs.
    pub start: bool,
    /// The deadline for the result; `None` if the login does not wait.
    pub wait_until: Option<Instant>,
}

/// One pool's last catalog check, and the state of the check in progress.
#[derive(Debug, Default)]
pub(crate) struct AccessCache {
    /// Notified when a check ends.
    pub finished: Notify,
    /// Incremented to replace the pool's connections: those opened under an earlier value are not reused.
    generation: AtomicU64,
    /// Whether a catalog check is waiting for a free connection to run on.
    requested: AtomicBool,
    /// The index in `FRESH_READS_VALUES` of the greatest value in `AccessState::fresh_reads`.
    fresh_reads: AtomicU8,
    state: Mutex<AccessState>,
}

#[derive(Debug, Default)]
struct AccessState {
    /// The last fingerprint read from each server address. They are kept apart because a standby sees a
    /// change later than the primary.
    fingerprints: BTreeMap<String, SessionFingerprint>,
    /// The value of `tanist.fresh_reads` at the last login to each server.
    fresh_reads: BTreeMap<String, Option<bool>>,
    denial: Option<ConnectError>,
    /// When the last check ended.
    checked: Option<Instant>,
    /// When the check in progress started.
    started: Option<Instant>,
}

impl AccessCache {
    /// The generation of connections that are opened now.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Decides whether a client login must wait for a catalog check, and requests a check if one is due.
    ///
    /// A cached refusal is always rechecked, so that a GRANT takes effect at once.
    pub fn begin(&self, now: Instant) -> LoginCheck {
        let mut state = self.state.lock();
        if let Some(started) = state.started {
            let wait_until = Some(started + WAIT_MAX).filter(|end| now < *end);
            return LoginCheck { start: wait_until.is_none() && self.is_requested(), wait_until };
        }
        if state.denial.is_none() && state.checked.is_some_and(|checked| now < checked + VALID_FOR) {
            return LoginCheck { start: false, wait_until: None };
        }
        state.started = Some(now);
        self.request();
        LoginCheck { start: true, wait_until: Some(now + WAIT_MAX) }
    }

    /// Requests that the catalog check run on the next free connection.
    pub fn request(&self) {
        self.requested.store(true, Ordering::Relaxed);
    }

    /// Whether a check is waiting for a connection.
    #[inline]
    pub fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }

    /// Claims the requested catalog check. Only one caller succeeds, and it must call `finish`.
    #[inline]
    pub fn claim(&self) -> bool {
        self.is_requested() && self.requested.swap(false, Ordering::Relaxed)
    }

    /// Ends the check in progress, with or without a result.
    pub fn finish(&self, now: Instant) {
        let mut state = self.state.lock();
        state.started = None;
        state.checked = Some(now);
        self.requested.store(false, Ordering::Relaxed);
        drop(state);
        self.finished.notify_waiters();
    }

    /// Makes the next login read the catalogs.
    pub fn expire(&self) {
        self.state.lock().checked = None;
    }

    /// Records a catalog snapshot from the server at `address`, unless the connection that read it is from an
    /// older generation. Returns whether the fingerprint changed, in which case the pool's connections must
    /// be replaced.
    pub fn record(&self, generation: u64, address: &str, snapshot: CatalogSnapshot) -> bool {
        let mut state = self.state.lock();
        if generation != self.generation() {
            return false;
        }
        state.denial = snapshot.denial;
        let changed = state.fingerprints.get(address).is_some_and(|known| *known != snapshot.fingerprint);
        if changed {
            self.next_generation(&mut state);
        }
        if state.fingerprints.len() >= SERVERS_MAX {
            state.fingerprints.clear();
            state.fresh_reads.clear();
        }
        // Ignore a fingerprint read on a connection whose role was dropped: it would not describe a new role
        // of the same name.
        if snapshot.fingerprint.database.is_some() {
            state.fingerprints.insert(address.to_string(), snapshot.fingerprint);
        }
        changed
    }

    /// The value of `tanist.fresh_reads` that `ALTER ROLE` or `ALTER DATABASE` sets. If the servers differ, `on` wins,
    /// because a standby that lags does not know of it yet.
    #[inline]
    pub fn fresh_reads(&self) -> Option<bool> {
        *FRESH_READS_VALUES.get(usize::from(self.fresh_reads.load(Ordering::Relaxed)))?
    }

    pub fn record_fresh_reads(&self, address: &str, value: Option<bool>) {
        let mut state = self.state.lock();
        state.fresh_reads.insert(address.to_string(), value);
        let greatest = state.fresh_reads.values().flatten().max();
        self.fresh_reads.store(greatest.map_or(0, |is_on| 1 + u8::from(*is_on)), Ordering::Relaxed);
    }

    /// Marks all of the pool's current connections for replacement, by starting a new generation.
    pub fn retire(&self) {
        self.next_generation(&mut self.state.lock());
    }

    /// The error for new clients, if they are to be refused.
    pub fn denial(&self) -> Option<ConnectError> {
        self.state.lock().denial.clone()
    }

    /// Sets the error for new clients until the catalogs are read again.
    pub fn set_denial(&self, denial: Option<ConnectError>) {
        self.state.lock().denial = denial;
    }

    /// The OID of the pool's database on the server at `address`.
    pub fn database_at(&self, address: &str) -> Option<u32> {
        self.state.lock().fingerprints.get(address)?.database
    }

    fn next_generation(&self, state: &mut AccessState) {
        state.fingerprints.clear();
        state.fresh_reads.clear();
        self.generation.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: LoginCheck = LoginCheck { start: false, wait_until: None };

    #[test]
    fn lagging_standby_does_not_turn_fresh_reads_off() {
        let cache = AccessCache::default();
        cache.record_fresh_reads("current", Some(true));
        cache.record_fresh_reads("lagging", None);
        assert_eq!(cache.fresh_reads(), Some(true));
        cache.retire();
        cache.record_fresh_reads("lagging", Some(false));
        assert_eq!(cache.fresh_reads(), Some(false));
    }

    fn reading(session: &str) -> CatalogSnapshot {
        CatalogSnapshot {
            fingerprint: SessionFingerprint { database: Some(5), session: session.to_string() },
            ..CatalogSnapshot::default()
        }
    }

    #[test]
    fn concurrent_logins_share_one_access_check_and_stop_waiting_if_it_is_slow() {
        let (access, start) = (AccessCache::default(), Instant::now());
        let wait_until = Some(start + WAIT_MAX);
        assert_eq!(access.begin(start), LoginCheck { start: true, wait_until });
        assert_eq!(access.begin(start + WAIT_MAX / 2), LoginCheck { start: false, wait_until });
        assert_eq!(access.begin(start + WAIT_MAX), LoginCheck { start: true, wait_until: None });
        assert!(access.claim() && !access.claim());
        let end = start + 10 * VALID_FOR;
        assert_eq!(access.begin(end), NOTHING);
        access.finish(end);
        assert_eq!(access.begin(end + VALID_FOR / 2), NOTHING);
        assert!(access.begin(end + VALID_FOR).start);
    }

    #[test]
    fn catalog_changes_are_detected_separately_for_each_server() {
        let access = AccessCache::default();
        let record = |address, session| access.record(access.generation(), address, reading(session));
        assert!(!record("a", "old") && !record("b", "old"));
        assert!(record("a", "new"));
        assert!(!record("b", "old") && !record("a", "new") && !record("b", "old"));
        assert!(record("b", "new"));
        assert!(!access.record(0, "b", reading("old")), "a replaced connection is not trusted");
        assert!(!record("a", "new") && !record("b", "new"));
    }
}
