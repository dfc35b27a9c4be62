//! What others ask of a client's task: to stop what it does, to let go of its server, to end.
//!
//! Flags and a waker; the task looks at them first on every turn.

use std::cell::{Cell, RefCell};
use std::task::Waker;

#[derive(Debug, Default)]
pub struct ClientControl {
    signals: Cell<u16>,
    waker: RefCell<Option<Waker>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSignal {
    /// Cancel what is under way.
    Cancel = 1,
    /// The server that it has is not the leader any more.
    ServerDemoted = 2,
    /// End; this client was killed, or we stop.
    End = 4,
    /// End between two transactions: we are about to stop.
    Drain = 16,
    /// It has taken too long over something.
    Timeout = 32,
    /// It waits for long: its client is to be told.
    WaitNotice = 64,
    /// Check whether its server's host still acknowledges.
    CheckLiveness = 128,
    /// Send a heartbeat, or disconnect if the proxy is cut off.
    Heartbeat = 256,
    /// Look again: something that it waits for has come.
    Wake = 8,
}

impl ClientControl {
    pub fn give(&self, signal: ClientSignal) {
        self.signals.set(self.signals.get() | signal as u16);
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }

    /// Whether this was asked since the last look.
    pub fn take(&self, signal: ClientSignal) -> bool {
        let was = self.signals.get();
        self.signals.set(was & !(signal as u16));
        was & signal as u16 != 0
    }

    /// Whether anything was asked.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.signals.get() == 0
    }

    /// Wakes this task from now on.
    pub fn wakes(&self, waker: &Waker) {
        let mut own = self.waker.borrow_mut();
        if own.as_ref().is_none_or(|own| !own.will_wake(waker)) {
            *own = Some(waker.clone());
        }
    }
}
