//! A server is gone: what is certain about what was under way, and what the client is told.
//!
//! | under way | then |
//! |---|---|
//! | nothing | nothing; the next statement goes to another server |
//! | a statement in a transaction | rolled back for certain: 40001, and the client must end its transaction |
//! | COMMIT, or a single statement in a transaction of ours | its number tells: asked of the next leader |
//! | a single statement that only reads, nothing of it shown | run again, once; after that 40001 |
//! | a single statement that may write | 08007, unless the server said that it gave up before |
//!
//! Requests that were sent behind the first are run again as well, where they surely were not begun or
//! only read.
//!
//! A connection that was *ended* has delivered all that the server said. So a
//! number that was asked for and not given means that COMMIT was never begun:
//! PostgreSQL sends the answer to one message before it reads the next
//! (`ReadyForQuery` in tcop/dest.c flushes). One that went silent proves nothing.

use alloc::vec::Vec;

use wire::back::{self, Diagnostic, TransactionStatus};

use super::Session;
use super::loss_reply::{LossReply, PendingRequest, lost_twice, rolled_back, unknown};
use super::reset::ResetState;
use super::state::{AbortedTransaction, Effects, Inspection, RequestProgress, StreamPosition};
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::pin::Pin;
use crate::plan::SendPlans;

/// How the connection went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLoss {
    /// The server's side ended it (FIN): everything that it had said was read.
    Ended,
    /// It broke, went silent, or was given up: something may have been said that never came.
    Silent,
}

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// It is in the database.
    Committed,
    /// It is not, and never will be.
    NotCommitted,
    /// Nobody can say.
    Unknown,
}

/// What the caller does now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossAction {
    /// Nothing: the client has noticed nothing, or was told.
    Goes,
    /// Hand in `take_retry()` before anything else of the client's.
    Again,
    /// Find out what became of this transaction, of the term of the lost server, then call `commit_resolved`.
    /// The client is not read until then.
    Settle(u64),
    /// Close the client; its last words are in `out`.
    End,
}

/// What is certain of the first request.
#[derive(Clone, Copy)]
enum RequestStatus {
    /// The client was told all of it but ReadyForQuery.
    Reported,
    RolledBack,
    Done,
    InDoubt(u64),
    Nothing,
}

fn field(error: Option<&[u8]>, key: u8) -> Option<&str> {
    core::str::from_utf8(back::field(error?, key)?).ok()
}

impl Session {
    /// Whether a FATAL error with this body may have ended only this connection, on purpose. If the server still
    /// accepts logins it has, and the client must get that error instead of a second try. `pg_terminate_backend`
    /// and a fast shutdown send the same error.
    #[must_use]
    pub fn may_be_deliberate(&self, fatal_body: &[u8]) -> bool {
        let severity = back::field(fatal_body, b'V').or_else(|| back::field(fatal_body, b'S'));
        let excluded = match back::field(fatal_body, b'C').unwrap_or_default() {
            // A crash, and timeouts that end a session in which nothing runs.
            b"57P02" | b"57P05" | b"25P03" => true,
            b"25P04" => !self.is_busy(),
            _ => false,
        };
        // While only a query of ours has begun, no statement of the client's can have been meant.
        let ours = self.settings.is_applying() || self.reset == ResetState::Sent || self.is_inspecting();
        self.options.rides && severity == Some(b"FATAL") && !excluded && !ours
    }

