//! The proxy's read lease, shared by all threads. It is requested for strict reads, and on demand for the read port.

use std::time::{Duration, Instant};

use bytes::Bytes;
use os::sync::Mutex;
use peers::clock;
use route::lease::{Lease, LeaseGrant, LeaseHolder};
use tokio::sync::watch;

/// How long after the last demand the lease is still renewed.
const KEPT_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub struct Leases {
    holder: Mutex<LeaseHolder>,
    held: watch::Sender<Lease>,
    wanted: watch::Sender<bool>,
    demanded_at: Mutex<Option<Instant>>,
}

impl Leases {
    /// Starts or stops requesting leases from the primary's agent.
    pub fn update(&self, has_strict_reads: bool) {
        let demanded_at = self.demanded_at.lock();
        let wanted = has_strict_reads || demanded_at.is_some_and(|at| at.elapsed() < KEPT_FOR);
        self.wanted.send_if_modified(|was| std::mem::replace(was, wanted) != wanted);
    }

    pub fn note_demand(&self) {
        *self.demanded_at.lock() = Some(Instant::now());
        self.update(true);
    }

    pub fn is_wanted(&self) -> bool {
        *self.wanted.borrow()
    }

    pub(crate) fn wanted(&self) -> watch::Receiver<bool> {
        self.wanted.subscribe()
    }

    /// Subscribes to the current lease and its renewals.
    #[must_use]
    pub fn held(&self) -> watch::Receiver<Lease> {
        self.held.subscribe()
    }

    /// Encodes a read lease request. The lease's duration is measured from now, so send the request at once.
    pub(crate) fn next_request(&self) -> Bytes {
        let mut holder = self.holder.lock();
        Bytes::from(holder.request(clock::now()).to_bytes())
    }

    /// Records the read lease that an agent has granted, and publishes it to all threads.
    pub(crate) fn given(&self, body: &[u8]) {
        let Some(given) = LeaseGrant::from_bytes(body) else { return };
        let mut holder = self.holder.lock();
        holder.record_grant(given);
        let lease = holder.lease();
        self.held.send_if_modified(|held| std::mem::replace(held, lease) != lease);
    }
}
