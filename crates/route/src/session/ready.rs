//! Handles ReadyForQuery, which ends a request and may trigger the proxy's own checks.

use wire::back::{self, TransactionStatus};

use super::Session;
use super::message::{Message, ServerStep};
use super::state::RequestProgress;
use crate::backend::Backend;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::plan::SendPlans;

impl Session {
    /// Returns whether to forward the message. An unexpected ReadyForQuery is an error.
    pub(super) fn ready_for_query(
        &mut self,
        message: &Message<'_>,
        backend: &mut Backend,
        out: &mut SendPlans,
    ) -> Result<bool, ServerStep> {
        let transaction = message.body().and_then(TransactionStatus::read).ok_or(ServerStep::Broken)?;
        while let Some(ExpectedReply::CopyEnd) = self.pending_replies.front() {
            self.pending_replies.pop_front();
        }
        let requester = self.current_requester()?;
        self.pending_replies.pop_front();
        while let Some(ExpectedReply::CopyEnd) = self.pending_replies.front() {
            self.pending_replies.pop_front();
        }
        // The next replies belong to the session state checks that were pipelined behind this request. They
        // are discarded unless the code below needs one.
        let next_checks = if self.pending_replies.is_empty() { self.early_checks.len() } else { 0 };
        if requester.is_none_or(Requester::is_client) {
            self.pipeline.complete(1);
        }
        if requester.is_some() {
            self.pipeline.end_copy();
        }
        let clients = matches!(requester, Some(Requester::Client(_) | Requester::Commit));
        let failed = self.progress.has_failed();
        self.update_transaction(transaction, clients);
        let is_forwarded = match requester {
            None => false,
            Some(Requester::Client(_)) if self.commit.is_wrapped() => false,
            Some(Requester::Client(_) | Requester::Commit) if self.commit.is_in_doubt() => {
                self.prove(message, backend, out);
                false
            }
            Some(Requester::Client(_)) => {
                self.answered_request();
                self.commit.clear_cancel();
                true
            }
            Some(Requester::Commit) => {
                self.finish_commit(out);
                true
            }
            Some(requester) => self.complete_internal_query(requester, backend, out).map(|()| false)?,
        };
        if self.options.mode == super::PoolingMode::Statement
            && transaction != TransactionStatus::Idle
            && !self.commit.is_wrapped()
        {
            super::client::refuse_block(out);
            return Err(ServerStep::End);
        }
        self.restore(failed || transaction == TransactionStatus::Failed, backend, out);
        if self.options.settle_commits && self.transaction == TransactionStatus::Open && !self.is_busy() {
            self.commit.request_xid_early(&mut self.pending_replies, out);
        }
        self.send_next_check(backend, out);
        let none_claimed = next_checks == self.early_checks.len();
        if next_checks > 0 && none_claimed {
            self.discard_early_checks(next_checks);
        }
        Ok(is_forwarded)
    }

    /// Sends the next query that inspects the session's state, if one is due and the transaction has ended.
    fn send_next_check(&mut self, backend: &mut Backend, out: &mut SendPlans) {
        // A simple query destroys the unnamed statement. Avoid that if the statement was too long to store,
        // since it could not be prepared again.
        let may_query = !self.statements.has_long_unnamed();
        if may_query
            && self.is_idle()
            && let Some(query) = self.functions.next_query()
        {
            self.send_internal_query(Requester::Functions, &query, backend, out);
        }
        self.refresh_settings(backend, out);
        if let Some((requester, text)) = self.inspection.next_query(may_query && self.is_idle(), backend) {
            self.send_internal_query(requester, text.as_bytes(), backend, out);
        }
    }

