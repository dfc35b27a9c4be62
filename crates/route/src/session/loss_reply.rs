//! Generates the replies to requests whose server was lost. Each gets one ReadyForQuery, because clients
//! count them.

use alloc::vec::Vec;

use wire::back::{self, Diagnostic, TransactionStatus};

use super::Session;
use super::state::AbortedTransaction;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::plan::SendPlans;

/// An unanswered request of the client.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PendingRequest {
    pub ends: TransactionEnd,
    /// The request is a simple query or a function call, not a batch.
    pub simple: bool,
    /// The client has sent the whole request and expects ReadyForQuery.
    pub is_fully_sent: bool,
    /// The proxy's request for the transaction ID is unanswered.
    pub awaits_xid: bool,
}

/// The reply to the oldest outstanding request.
#[derive(Clone, Copy)]
pub(super) enum LossReply<'a> {
    /// The client has received the whole reply except ReadyForQuery.
    Reported,
    Done,
    /// The request failed, or its outcome is unknown.
    Error(Diagnostic<'a>),
}

/// The error for a commit whose outcome is unknown.
#[must_use]
pub(super) fn unknown() -> Diagnostic<'static> {
    Diagnostic::error(
        "08007",
        "the server connection was lost during commit, and the outcome of the transaction is unknown",
    )
    .hint("Check whether the transaction was committed before retrying it.")
}

pub(super) fn rolled_back() -> Diagnostic<'static> {
    Diagnostic::error("40001", "the server connection was lost, and the transaction was rolled back")
        .hint("Retry the transaction.")
}

pub(super) fn lost_twice() -> Diagnostic<'static> {
    Diagnostic::error(
        "40001",
        "the server connection was lost twice during this statement, and the statement was rolled back",
    )
    .hint("The statement may be crashing the server. Check the server logs before retrying it.")
}

impl Session {
    /// Answers all outstanding requests. A transaction block that they do not end stays open in the failed
    /// state.
    pub(super) fn answer_lost(
        &mut self,
        requests: &[PendingRequest],
        first: LossReply<'_>,
        out: &mut SendPlans,
    ) {
        let block = self.transaction != TransactionStatus::Idle && !self.commit.is_proxy_driven();
        // Requests in the same transaction block as the first request share its outcome.
        let mut shares = block && !matches!(first, LossReply::Done);
        let mut failed = block;
        let answered_end = matches!(self.progress.ended(), TransactionEnd::Commit | TransactionEnd::Rollback);
        for (index, request) in requests.iter().enumerate() {
            let ends = if index == 0 && answered_end { self.progress.ended() } else { request.ends };
            let over = matches!(ends, TransactionEnd::Commit | TransactionEnd::Rollback);
            match first {
                LossReply::Error(error) if index == 0 || shares && !(over && request.simple) => {
                    out.to_client.make(|to| error.put(to));
                }
                LossReply::Reported if index == 0 => self.release_held(out),
                LossReply::Done if index == 0 => self.answer_success(*request, out),
                // PostgreSQL answers the end of a failed block with the tag ROLLBACK.
                LossReply::Error(Diagnostic { code: "40001", .. }) | LossReply::Reported
                    if shares && over && request.simple =>
                {
                    out.to_client.make(|to| back::command_complete(to, b"ROLLBACK"));
                }
                LossReply::Error(_) | LossReply::Reported | LossReply::Done => {
                    let error = if self.later_requests_unstarted { rolled_back() } else { unknown() };
                    out.to_client.make(|to| error.put(to));
                }
            }
            failed &= !over;
            shares &= ends == TransactionEnd::No;
            let transaction = if failed { TransactionStatus::Failed } else { TransactionStatus::Idle };
            let held = index == 0 && self.commit.is_proving() && matches!(first, LossReply::Done);
            if request.is_fully_sent && !held {
                out.to_client.make(|to| back::ready(to, transaction));
            }
            // The rest of a failed batch is skipped up to its Sync.
            let good = index == 0 && matches!(first, LossReply::Reported | LossReply::Done);
            if !request.is_fully_sent && !good {
                self.pipeline.begin_skipping();
            }
        }
        self.aborted = failed.then(|| AbortedTransaction::new(true));
        if matches!(first, LossReply::Done) {
            self.keep_first();
        }
        self.undo_all();
        // Undo the changes to prepared statement names, except those of the oldest request if it succeeded or
        // was partly answered.
        if !matches!(first, LossReply::Error(_)) || self.pipeline.is_answered() {
            self.retry.keep_first_names();
        }
        if self.statements.undo_renames(&mut self.retry) {
            // Even a failed Query or Parse destroys the unnamed statement.
            self.statements.replace_unnamed(None);
        }
        self.reset_after_loss();
    }

