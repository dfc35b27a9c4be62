//! Asks the server what a client has left in its session, where the text of a statement cannot tell.
//!
//! Both queries run between two transactions, and the client's next request waits for their answer.
//!
//! - The *probe* follows a transaction that called a function or ran a utility statement. It is cheap, and shows
//!   whether the role or `search_path` has changed or a temporary schema exists.
//! - The *pin check* follows whatever may have ended the reason for a pin, or made one unseen.

use super::Session;
use crate::backend::Backend;
use crate::expect::{Expect, Requester};
use crate::pin::Pin;
use crate::plan::Out;

impl Session {
    /// Whether the server is being asked about the session. The client should not be read meanwhile, so that the
    /// server goes back to its pool before the next request, or the end of the connection, is seen.
    #[must_use]
    pub fn is_inspecting(&self) -> bool {
        matches!(
            self.owed.front(),
            Some(Expect::Query(Requester::Ask | Requester::Probe | Requester::Pins | Requester::Restore))
        )
    }

    /// Sends the query that is due, if the session is between two transactions.
    pub(super) fn inspect(&mut self, backend: &mut Backend, out: &mut Out) {
        if backend.has_own_temporary {
            self.inspection.skip(Pin::Temporary);
        }
        // A simple query would destroy an unnamed statement that cannot be sent again.
        if !self.inspection.is_due() || !self.is_idle() || self.statements.has_long_unnamed() {
            return;
        }
        let (asker, text) = self.inspection.next_query(backend);
        self.send_own(asker, text.as_bytes(), backend, out);
    }

    /// DISCARD ALL has completed. The pins stay if more was sent behind it. The pin for temporary objects always
    /// waits for the pin check, because a later error in the same batch can roll their removal back.
    pub(super) fn discarded(&mut self) {
        self.inspection.recheck_all(self.pins);
        let temporary = self.pins.has(Pin::Temporary);
        let behind = self.owed.iter().skip(1).any(|expect| !matches!(expect, Expect::Sync { .. }));
        if !behind {
            self.pins.discard();
            self.settings.forget_custom();
        }
        if temporary {
            self.pins.add(Pin::Temporary);
        }
    }
}