    /// Completes an internal query, whose reply the client does not see.
    fn complete_internal_query(
        &mut self,
        requester: Requester,
        backend: &mut Backend,
        out: &mut SendPlans,
    ) -> Result<(), ServerStep> {
        match requester {
            Requester::Xid if self.commit.is_deferred() => {
                self.commit.send_deferred(out);
                self.send_checks_early(backend, out);
            }
            Requester::Functions => self.functions_verified(),
            Requester::Apply => self.applied(backend, out)?,
            Requester::ReadSettings => self.settings_refreshed(backend, out),
            Requester::Restore => self.reported.sync(backend, out),
            Requester::Probe | Requester::Pins => {
                self.inspection.finish(&mut self.pins, &mut self.settings, requester)
            }
            Requester::Prove => match self.commit.end_proof(&mut self.pending_replies, backend, out) {
                Some(true) => self.finish_commit(out),
                Some(false) => self.unproven(out),
                None => {}
            },
            Requester::Xid
            | Requester::Discarded
            | Requester::Begin
            | Requester::Unchecked
            | Requester::Client(_)
            | Requester::Commit => {}
        }
        Ok(())
    }

    /// Records the transaction status after a request. `clients` is false for an internal query.
    pub(super) fn update_transaction(&mut self, transaction: TransactionStatus, clients: bool) {
        self.transaction = transaction;
        let ended = clients && transaction == TransactionStatus::Idle;
        self.counts.transactions = self.counts.transactions.wrapping_add(u32::from(ended));
        if transaction == TransactionStatus::Idle && !self.commit.is_wrapped() {
            self.statements.close_portals(&self.pipeline);
            // A function might have changed a setting that ParameterStatus reports, and the change can
            // outlast the transaction.
            let reported = self.reported.end_transaction();
            self.settings.end_transaction(reported && self.effects.may_run_code());
        }
        if transaction == TransactionStatus::Idle {
            self.commit.release_snapshot();
        }
        if self.progress.has_failed() {
            self.inspection.recheck_all(self.pins);
        }
    }

    /// Completes a request of the client, and forgets the transaction ID if the transaction has ended.
    pub(super) fn answered_request(&mut self) {
        self.complete_request();
        self.effects.end_request(self.is_busy());
        if self.transaction == TransactionStatus::Idle || self.progress.ended() != TransactionEnd::No {
            self.commit.transaction_ended(self.is_busy());
        }
        self.progress = RequestProgress::default();
    }

    /// The origin of the request that is ending; `None` for a Sync that the proxy sent.
    fn current_requester(&self) -> Result<Option<Requester>, ServerStep> {
        match self.pending_replies.front() {
            Some(ExpectedReply::Query(requester)) => Ok(Some(*requester)),
            Some(ExpectedReply::Sync { is_forwarded: true }) => {
                Ok(Some(Requester::Client(TransactionEnd::No)))
            }
            Some(ExpectedReply::Sync { is_forwarded: false }) => Ok(None),
            _ => Err(ServerStep::Broken),
        }
    }

    /// Sends the replies that were held until the commit was certain.
    fn finish_commit(&mut self, out: &mut SendPlans) {
        self.commit.clear_cancel();
        self.commit.finish();
        // If the proxy wrapped the statement in a transaction, the client sees that transaction end only now.
        self.update_transaction(self.transaction, false);
        self.progress = RequestProgress::default();
        self.held.release(out);
        self.complete_request();
    }

    /// Verifies that a commit was replicated after its wait for the standbys was interrupted. It sends a
    /// second synchronous commit, whose success implies that the first has reached the standbys too. If the
    /// session is no longer idle, the outcome is reported as unknown.
    fn prove(&mut self, ready: &Message<'_>, backend: &mut Backend, out: &mut SendPlans) {
        self.commit.clear_doubt();
        if !self.is_idle() {
            self.unproven(out);
            return;
        }
        self.held.push(&ready.bytes[..ready.buffered_len()]);
        self.commit.send_proof(&mut self.pending_replies, backend, out);
    }

    fn unproven(&mut self, out: &mut SendPlans) {
        self.held.clear();
        self.complete_request();
        self.commit.finish();
        self.progress = RequestProgress::default();
        let transaction = self.transaction;
        out.to_client.make(|to| {
            super::loss_reply::unknown().put(to);
            back::ready(to, transaction);
        });
    }
}