    /// Sends the replies that were held back for a retry that will not happen.
    #[inline]
    pub(super) fn release_held(&mut self, out: &mut SendPlans) {
        if self.commit.is_wrapped() || self.pipeline.is_interrupted() {
            self.held.release(out);
        }
    }

    /// Removes the first request from the queue, so that its changes are not undone.
    fn keep_first(&mut self) {
        let is_proxy_driven = self.commit.is_proxy_driven();
        let end = self.pending_replies.iter().position(|e| match e {
            ExpectedReply::Query(Requester::Commit | Requester::Prove) => is_proxy_driven,
            _ => !is_proxy_driven && e.is_from_client() && e.ends_with_ready(),
        });
        let end = end.map_or(self.pending_replies.len(), |end| end + 1);
        self.pending_replies.drain(..end);
    }

    /// Whether the proxy can reconstruct the server's successful reply to the first request. It can if it
    /// holds the reply, or if the request only ends a transaction.
    pub(super) fn can_answer_success(&self) -> bool {
        if self.commit.is_proxy_driven() {
            return true;
        }
        let (mut parses, mut bound, mut executes, mut describes) = (0, None, 0, false);
        let mut described = None;
        for reply in self.pending_replies.iter().take_while(|reply| !reply.ends_with_ready()) {
            match reply {
                ExpectedReply::Parse { is_forwarded: true, .. }
                | ExpectedReply::LocalReply { tag: back::PARSE_COMPLETE, .. } => parses += 1,
                ExpectedReply::Bind { id } if bound.is_none() => bound = Some(*id),
                ExpectedReply::Describe { statement, id } => {
                    describes = true;
                    described = described.or(statement.then_some(*id));
                }
                ExpectedReply::Execute {
                    ends: TransactionEnd::Commit | TransactionEnd::Rollback, ..
                } => executes += 1,
                ExpectedReply::Bind { .. } | ExpectedReply::Execute { .. } | ExpectedReply::Refused(_) => {
                    return false;
                }
                _ => {}
            }
        }
        let itself = described.is_none() || described == bound;
        executes == 0 && !describes || executes == 1 && parses <= 1 && itself
    }

    /// Sends the successful reply to the first request, except for ReadyForQuery.
    fn answer_success(&mut self, request: PendingRequest, out: &mut SendPlans) {
        let held = self.held.take();
        let tag: &[u8] = if request.ends == TransactionEnd::Rollback { b"ROLLBACK" } else { b"COMMIT" };
        let answered = self.commit.is_proxy_driven() || self.progress.ended() != TransactionEnd::No;
        out.to_client.make(|to| {
            to.extend_from_slice(&held);
            for reply in self
                .pending_replies
                .iter()
                .filter(|e| e.is_from_client() || matches!(e, ExpectedReply::LocalReply { .. }))
            {
                match reply {
                    _ if answered => break,
                    ExpectedReply::Sync { .. } => break,
                    ExpectedReply::Query(Requester::Client(_)) => {
                        back::command_complete(to, tag);
                        break;
                    }
                    _ => put_step_reply(to, reply, tag),
                }
            }
        });
    }
}

/// Writes the reply to one message of a batch that only ends a transaction.
fn put_step_reply(to: &mut Vec<u8>, reply: &ExpectedReply, tag: &[u8]) {
    match reply {
        ExpectedReply::Parse { .. } => back::bare(to, back::PARSE_COMPLETE),
        ExpectedReply::Bind { .. } => back::bare(to, back::BIND_COMPLETE),
        ExpectedReply::Describe { statement, .. } => describe_nothing(to, *statement),
        ExpectedReply::Execute { .. } => back::command_complete(to, tag),
        ExpectedReply::Close { .. } => back::bare(to, back::CLOSE_COMPLETE),
        ExpectedReply::LocalReply { tag, .. } => back::bare(to, *tag),
        ExpectedReply::Query(_)
        | ExpectedReply::Sync { .. }
        | ExpectedReply::CopyEnd
        | ExpectedReply::Refused(_)
        | ExpectedReply::Shape(_) => {}
    }
}

/// Appends the response to Describe for a statement or portal that returns no rows.
pub(super) fn describe_nothing(to: &mut Vec<u8>, statement: bool) {
    if statement {
        wire::put::message(to, back::PARAMETER_DESCRIPTION, |to| to.extend([0, 0]));
    }
    back::bare(to, back::NO_DATA);
}
