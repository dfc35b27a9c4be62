//! Tells the scheduler of a client's pin, and asks it before the client pins a connection.

use std::time::Duration;

use route::scheduler::PinVerdict;
use route::session::PinPolicy;

use super::Client;
use crate::base::control::ClientSignal;

/// The earlier pins can belong to any thread, so a waiting client polls.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Whether the buffered input waits for the scheduler's decision on a pin.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum PinWait {
    #[default]
    No,
    Waiting,
    Canceled,
}

impl Client {
    /// Ends any wait, because the input is about to be processed again.
    #[inline]
    pub(super) fn take_pin_policy(&mut self) -> PinPolicy {
        match std::mem::take(&mut self.pin_wait) {
            PinWait::Canceled => PinPolicy::Cancel,
            // Even if there is room now, other threads could take it before this pin is counted.
            PinWait::No | PinWait::Waiting => PinPolicy::Ask,
        }
    }

    /// The policy for the statement at which the session has stopped; `None` if the client must wait.
    #[cold]
    pub(super) fn request_pin(&mut self) -> Option<PinPolicy> {
        let slot = &mut self.server.as_mut()?.slot;
        let size = slot.pool.share.size();
        match slot.grant().map_or(PinVerdict::Granted, |grant| grant.request_pin(size)) {
            PinVerdict::Granted => Some(PinPolicy::Allow),
            PinVerdict::Refused => Some(PinPolicy::Refuse),
            PinVerdict::Wait => {
                self.stalled = true;
                self.pin_wait = PinWait::Waiting;
                let control = self.control.clone();
                tokio::task::spawn_local(async move {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    control.give(ClientSignal::Wake);
                });
                None
            }
        }
    }

    /// Call this before the thread serves another client, which may want to pin a connection too.
    #[inline]
    pub(super) fn report_pin(&mut self) {
        let Some(grant) = self.server.as_mut().and_then(|server| server.slot.grant()) else { return };
        if self.session.is_pinning() {
            grant.pin();
        } else if self.pin_wait != PinWait::Waiting {
            grant.unpin();
        }
    }
}
