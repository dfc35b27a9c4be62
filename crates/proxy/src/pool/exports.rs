//! The servers on which clients of a pool have exported a snapshot.
//!
//! Only that server can import it, and an importing transaction has its server before it names the snapshot. While
//! an export is open, all readers of the pool therefore prefer its server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use os::sync::Mutex;

#[derive(Debug, Default)]
pub struct Exports {
    /// One address for each exporting transaction, oldest first.
    servers: Mutex<Vec<String>>,
    /// Read for every transaction, and therefore outside the lock.
    is_open: AtomicBool,
}

impl Exports {
    /// The server of the latest export.
    #[inline]
    pub fn server(&self) -> Option<String> {
        if self.is_open.load(Ordering::Relaxed) { self.servers.lock().last().cloned() } else { None }
    }
}

/// Registers an export until it is dropped.
pub struct Export {
    exports: Arc<Exports>,
    address: String,
}

impl Export {
    #[cold]
    pub fn new(exports: &Arc<Exports>, address: &str) -> Self {
        let mut servers = exports.servers.lock();
        servers.push(address.to_string());
        exports.is_open.store(true, Ordering::Relaxed);
        Self { exports: exports.clone(), address: address.to_string() }
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        let mut servers = self.exports.servers.lock();
        if let Some(at) = servers.iter().position(|address| *address == self.address) {
            servers.remove(at);
        }
        self.exports.is_open.store(!servers.is_empty(), Ordering::Relaxed);
    }
}
