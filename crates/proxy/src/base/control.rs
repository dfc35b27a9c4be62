//! Signals to a client's task, such as a cancel request or a shutdown.
//!
//! A signal sets a flag and wakes the task, which checks the flags before doing any other work.

use std::cell::{Cell, RefCell};
use std::task::Waker;

#[derive(Debug, Default)]
pub struct ClientControl {
    signals: Cell<u16>,
    waker: RefCell<Option<Waker>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSignal {
    /// Cancel the running request.
    Cancel = 1,
    /// Check whether the client's server was demoted, became unreachable or keeps a read waiting behind replay.
    ServerDemoted = 2,
    /// Disconnect now, because of KILL or a shutdown.
    End = 4,
    /// Disconnect at the next transaction boundary, because the proxy is shutting down.
    Drain = 16,
    /// One of the client's timeouts may have expired.
    Timeout = 32,
    /// Send a notice that the client is still waiting for a server.
    WaitNotice = 64,
    /// Check whether the server's host still acknowledges TCP segments.
    CheckLiveness = 128,
    /// Send the client a heartbeat, or disconnect it if the proxy is cut off from the cluster.
    Heartbeat = 256,
    /// Disconnect now, because the cluster has discarded commits.
    HistoryChanged = 512,
    /// Check whether the client's host still acknowledges TCP segments.
    CheckClient = 1024,
    /// Poll again, because something that the client waits for may be ready.
    Wake = 8,
}

impl ClientControl {
    pub fn give(&self, signal: ClientSignal) {
        self.signals.set(self.signals.get() | signal as u16);
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }

    /// Clears `signal`, and returns whether it was pending.
    pub fn take(&self, signal: ClientSignal) -> bool {
        let was = self.signals.get();
        self.signals.set(was & !(signal as u16));
        was & signal as u16 != 0
    }

    /// Whether no signal is pending.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.signals.get() == 0
    }

    /// Registers the waker of the client's task.
    pub fn register_waker(&self, waker: &Waker) {
        let mut own = self.waker.borrow_mut();
        if own.as_ref().is_none_or(|own| !own.will_wake(waker)) {
            *own = Some(waker.clone());
        }
    }
}
