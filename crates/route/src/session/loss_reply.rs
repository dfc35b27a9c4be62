//! What the client is told of requests whose server is lost: one ReadyForQuery for each of them, as it counts.

use alloc::vec::Vec;

use wire::back::{self, Diagnostic, TransactionStatus};

use super::Session;
use super::state::AbortedTransaction;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::plan::SendPlans;

/// One request of the client's that is owed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PendingRequest {
    pub ends: TransactionEnd,
    /// It is a query or a call: one answer and no steps.
    pub simple: bool,
    /// What ends it was sent: ReadyForQuery is owed.
    pub whole: bool,
    /// Our question for its number is not answered.
    pub asked: bool,
}

/// What is said of the first request.
#[derive(Clone, Copy)]
pub(super) enum LossReply<'a> {
    /// The client was told all of it but ReadyForQuery.
    Reported,
    /// It has succeeded.
    Done,
    /// It has not, or nobody knows.
    Error(Diagnostic<'a>),
}

/// The words for a transaction of which nobody can say what became.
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
    /// Answers everything that is owed. A block that was open and did not end stays open as a failed one.
    pub(super) fn answer_lost(
        &mut self,
        requests: &[PendingRequest],
        first: LossReply<'_>,
        out: &mut SendPlans,
    ) {
        let block = self.transaction != TransactionStatus::Idle && !self.commit.is_proxy_driven();
        // Those that are in the same block as the first share its fate.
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
                // As PostgreSQL does with the end of a block that has failed.
                LossReply::Error(Diagnostic { code: "40001", .. }) | LossReply::Reported
                    if shares && over && request.simple =>
                {
                    out.to_client.make(|to| back::command_complete(to, b"ROLLBACK"));
                }
                LossReply::Error(_) | LossReply::Reported | LossReply::Done => {
                    let error = if self.only_first { rolled_back() } else { unknown() };
                    out.to_client.make(|to| error.put(to));
                }
            }
            failed &= !over;
            shares &= ends == TransactionEnd::No;
            let transaction = if failed { TransactionStatus::Failed } else { TransactionStatus::Idle };
            let held = index == 0 && self.commit.is_proving() && matches!(first, LossReply::Done);
            if request.whole && !held {
                out.to_client.make(|to| back::ready(to, transaction));
            }
            // Of a batch that failed nothing more is read before its Sync.
            let good = index == 0 && matches!(first, LossReply::Reported | LossReply::Done);
            if !request.whole && !good {
                self.pipeline.begin_skipping();
            }
        }
        self.aborted =
            failed.then(|| AbortedTransaction::new(rolled_back().code, rolled_back().message, true));
        if matches!(first, LossReply::Done) {
            self.keep_first();
        }
        self.undo_all();
        // Those behind it have changed nothing; nor has it, if its client has seen nothing of it.
        if !matches!(first, LossReply::Error(_)) || self.pipeline.is_answered() {
            self.retry.keep_first_names();
        }
        if self.statements.undo_renames(&mut self.retry) {
            // Who fails takes it away, a query or a Parse.
            self.statements.replace_unnamed(None);
        }
        self.reset_after_loss();
    }

    /// What was kept back so that a statement could be run again, which it can't or need not be.
    #[inline]
    pub(super) fn release_held(&mut self, out: &mut SendPlans) {
        if self.commit.is_wrapped() || self.pipeline.is_interrupted() {
            self.held.release(out);
        }
    }

    /// What the first request has done stays done.
    fn keep_first(&mut self) {
        let ours = self.commit.is_proxy_driven();
        let end = self.owed.iter().position(|e| match e {
            ExpectedReply::Query(Requester::Commit | Requester::Prove) => ours,
            _ => !ours && e.is_clients() && e.ends_ready(),
        });
        let end = end.map_or(self.owed.len(), |end| end + 1);
        self.owed.drain(..end);
    }

    /// Whether all that the server would have said of the first request is known: it ends a transaction, and does
    /// nothing else.
    pub(super) fn can_answer_success(&self) -> bool {
        if self.commit.is_proxy_driven() {
            return true;
        }
        let (mut parses, mut bound, mut executes, mut looks) = (0, None, 0, false);
        let mut described = None;
        for reply in self.owed.iter().take_while(|reply| !reply.ends_ready()) {
            match reply {
                ExpectedReply::Parse { shown: true, .. }
                | ExpectedReply::LocalReply { tag: back::PARSE_COMPLETE, .. } => parses += 1,
                ExpectedReply::Bind { id } if bound.is_none() => bound = Some(*id),
                ExpectedReply::Describe { statement, id } => {
                    looks = true;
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
        executes == 0 && !looks || executes == 1 && parses <= 1 && itself
    }

    /// The first request has succeeded: the client gets what the server would have said, but for ReadyForQuery.
    fn answer_success(&mut self, request: PendingRequest, out: &mut SendPlans) {
        let held = self.held.take();
        let tag: &[u8] = if request.ends == TransactionEnd::Rollback { b"ROLLBACK" } else { b"COMMIT" };
        let answered = self.commit.is_proxy_driven() || self.progress.ended() != TransactionEnd::No;
        out.to_client.make(|to| {
            to.extend_from_slice(&held);
            for reply in
                self.owed.iter().filter(|e| e.is_clients() || matches!(e, ExpectedReply::LocalReply { .. }))
            {
                match reply {
                    _ if answered => break,
                    ExpectedReply::Sync { .. } => break,
                    ExpectedReply::Query(Requester::Client(_)) => {
                        back::command_complete(to, tag);
                        break;
                    }
                    _ => steps(to, reply, tag),
                }
            }
        });
    }
}

/// The answer to one step of a batch that runs nothing but the end of a transaction.
fn steps(to: &mut Vec<u8>, reply: &ExpectedReply, tag: &[u8]) {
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

/// What Describe answers for a statement that gives no rows.
pub(super) fn describe_nothing(to: &mut Vec<u8>, statement: bool) {
    if statement {
        wire::put::message(to, back::PARAMETER_DESCRIPTION, |to| to.extend([0, 0]));
    }
    back::bare(to, back::NO_DATA);
}
