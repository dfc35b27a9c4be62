//! ReadyForQuery: a request is over, and what follows from that.

use wire::back::{self, TransactionStatus};

use super::Session;
use super::message::{Message, ServerStep};
use super::state::RequestProgress;
use crate::backend::Backend;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::plan::SendPlans;

impl Session {
    /// Whether the client sees it; `Err` if nothing was owed that it could end.
    pub(super) fn ready_for_query(
        &mut self,
        message: &Message<'_>,
        backend: &mut Backend,
        out: &mut SendPlans,
    ) -> Result<bool, ServerStep> {
        let transaction = message.body().and_then(TransactionStatus::read).ok_or(ServerStep::Broken)?;
        while let Some(ExpectedReply::CopyEnd) = self.owed.front() {
            self.owed.pop_front();
        }
        let requester = self.current_requester()?;
        self.owed.pop_front();
        while let Some(ExpectedReply::CopyEnd) = self.owed.front() {
            self.owed.pop_front();
        }
        // The answers to these checks come next, and are discarded unless one is claimed below.
        let next_checks = if self.owed.is_empty() { self.early_checks.len() } else { 0 };
        if requester.is_none_or(Requester::is_client) {
            self.pipeline.complete(1);
        }
        if requester.is_some() {
            self.pipeline.end_copy();
        }
        let clients = matches!(requester, Some(Requester::Client(_) | Requester::Commit));
        let failed = self.progress.has_failed();
        self.update_transaction(transaction, clients);
        let shown = match requester {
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
            Some(requester) => self.own_query_over(requester, backend, out).map(|()| false)?,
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
            self.commit.request_xid_early(&mut self.owed, out);
        }
        self.send_next_check(backend, out);
        let none_claimed = next_checks == self.early_checks.len();
        if next_checks > 0 && none_claimed {
            self.discard_early_checks(next_checks);
        }
        Ok(shown)
    }

    /// Sends the first of the checks that are due once the transaction has ended.
    fn send_next_check(&mut self, backend: &mut Backend, out: &mut SendPlans) {
        // A simple query would destroy an unnamed statement that cannot be sent again.
        let may_query = !self.statements.has_long_unnamed();
        if may_query
            && self.is_idle()
            && let Some(query) = self.functions.next_query()
        {
            self.send_own(Requester::Functions, &query, backend, out);
        }
        self.refresh_settings(backend, out);
        if let Some((requester, text)) = self.inspection.next_query(may_query && self.is_idle(), backend) {
            self.send_own(requester, text.as_bytes(), backend, out);
        }
    }

    /// A query of ours is over, of which the client sees nothing.
    fn own_query_over(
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
            Requester::Prove => match self.commit.end_proof(&mut self.owed, backend, out) {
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

    /// A request is over, of the client's or of ours, and leaves the transaction so.
    pub(super) fn update_transaction(&mut self, transaction: TransactionStatus, clients: bool) {
        self.transaction = transaction;
        let ended = clients && transaction == TransactionStatus::Idle;
        self.counts.transactions = self.counts.transactions.wrapping_add(u32::from(ended));
        if transaction == TransactionStatus::Idle && !self.commit.is_wrapped() {
            self.statements.close_portals();
            // A function may have changed a reported setting for good.
            let reported = self.reported.end_transaction();
            self.settings.end_transaction(reported && self.effects.is_opaque());
        }
        if transaction == TransactionStatus::Idle {
            self.commit.release_snapshot();
        }
        if self.progress.has_failed() {
            self.inspection.recheck_all(self.pins);
        }
    }

    /// A request of the client's has its answer; a number that was known is of no use after its transaction.
    pub(super) fn answered_request(&mut self) {
        self.request_over();
        self.effects.end_request(self.is_busy());
        if self.transaction == TransactionStatus::Idle || self.progress.ended() != TransactionEnd::No {
            self.commit.transaction_ended(self.is_busy());
        }
        self.progress = RequestProgress::default();
    }

    /// Who asked for what is over now; nobody where it only ends a batch of ours.
    fn current_requester(&self) -> Result<Option<Requester>, ServerStep> {
        match self.owed.front() {
            Some(ExpectedReply::Query(requester)) => Ok(Some(*requester)),
            Some(ExpectedReply::Sync { shown: true }) => Ok(Some(Requester::Client(TransactionEnd::No))),
            Some(ExpectedReply::Sync { shown: false }) => Ok(None),
            _ => Err(ServerStep::Broken),
        }
    }

    /// Says what was held until the commit was certain.
    fn finish_commit(&mut self, out: &mut SendPlans) {
        self.commit.clear_cancel();
        self.commit.finish();
        // For the client, a wrapped transaction ends only now.
        self.update_transaction(self.transaction, false);
        self.progress = RequestProgress::default();
        self.held.release(out);
        self.request_over();
    }

    /// A commit's wait was cut short: one of ours that waits shows that all before it is safe as well.
    /// Where that can't be done, for the client has gone on, nobody can say it.
    fn prove(&mut self, ready: &Message<'_>, backend: &mut Backend, out: &mut SendPlans) {
        self.commit.clear_doubt();
        if !self.is_idle() {
            self.unproven(out);
            return;
        }
        self.held.push(&ready.bytes[..ready.buffered_len()]);
        self.commit.send_proof(&mut self.owed, backend, out);
    }

    fn unproven(&mut self, out: &mut SendPlans) {
        self.held.clear();
        self.request_over();
        self.commit.finish();
        self.progress = RequestProgress::default();
        let transaction = self.transaction;
        out.to_client.make(|to| {
            super::loss_reply::unknown().put(to);
            back::ready(to, transaction);
        });
    }
}
