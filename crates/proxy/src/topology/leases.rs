//! The lease that this proxy holds, for all of its threads (docs/internals/protocol.md, C-19).
//!
//! Asked for while some database is to be read from strictly, and by nobody else.

use bytes::Bytes;
use os::sync::Mutex;
use peers::clock;
use route::lease::{Lease, LeaseGrant, LeaseHolder};
use tokio::sync::watch;

/// What was asked for and given.
#[derive(Debug, Default)]
pub struct Leases {
    holder: Mutex<LeaseHolder>,
    held: watch::Sender<Lease>,
    wanted: watch::Sender<bool>,
}

impl Leases {
    /// Has the leader's agent asked from now on, or not any more.
    pub fn want(&self, wanted: bool) {
        self.wanted.send_if_modified(|was| std::mem::replace(was, wanted) != wanted);
    }

    pub(crate) fn wanted(&self) -> watch::Receiver<bool> {
        self.wanted.subscribe()
    }

    /// What is held, and each that follows.
    #[must_use]
    pub fn held(&self) -> watch::Receiver<Lease> {
        self.held.subscribe()
    }

    /// A question, to be sent now.
    pub(crate) fn next_request(&self) -> Bytes {
        let mut holder = self.holder.lock();
        Bytes::from(holder.request(clock::now()).to_bytes())
    }

    /// An answer.
    pub(crate) fn given(&self, body: &[u8]) {
        let Some(given) = LeaseGrant::from_bytes(body) else { return };
        let mut holder = self.holder.lock();
        holder.record_grant(given);
        let lease = holder.lease();
        self.held.send_if_modified(|held| std::mem::replace(held, lease) != lease);
    }
}