    /// Its server is lost. `fatal_body` is the body of the FATAL error that it sent, if it did.
    pub fn lost(
        &mut self,
        loss: ConnectionLoss,
        fatal_body: Option<&[u8]>,
        out: &mut SendPlans,
    ) -> LossAction {
        let cut_short = self.from_server.is_partly_forwarded();
        self.from_server = StreamPosition::default();
        // The rest of a message that was on its way to the server goes nowhere.
        self.from_client.stop_forwarding();
        self.scanner.expect_more(false);
        self.reset = ResetState::None;
        self.early_checks.clear();
        if cut_short {
            return LossAction::End;
        }
        if self.settings.is_stale() {
            // It has set something, and was told so, and nobody can say what any more.
            self.pins.add(Pin::Settings);
        }
        if self.options.rides && self.can_repeat_lock_request() && self.aborted_before_commit(fatal_body) {
            // The client holds nothing yet. It may wait for the lock through any number of switchovers.
            self.pins.remove(Pin::AdvisoryLock);
            return self.retry_all();
        }
        if let Some(error) = self.fatal_error(fatal_body) {
            let answer = self.take_interrupted_answer();
            out.to_client.make(|to| to.extend_from_slice(&[answer, error].concat()));
            return LossAction::End;
        }
        self.settings.cancel_apply();
        self.pipeline.end_copy();
        let requests = self.requests();
        let Some(first) = requests.first() else {
            // A batch that has failed and has no Sync yet is owed nothing but its error.
            self.release_held(out);
            self.owed.clear();
            self.abort_transaction(fatal_body);
            return LossAction::Goes;
        };
        self.only_first = loss == ConnectionLoss::Ended || self.aborted_before_commit(fatal_body);
        match self.request_status(*first, &requests, fatal_body) {
            RequestStatus::InDoubt(xid) => LossAction::Settle(xid),
            RequestStatus::Done => self.commit_resolved(CommitOutcome::Committed, out),
            RequestStatus::RolledBack => self.commit_resolved(CommitOutcome::NotCommitted, out),
            RequestStatus::Nothing => self.commit_resolved(CommitOutcome::Unknown, out),
            RequestStatus::Reported => {
                let sets = self.settings.is_dirty() && self.progress.ended() == TransactionEnd::Commit;
                self.first_is_over(&requests, LossReply::Reported, !sets, out)
            }
        }
    }

    /// It is known what became of the transaction.
    pub fn commit_resolved(&mut self, outcome: CommitOutcome, out: &mut SendPlans) -> LossAction {
        let requests = self.requests();
        let first = requests.first().copied().unwrap_or_default();
        let retry = !self.pipeline.is_answered() && self.may_retry(&requests, false);
        let sets = self.settings.is_dirty();
        match outcome {
            CommitOutcome::Committed if self.can_answer_success() => {
                return self.first_is_over(&requests, LossReply::Done, !sets, out);
            }
            CommitOutcome::NotCommitted if retry => return self.retry_all(),
            // What was to be rolled back is.
            CommitOutcome::NotCommitted if first.ends == TransactionEnd::Rollback => {
                self.answer_lost(&requests, LossReply::Done, out)
            }
            // What only reads and fails changes nothing for those behind it.
            CommitOutcome::NotCommitted => {
                let reads = self.replay().first_only_reads();
                let error = if self.retry.repeats_from(0) { lost_twice() } else { rolled_back() };
                return self.answer_first(&requests, LossReply::Error(error), reads, out);
            }
            // What else was asked for in the same batch can't be answered any more.
            CommitOutcome::Committed | CommitOutcome::Unknown => {
                self.answer_lost(&requests, LossReply::Error(unknown()), out)
            }
        }
        LossAction::Goes
    }

    /// Whether a request for a first lock is buffered, and leaves nothing behind if it is aborted.
    pub(super) fn can_repeat_lock_request(&self) -> bool {
        // A simple query commits before its last CommandComplete.
        self.awaits_first_lock() && !self.progress.has_completed() && self.replay().is_all_or_nothing()
    }

    fn retry_all(&mut self) -> LossAction {
        self.undo_all();
        self.statements.undo_renames(&mut self.retry);
        self.reset_after_loss();
        LossAction::Again
    }

    /// The first request has succeeded, or is told so; the client stays unless it was told what is not known.
    fn first_is_over(
        &mut self,
        requests: &[PendingRequest],
        first: LossReply<'_>,
        stays: bool,
        out: &mut SendPlans,
    ) -> LossAction {
        match self.answer_first(requests, first, stays, out) {
            // The client was told that its settings hold, but they were lost with the server.
            LossAction::Goes if !stays => {
                self.pins.add(Pin::Settings);
                let error = self.fatal_error(None).unwrap_or_default();
                out.to_client.make(|to| to.extend_from_slice(&error));
                LossAction::End
            }
            outcome => outcome,
        }
    }

    /// The client gets the end of the first request. What it has sent behind that is run again if it may be,
    /// and `leaves` nothing hanging on the first.
    fn answer_first(
        &mut self,
        requests: &[PendingRequest],
        first: LossReply<'_>,
        leaves: bool,
        out: &mut SendPlans,
    ) -> LossAction {
        let retry =
            leaves && requests.len() > 1 && !self.progress.has_begun() && self.may_retry(requests, true);
        if !retry {
            self.answer_lost(requests, first, out);
            return LossAction::Goes;
        }
        self.retry.keep_first_names();
        self.statements.undo_renames(&mut self.retry);
        self.retry.drop_first();
        self.answer_lost(&requests[..1], first, out);
        LossAction::Again
    }

