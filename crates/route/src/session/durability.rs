//! Successes that are not shown as they come: a commit that may not have waited for the standbys, and one
//! that was none because a question of ours had failed before it.

use wire::back::{self, Transaction};

use super::Session;
use super::message::{Message, Reply};
use crate::expect::{Ends, Expect, Requester};
use crate::plan::Out;

impl Session {
    /// A cancel for what is under way was passed on: a success that comes now may be one that did not wait.
    pub fn cancelled(&mut self) {
        self.commit.cancelled = self.rules.rides;
    }

    /// Whether what is under way may be stopped when its client has gone: where that can't make a commit
    /// seen that has not reached the standbys.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        let ends = |e: &Expect| match e {
            Expect::Query(Requester::Client(ends)) | Expect::Execute { ends, .. } => *ends != Ends::No,
            Expect::Query(Requester::Commit | Requester::Prove) => true,
            _ => false,
        };
        let in_block = self.transaction != Transaction::Idle && !self.commit.is_wrapped();
        !self.rules.rides || in_block && !self.owed.iter().any(ends) || self.replay().only_reads()
    }

    /// A statement has succeeded. With `client_min_messages` above warning PostgreSQL does not say that a wait
    /// was cut short, and who was cancelled may have been so in that wait.
    pub(super) fn check_durability(&mut self, ends: Ends) {
        let commits = match self.owed.front() {
            Some(Expect::Query(Requester::Commit)) => true,
            Some(Expect::Query(Requester::Client(_))) | None => {
                !self.commit.is_wrapped() && self.commits_now(ends)
            }
            Some(_) => !self.commit.is_wrapped() && self.is_for_client() && self.commits_now(ends),
        };
        if self.rules.rides
            && commits
            && (self.commit.cancelled || self.settings.hides_warnings())
            && !self.replay().only_reads()
        {
            self.commit.cancelled = false;
            self.commit.in_doubt = true;
        }
    }

    fn commits_now(&self, ends: Ends) -> bool {
        self.transaction == Transaction::Idle && !self.progress.begun || ends != Ends::No
    }

    /// The block ended in a rollback that its client did not ask for: a question of ours had failed in it.
    pub(super) fn unexpected_rollback(
        &mut self,
        message: &Message<'_>,
        ends: Ends,
        out: &mut Out,
    ) -> Option<Reply> {
        if message.body() != Some(b"ROLLBACK\0".as_slice()) {
            return None;
        }
        if matches!(self.owed.front(), Some(Expect::Query(Requester::Commit)))
            && !self.held.has_error()
            && !self.progress.failed
        {
            self.held.replace_with_error(&self.commit.take_error());
        }
        if ends == Ends::Commit && self.commit.has_error() {
            let words = self.commit.take_error();
            out.to_client.make(|to| to.extend_from_slice(&words));
            return Some(Reply::Swallow);
        }
        self.commit.clear_error();
        None
    }

    /// The client hears of a block that has failed without a word to it: the word is said now.
    pub(super) fn report_deferred_error(&mut self, body: &[u8], out: &mut Out) -> bool {
        if !self.commit.has_error() || back::field(body, b'C') != Some(b"25P02") {
            return false;
        }
        let words = self.commit.take_error();
        self.pipeline.answered = true;
        out.to_client.make(|to| to.extend_from_slice(&words));
        true
    }
}
