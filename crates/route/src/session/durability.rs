//! Successes that are not shown as they come: a commit that may not have waited for the standbys.

use alloc::vec::Vec;

use wire::back::TransactionStatus;

use super::Session;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::plan::SendPlans;

impl Session {
    /// A cancel for what is under way was passed on: a success that comes now may be one that did not wait.
    pub fn cancelled(&mut self) {
        self.commit.note_cancel(self.options.rides);
        // The signal may hit one of these instead, so none is relied on.
        self.early_checks.iter_mut().for_each(Vec::clear);
    }

    /// Whether the proxy has yet to commit a wrapped write. The session should outlive its client until then, so that
    /// a cancel request or a timeout can still stop the write.
    #[must_use]
    pub fn owes_commit(&self) -> bool {
        self.commit.is_deferred()
    }

    /// The client has disconnected by itself. PostgreSQL commits a statement outside a transaction block unless it
    /// fails to send the results, so the same is done for one that the proxy has wrapped.
    pub fn client_left(&mut self, out: &mut SendPlans) {
        if !self.pipeline.is_answered() {
            self.commit.send_deferred(out);
        }
    }

    /// Whether what is under way may be stopped when its client has gone: where that can't make a commit
    /// seen that has not reached the standbys.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        let ends = |e: &ExpectedReply| match e {
            ExpectedReply::Query(Requester::Client(ends)) | ExpectedReply::Execute { ends, .. } => {
                *ends != TransactionEnd::No
            }
            ExpectedReply::Query(Requester::Commit | Requester::Prove) => true,
            _ => false,
        };
        let in_block = self.transaction != TransactionStatus::Idle && !self.commit.is_wrapped();
        !self.options.rides
            || self.commit.is_deferred() && !self.commit.begin_failed()
            || in_block && !self.owed.iter().any(ends)
            || self.replay().only_reads()
    }

    /// A statement has succeeded. With `client_min_messages` above warning PostgreSQL does not say that a wait
    /// was cut short, and who was cancelled may have been so in that wait.
    pub(super) fn check_durability(&mut self, ends: TransactionEnd) {
        let commits = match self.owed.front() {
            Some(ExpectedReply::Query(Requester::Commit)) => true,
            _ => !self.commit.is_wrapped() && self.is_for_client() && self.commits_now(ends),
        };
        if self.options.rides
            && commits
            && (self.commit.is_cancelled() || self.settings.hides_warnings())
            && !self.replay().only_reads()
        {
            self.commit.clear_cancel();
            self.commit.require_proof();
        }
    }

    fn commits_now(&self, ends: TransactionEnd) -> bool {
        self.transaction == TransactionStatus::Idle && !self.progress.has_begun()
            || ends != TransactionEnd::No
    }
}