    /// Whether the requests from the first or from the second on, which are not in a block, can be run again.
    fn may_retry(&self, requests: &[PendingRequest], but_first: bool) -> bool {
        let single = self.transaction == TransactionStatus::Idle || self.commit.is_wrapped();
        let first = self.retry.first().len();
        let skipped = if but_first { first } else { 0 };
        let there = self.retry.all().len() > skipped && !self.commit.is_proving();
        let harmless = || {
            requests.len() == 1
                || self.only_first
                || self.replay().all_only_read(first..self.retry.all().len())
        };
        single && there && !self.retry.repeats_from(skipped) && harmless()
    }

    /// The request that must be handed in again.
    pub fn take_retry(&mut self) -> Vec<u8> {
        self.retry.take()
    }

    /// The last words for a client that can't go on with another server.
    fn fatal_error(&self, fatal_body: Option<&[u8]>) -> Option<Vec<u8>> {
        let pin = self.pins.iter().next();
        if self.options.rides && pin.is_none() {
            return None;
        }
        let said = field(fatal_body, b'C').zip(field(fatal_body, b'M'));
        let (code, message) = said.unwrap_or(("08006", "the server closed the connection unexpectedly"));
        let why = pin.map_or_else(Default::default, |p| {
            alloc::format!("This session {p}, so it cannot be moved to another server.")
        });
        Some(Diagnostic::fatal(code, message).detail(&why).to_bytes())
    }

    /// A transaction that was open is gone; the client is told when it speaks next.
    fn abort_transaction(&mut self, fatal_body: Option<&[u8]>) {
        if self.transaction != TransactionStatus::Idle {
            // Time limits of the server's own keep their words; everything else is a lost server.
            let own = field(fatal_body, b'C').filter(|code| matches!(*code, "25P03" | "25P04"));
            let error = rolled_back();
            let message = own.and_then(|_| field(fatal_body, b'M')).unwrap_or(error.message);
            self.aborted = Some(AbortedTransaction::new(own.unwrap_or(error.code), message, false));
        }
        self.reset_after_loss();
    }

    /// As between two requests.
    pub(super) fn reset_after_loss(&mut self) {
        self.retry.clear_requests();
        self.transaction = TransactionStatus::Idle;
        self.commit.reset();
        self.held.clear();
        self.progress = RequestProgress::default();
        self.effects = Effects::default();
        self.settings.reset();
        self.inspection = Inspection::default();
        self.functions.reset();
        self.reported.reset();
        self.statements.reset();
        self.pipeline.reset();
    }

    /// Whether it said that it gives up: then all that it had said was read, and it began nothing more.
    /// It does not do so once it has committed (syncrep.c warns instead, and says nothing more).
    fn aborted_before_commit(&self, fatal_body: Option<&[u8]>) -> bool {
        let Some(body) = fatal_body.filter(|_| !self.commit.is_in_doubt()) else { return false };
        let severity = back::field(body, b'V').or_else(|| back::field(body, b'S'));
        let code = back::field(body, b'C').unwrap_or_default();
        // A crash of another backend (57P02) may come at any time; a PANIC may come while a commit is written.
        let kind = code.starts_with(b"57P") && code != b"57P02" || matches!(code, b"25P03" | b"25P04");
        severity == Some(b"FATAL") && kind
    }

