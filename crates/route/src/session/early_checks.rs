//! Pipelines the proxy's session state checks after the last request of a transaction, which saves their
//! round trips.
//!
//! Only the reply to that request shows which checks are needed, so the proxy sends the likely ones in
//! advance. Until that reply arrives, they are not added to `pending_replies`, and the client's next request
//! waits. The proxy then uses the results of the needed checks and discards the rest.

use wire::back::TransactionStatus;

use super::Session;
use crate::backend::Backend;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::plan::SendPlans;

impl Session {
    /// Sends the session state checks that will probably be needed. Call this directly after the last message
    /// of a request, unless the client has already sent more.
    #[inline]
    pub(super) fn send_checks_early(&mut self, backend: &mut Backend, out: &mut SendPlans) {
        let sets = self.effects.sets() || self.settings.is_dirty();
        if !(sets || self.inspection.is_due() || self.functions.is_due()) || !self.may_check_early() {
            return;
        }
        let settings = sets.then(|| self.settings.begin_refresh(self.effects, self.pins, backend));
        let queries = self.functions.next_query().into_iter().chain(settings);
        self.early_checks = queries.chain(self.inspection.due_queries(backend)).collect();
        for query in &self.early_checks {
            backend.unnamed = 0;
            out.to_server.make(|to| wire::front::query(to, query));
        }
    }

    /// Whether session state checks can be pipelined after this request. The request must leave no
    /// transaction block open, except a failed one, and no other query must be due before the checks.
    fn may_check_early(&self) -> bool {
        let is_pipelined = self.pipeline.number().wrapping_sub(self.pipeline.completed()) > 1;
        if is_pipelined
            || self.commit.is_deferred()
            || self.settings.has_restores()
            || self.statements.has_long_unnamed()
        {
            return false;
        }
        matches!(self.last_end(), Some(TransactionEnd::Commit | TransactionEnd::Rollback))
            && !self.effects.has_unread()
            || self.transaction == TransactionStatus::Idle && !self.effects.may_stay_open()
    }

    /// Whether the session state check `query` was already sent in advance. If so, the caller must expect its
    /// reply without sending it again.
    pub(super) fn take_early_check(&mut self, query: &[u8]) -> bool {
        let found = self
            .early_checks
            .iter()
            .position(|sent| sent == query)
            .filter(|_| self.pending_replies.is_empty());
        let Some(position) = found else { return false };
        self.discard_early_checks(position);
        self.early_checks.remove(0);
        true
    }

    /// Discards the replies to the first `count` session state checks that were sent in advance. They arrive
    /// before the reply to any later query.
    pub(super) fn discard_early_checks(&mut self, count: usize) {
        for _ in self.early_checks.drain(..count) {
            self.pending_replies.push_front(ExpectedReply::Query(Requester::Discarded));
        }
    }
}
