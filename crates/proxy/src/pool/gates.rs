//! What an administrator has closed: databases that stand still or take nobody in, and the proxy itself.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use os::sync::Mutex;

/// How far the proxy's end is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub enum ShutdownMode {
    /// It goes on.
    #[default]
    No,
    /// It takes nobody in, and ends when the last client has left.
    WithLastClient,
    /// It accepts no clients, and exits when every server connection has been released.
    WithLastServer,
    /// It ends now.
    Now,
}

/// One proxy's, for all its threads.
#[derive(Debug, Default)]
pub struct AdminState {
    all_paused: AtomicBool,
    paused: Mutex<BTreeSet<String>>,
    disabled: Mutex<BTreeSet<String>>,
    stop: AtomicU8,
}

impl AdminState {
    /// Whether everything stands still (PAUSE).
    #[must_use]
    pub fn all_paused(&self) -> bool {
        self.all_paused.load(Ordering::Relaxed)
    }

    /// Everything stands still, or goes on; whether that is new.
    pub fn set_all_paused(&self, paused: bool) -> bool {
        self.all_paused.swap(paused, Ordering::Relaxed) != paused
    }

    /// One database stands still (PAUSE db, KILL db); whether that is new.
    pub fn pause(&self, database: &str) -> bool {
        self.paused.lock().insert(database.to_string())
    }

    pub fn resume(&self, database: &str) {
        self.paused.lock().remove(database);
    }

    /// Whether this database, by its name, stands still.
    #[must_use]
    pub fn is_paused_itself(&self, database: &str) -> bool {
        self.paused.lock().contains(database)
    }

    #[must_use]
    pub fn is_paused(&self, database: &str) -> bool {
        self.all_paused() || self.is_paused_itself(database)
    }

    /// A database takes nobody in (DISABLE db), or does again.
    pub fn set_disabled(&self, database: &str, disabled: bool) {
        let mut all = self.disabled.lock();
        if disabled {
            all.insert(database.to_string())
        } else {
            all.remove(database)
        };
    }

    /// Whether a database takes nobody in.
    #[must_use]
    pub fn is_disabled(&self, database: &str) -> bool {
        self.disabled.lock().contains(database)
    }

    /// How far its end is (SHUTDOWN).
    #[must_use]
    pub fn stop(&self) -> ShutdownMode {
        ShutdownMode::from_repr(self.stop.load(Ordering::Relaxed)).unwrap_or(ShutdownMode::Now)
    }

    /// Begins a shutdown. A slower mode never replaces a faster one.
    pub fn set_stop(&self, stop: ShutdownMode) {
        self.stop.fetch_max(stop as u8, Ordering::Relaxed);
    }
}