    fn request_status(
        &self,
        first: PendingRequest,
        requests: &[PendingRequest],
        fatal_body: Option<&[u8]>,
    ) -> RequestStatus {
        let gave_up = self.aborted_before_commit(fatal_body);
        if self.commit.is_proving() {
            return self.status_by_xid(false);
        }
        let ended = matches!(self.progress.ended(), TransactionEnd::Commit | TransactionEnd::Rollback)
            && first.ends == TransactionEnd::No;
        let done = ended && !self.progress.ran_after_end() && self.has_run_all();
        let said =
            done || first.simple && self.progress.ended() == first.ends && first.ends != TransactionEnd::No;
        if self.progress.has_failed()
            || said
                && !self.commit.is_in_doubt()
                && !self.commit.is_wrapped()
                && first.ends != TransactionEnd::Maybe
        {
            return RequestStatus::Reported;
        }
        if ended && !done && !self.commit.is_wrapped() {
            // What stands behind the end in the same batch is a transaction by itself.
            return RequestStatus::Nothing;
        }
        if self.transaction == TransactionStatus::Idle && self.replay().needs_no_server(&self.owed) {
            return RequestStatus::Done;
        }
        if self.commit.is_standby_read() {
            return RequestStatus::RolledBack;
        }
        if self.commit.begin_failed() {
            return RequestStatus::Nothing;
        }
        if self.commit.is_wrapped() || self.progress.ended().then(first.ends) == TransactionEnd::Commit {
            let unsent = self.commit.is_deferred() || self.commit.is_wrapping();
            return self.status_by_xid(gave_up || unsent || self.only_first && first.asked);
        }
        let undone = match (self.progress.ended(), first.ends) {
            (TransactionEnd::No, TransactionEnd::No) if self.transaction != TransactionStatus::Idle => {
                !self.may_commit_later(requests)
            }
            (TransactionEnd::No, TransactionEnd::No) => {
                let surely = || self.replay().first_only_reads() || !self.may_commit_later(requests);
                self.replay().only_reads() && surely() || gave_up && self.replay().is_all_or_nothing()
            }
            // A CALL before it may have committed by itself.
            (TransactionEnd::No, TransactionEnd::Rollback) => {
                self.transaction != TransactionStatus::Idle || self.replay().none_is_loose()
            }
            // It ends, and may have begun another, or is one text of several statements.
            (_, _) => false,
        };
        if undone { RequestStatus::RolledBack } else { RequestStatus::Nothing }
    }

    /// Whether a request behind the first may have been read by the server, and have committed its transaction.
    fn may_commit_later(&self, requests: &[PendingRequest]) -> bool {
        let end = requests.iter().map(|r| r.ends).find(|ends| *ends != TransactionEnd::No);
        !self.only_first && matches!(end, Some(TransactionEnd::Commit | TransactionEnd::Maybe))
    }

    /// Whether nothing of the first request is owed but its Sync.
    fn has_run_all(&self) -> bool {
        let next = self.owed.iter().find(|reply| reply.is_clients());
        matches!(next, Some(ExpectedReply::Sync { .. }) | None)
    }

    fn status_by_xid(&self, never_begun: bool) -> RequestStatus {
        match self.commit.xid() {
            Some(Some(xid)) => RequestStatus::InDoubt(xid),
            Some(None) => RequestStatus::Done,
            None if never_begun => RequestStatus::RolledBack,
            None => RequestStatus::Nothing,
        }
    }

    /// What the client is owed, request by request; the last may still want its Sync.
    pub(super) fn requests(&self) -> Vec<PendingRequest> {
        use Requester::{
            Apply, Begin, Client, Commit, Discarded, Functions, Pins, Probe, Prove, ReadSettings, Restore,
            Unchecked, Xid,
        };
        let mut requests = Vec::new();
        let mut now = PendingRequest::default();
        // A transaction of ours ends with our COMMIT, and what is proven was answered but for the proof.
        let mut ours = self.commit.is_proxy_driven();
        let mut any = ours;
        for reply in &self.owed {
            let ends_here = match reply {
                ExpectedReply::Query(Client(ends)) => {
                    now.ends = now.ends.then(*ends);
                    now.simple = true;
                    !ours
                }
                ExpectedReply::Execute { ends, .. } => {
                    now.ends = now.ends.then(*ends);
                    any = true;
                    false
                }
                ExpectedReply::Query(Commit | Prove) => core::mem::take(&mut ours),
                ExpectedReply::Query(Xid) => {
                    now.asked = true;
                    false
                }
                ExpectedReply::Sync { shown: true } => !ours,
                ExpectedReply::Query(
                    Begin | ReadSettings | Probe | Pins | Apply | Restore | Unchecked | Functions | Discarded,
                )
                | ExpectedReply::Sync { shown: false } => false,
                ExpectedReply::Parse { .. }
                | ExpectedReply::Bind { .. }
                | ExpectedReply::Describe { .. }
                | ExpectedReply::Shape(_)
                | ExpectedReply::Close { .. } => {
                    any = true;
                    false
                }
                ExpectedReply::CopyEnd | ExpectedReply::LocalReply { .. } | ExpectedReply::Refused(_) => {
                    false
                }
            };
            if ends_here {
                requests.push(PendingRequest { whole: true, ..core::mem::take(&mut now) });
                any = false;
            }
        }
        if any || self.pipeline.is_open() && !self.pipeline.is_skipping() {
            requests.push(now);
        }
        requests
    }

    pub(super) fn undo_all(&mut self) {
        let owed: Vec<ExpectedReply> = self.owed.drain(..).collect();
        for reply in owed.into_iter().rev() {
            self.undo(reply, None);
        }
    }
}
