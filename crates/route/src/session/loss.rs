//! Decides what happens to a client's outstanding requests when its server connection is lost.
//!
//! | In progress | Result |
//! |---|---|
//! | Nothing | The next statement goes to another server. |
//! | A statement in a transaction block | Error 40001; the client must end the block. |
//! | COMMIT, or a wrapped autocommit write | The next primary is asked for the outcome, by transaction ID. |
//! | An autocommit read with no output yet | One retry, then error 40001. |
//! | Any other autocommit statement | Error 08007, unless the server reported that it aborted. |
//!
//! Pipelined requests are retried too, if they only read or have certainly not started.
//!
//! A connection that the server closed has delivered all its output. If the requested transaction ID did not
//! arrive, the COMMIT never started, because PostgreSQL flushes each reply before it reads the next request
//! (`ReadyForQuery` in tcop/dest.c). A connection that went silent allows no such conclusion.

use alloc::vec::Vec;

use wire::back::{self, Diagnostic, TransactionStatus};

use super::loss_reply::{LossReply, PendingRequest, lost_twice, rolled_back, unknown};
use super::reset::ResetState;
use super::state::{AbortedTransaction, Effects, Inspection, RequestProgress, StreamPosition};
use super::{PoolingMode, Session};
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::pin::Pin;
use crate::plan::SendPlans;

/// How a server connection was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLoss {
    /// The server closed the connection (FIN), so all its output was received.
    Ended,
    /// The connection was reset, timed out or was abandoned, so some output may be missing.
    Silent,
}

/// The outcome of an in-doubt commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    Committed,
    NotCommitted,
    Unknown,
}

/// What the caller must do after the loss of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossAction {
    /// Keep serving the client, which is unaffected or has been sent its reply.
    Continue,
    /// Process the bytes from `take_retry()` before any further input from the client.
    Retry,
    /// Look up the outcome of this transaction ID, then call `commit_resolved`. Do not read from the client
    /// until then.
    ResolveCommit(u64),
    /// Send the pending output and close the client's connection.
    Disconnect,
}

/// What is known about the oldest outstanding request.
#[derive(Clone, Copy)]
enum RequestStatus {
    /// The client has received the whole reply except ReadyForQuery.
    Reported,
    RolledBack,
    Done,
    InDoubt(u64),
    Unknown,
}

fn field(error: Option<&[u8]>, key: u8) -> Option<&str> {
    core::str::from_utf8(back::field(error?, key)?).ok()
}

impl Session {
    /// Whether this FATAL error may come from `pg_terminate_backend`, which sends the same error as a fast
    /// shutdown. If the server still accepts logins, the termination was deliberate and the request must not
    /// be retried.
    #[must_use]
    pub fn may_be_deliberate(&self, fatal_body: &[u8]) -> bool {
        let severity = back::field(fatal_body, b'V').or_else(|| back::field(fatal_body, b'S'));
        let excluded = match back::field(fatal_body, b'C').unwrap_or_default() {
            // The SQLSTATEs for a crash shutdown, and for timeouts that end an idle session.
            b"57P02" | b"57P05" | b"25P03" => true,
            b"25P04" => !self.is_busy(),
            _ => false,
        };
        // While only an internal query runs, the termination cannot have targeted a statement of the client.
        let is_proxy_driven =
            self.settings.is_applying() || self.reset == ResetState::Sent || self.is_inspecting();
        self.options.survives_failover && severity == Some(b"FATAL") && !excluded && !is_proxy_driven
    }

    /// Handles the loss of the server. `fatal_body` is the body of its FATAL error, if it sent one.
    pub fn lost(
        &mut self,
        loss: ConnectionLoss,
        fatal_body: Option<&[u8]>,
        out: &mut SendPlans,
    ) -> LossAction {
        let cut_short = self.is_mid_reply();
        self.from_server = StreamPosition::default();
        // Drop the rest of a partly forwarded message.
        self.from_client.stop_forwarding();
        self.postponed.clear();
        self.scanner.expect_more(false);
        self.reset = ResetState::None;
        self.early_checks.clear();
        if cut_short {
            return LossAction::Disconnect;
        }
        if self.settings.is_stale() {
            // The client changed settings whose new values can no longer be read.
            self.pins.add(Pin::Settings);
        }
        if self.options.survives_failover
            && self.can_repeat_lock_request()
            && self.aborted_before_commit(fatal_body)
        {
            // The client has not acquired the advisory lock yet, so its request can be retried across any
            // number of switchovers.
            self.pins.remove(Pin::AdvisoryLock);
            return self.retry_all();
        }
        if let Some(error) = self.fatal_error(fatal_body) {
            let answer = self.take_interrupted_answer();
            out.to_client.make(|to| to.extend_from_slice(&[answer, error].concat()));
            return LossAction::Disconnect;
        }
        self.settings.cancel_apply();
        self.pipeline.end_copy();
        let requests = self.requests();
        let Some(first) = requests.first() else {
            // If a batch failed before its Sync arrived, the client only needs the error that was held back.
            self.release_held(out);
            self.pending_replies.clear();
            self.abort_transaction();
            return LossAction::Continue;
        };
        self.later_requests_unstarted =
            loss == ConnectionLoss::Ended || self.aborted_before_commit(fatal_body);
        match self.request_status(*first, &requests, fatal_body) {
            RequestStatus::InDoubt(xid) => LossAction::ResolveCommit(xid),
            RequestStatus::Done => self.commit_resolved(CommitOutcome::Committed, out),
            RequestStatus::RolledBack => self.commit_resolved(CommitOutcome::NotCommitted, out),
            RequestStatus::Unknown => self.commit_resolved(CommitOutcome::Unknown, out),
            RequestStatus::Reported => {
                let sets = self.settings.is_dirty() && self.progress.ended() == TransactionEnd::Commit;
                self.answer_completed_first(&requests, LossReply::Reported, !sets, out)
            }
        }
    }

    /// Answers or retries the outstanding requests, now that the transaction's outcome is known.
    pub fn commit_resolved(&mut self, outcome: CommitOutcome, out: &mut SendPlans) -> LossAction {
        let requests = self.requests();
        let first = requests.first().copied().unwrap_or_default();
        let retry = !self.pipeline.is_answered() && self.may_retry(&requests, false);
        let sets = self.settings.is_dirty();
        match outcome {
            CommitOutcome::Committed if self.can_answer_success() => {
                return self.answer_completed_first(&requests, LossReply::Done, !sets, out);
            }
            CommitOutcome::NotCommitted if retry => return self.retry_all(),
            // The client asked for a rollback, which the loss has accomplished.
            CommitOutcome::NotCommitted if first.ends == TransactionEnd::Rollback => {
                self.answer_lost(&requests, LossReply::Done, out)
            }
            // A failed read does not affect later requests, so they remain eligible for a retry.
            CommitOutcome::NotCommitted => {
                let reads = self.replay().first_only_reads();
                let error = if self.retry.repeats_from(0) { lost_twice() } else { rolled_back() };
                return self.answer_first(&requests, LossReply::Error(error), reads, out);
            }
            // Even after a commit, the results of the other statements in the batch are lost.
            CommitOutcome::Committed | CommitOutcome::Unknown => {
                self.answer_lost(&requests, LossReply::Error(unknown()), out)
            }
        }
        LossAction::Continue
    }

    /// Whether the client would not notice the loss of its standby, because its requests would run again elsewhere.
    #[must_use]
    pub fn can_repeat_read(&self) -> bool {
        let requests = self.requests();
        let is_unanswered = !self.pipeline.is_answered() && !self.from_server.is_partly_forwarded();
        let is_portable = self.options.survives_failover && self.pins.is_empty() && !self.settings.is_stale();
        let is_harmless = |first: &PendingRequest| {
            matches!(self.request_status(*first, &requests, None), RequestStatus::RolledBack)
        };
        is_unanswered
            && is_portable
            && requests.first().is_some_and(is_harmless)
            && self.may_retry(&requests, false)
    }

    /// Whether the request for the client's first advisory lock can be retried: it must be in the retry
    /// buffer, and must not be able to commit partially.
    pub(super) fn can_repeat_lock_request(&self) -> bool {
        // Do not retry once a statement has completed, because a simple query commits before it sends its
        // last CommandComplete.
        self.awaits_first_lock() && !self.progress.has_completed() && self.replay().is_all_or_nothing()
    }

    fn retry_all(&mut self) -> LossAction {
        self.undo_all();
        self.statements.undo_renames(&mut self.retry);
        self.reset_after_loss();
        LossAction::Retry
    }

    /// Answers the oldest request, which completed before the server was lost. If `stays` is false, the
    /// client is then disconnected, because the settings that it changed were lost with the server.
    fn answer_completed_first(
        &mut self,
        requests: &[PendingRequest],
        first: LossReply<'_>,
        stays: bool,
        out: &mut SendPlans,
    ) -> LossAction {
        match self.answer_first(requests, first, stays, out) {
            // Disconnect, because settings that were confirmed to the client were lost with the server.
            LossAction::Continue if !stays => {
                self.pins.add(Pin::Settings);
                let error = self.fatal_error(None).unwrap_or_default();
                out.to_client.make(|to| to.extend_from_slice(&error));
                LossAction::Disconnect
            }
            outcome => outcome,
        }
    }

    /// Answers the first request after its server was lost. Later requests are retried if that is safe and
    /// `rest_is_independent` is true.
    fn answer_first(
        &mut self,
        requests: &[PendingRequest],
        first: LossReply<'_>,
        rest_is_independent: bool,
        out: &mut SendPlans,
    ) -> LossAction {
        let retry = rest_is_independent
            && requests.len() > 1
            && !self.progress.has_begun()
            && self.may_retry(requests, true);
        if !retry {
            self.answer_lost(requests, first, out);
            return LossAction::Continue;
        }
        self.retry.keep_first_names();
        self.statements.undo_renames(&mut self.retry);
        self.retry.drop_first();
        self.answer_lost(&requests[..1], first, out);
        LossAction::Retry
    }

    /// Whether the outstanding requests can be retried. If `skips_first` is true, the oldest request is left
    /// out. Always false inside a transaction block that the client began.
    fn may_retry(&self, requests: &[PendingRequest], skips_first: bool) -> bool {
        let single = self.transaction == TransactionStatus::Idle || self.commit.is_wrapped();
        let first = self.retry.first().len();
        let skipped = if skips_first { first } else { 0 };
        let is_buffered = self.retry.all().len() > skipped && !self.commit.is_proving();
        let harmless = || {
            requests.len() == 1
                || self.later_requests_unstarted
                || self.replay().all_only_read(first..self.retry.all().len())
        };
        single && is_buffered && !self.retry.repeats_from(skipped) && harmless()
    }

    /// Takes the bytes that the caller must process again after `LossAction::Retry`.
    pub fn take_retry(&mut self) -> Vec<u8> {
        self.retry.take()
    }

    /// The FATAL error for a client that cannot continue on another server.
    fn fatal_error(&self, fatal_body: Option<&[u8]>) -> Option<Vec<u8>> {
        let pin = self.pins.iter().next();
        if self.options.survives_failover && pin.is_none() && !self.has_timed_out(fatal_body) {
            return None;
        }
        let reported = field(fatal_body, b'C').zip(field(fatal_body, b'M'));
        let (code, message) = reported.unwrap_or(("08006", "the server closed the connection unexpectedly"));
        let why = pin.map_or_else(Default::default, |p| {
            alloc::format!("This session {p}, so it cannot be moved to another server.")
        });
        Some(Diagnostic::fatal(code, message).detail(&why).to_bytes())
    }

    /// Whether a timeout of the server was meant for this client, rather than for the proxy's use of the connection.
    fn has_timed_out(&self, fatal_body: Option<&[u8]>) -> bool {
        match field(fatal_body, b'C') {
            Some("25P03" | "25P04") => {
                self.transaction != TransactionStatus::Idle && !self.commit.is_proxy_driven()
            }
            Some("57P05") => self.options.mode == PoolingMode::Session && !self.is_busy(),
            _ => false,
        }
    }

    /// Marks an open transaction as aborted. The client gets the error with its next request.
    fn abort_transaction(&mut self) {
        if self.transaction != TransactionStatus::Idle {
            self.aborted = Some(AbortedTransaction::new(false));
        }
        self.reset_after_loss();
    }

    /// Returns the session to the idle state.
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

    /// Whether the server's FATAL error proves that it did not commit and started no later request. After a
    /// local commit, syncrep.c sends only a warning and no FATAL error.
    fn aborted_before_commit(&self, fatal_body: Option<&[u8]>) -> bool {
        let Some(body) = fatal_body.filter(|_| !self.commit.is_in_doubt()) else { return false };
        let severity = back::field(body, b'V').or_else(|| back::field(body, b'S'));
        let code = back::field(body, b'C').unwrap_or_default();
        // Exclude 57P02 (another backend crashed) and PANIC, because either can occur in the middle of a
        // commit.
        let kind = code.starts_with(b"57P") && code != b"57P02" || matches!(code, b"25P03" | b"25P04");
        severity == Some(b"FATAL") && kind
    }

    fn request_status(
        &self,
        first: PendingRequest,
        requests: &[PendingRequest],
        fatal_body: Option<&[u8]>,
    ) -> RequestStatus {
        let has_aborted = self.aborted_before_commit(fatal_body);
        if self.commit.is_proving() {
            return self.status_by_xid(false);
        }
        let ended = matches!(self.progress.ended(), TransactionEnd::Commit | TransactionEnd::Rollback)
            && first.ends == TransactionEnd::No;
        let done = ended && !self.progress.ran_after_end() && self.has_run_all();
        let reported =
            done || first.simple && self.progress.ended() == first.ends && first.ends != TransactionEnd::No;
        if self.progress.has_failed()
            || reported
                && !self.commit.is_in_doubt()
                && !self.commit.is_wrapped()
                && first.ends != TransactionEnd::Maybe
        {
            return RequestStatus::Reported;
        }
        if ended && !done && !self.commit.is_wrapped() {
            // Statements after the COMMIT or ROLLBACK in the same batch form a separate transaction.
            return RequestStatus::Unknown;
        }
        if self.transaction == TransactionStatus::Idle && self.replay().needs_no_server(&self.pending_replies)
        {
            return RequestStatus::Done;
        }
        if self.commit.is_standby_read() {
            return RequestStatus::RolledBack;
        }
        if self.commit.begin_failed() {
            return RequestStatus::Unknown;
        }
        if self.commit.is_wrapped() || self.progress.ended().then(first.ends) == TransactionEnd::Commit {
            let unsent = self.commit.is_deferred() || self.commit.is_wrapping();
            return self
                .status_by_xid(has_aborted || unsent || self.later_requests_unstarted && first.awaits_xid);
        }
        let undone = match (self.progress.ended(), first.ends) {
            (TransactionEnd::No, TransactionEnd::No) if self.transaction != TransactionStatus::Idle => {
                !self.may_commit_later(requests)
            }
            (TransactionEnd::No, TransactionEnd::No) => {
                let surely = || self.replay().first_only_reads() || !self.may_commit_later(requests);
                self.replay().only_reads() && surely() || has_aborted && self.replay().is_all_or_nothing()
            }
            // An earlier CALL in the batch may have committed internally.
            (TransactionEnd::No, TransactionEnd::Rollback) => {
                self.transaction != TransactionStatus::Idle || self.replay().never_self_commits()
            }
            // The request chains transactions or has several statements, so part of it may have committed.
            (_, _) => false,
        };
        if undone { RequestStatus::RolledBack } else { RequestStatus::Unknown }
    }

    /// Whether the server may have run a later pipelined request that commits the transaction.
    fn may_commit_later(&self, requests: &[PendingRequest]) -> bool {
        let end = requests.iter().map(|r| r.ends).find(|ends| *ends != TransactionEnd::No);
        !self.later_requests_unstarted && matches!(end, Some(TransactionEnd::Commit | TransactionEnd::Maybe))
    }

    /// Whether only the Sync of the first request is unanswered.
    fn has_run_all(&self) -> bool {
        let next = self.pending_replies.iter().find(|reply| reply.is_from_client());
        matches!(next, Some(ExpectedReply::Sync { .. }) | None)
    }

    fn status_by_xid(&self, never_begun: bool) -> RequestStatus {
        match self.commit.xid() {
            Some(Some(xid)) => RequestStatus::InDoubt(xid),
            Some(None) => RequestStatus::Done,
            None if never_begun => RequestStatus::RolledBack,
            None => RequestStatus::Unknown,
        }
    }

    /// Groups the outstanding replies by client request. The last request may still lack its Sync.
    pub(super) fn requests(&self) -> Vec<PendingRequest> {
        use Requester::{
            Apply, Begin, Client, Commit, Discarded, Functions, Pins, Probe, Prove, ReadSettings, Restore,
            Unchecked, Xid,
        };
        let mut requests = Vec::new();
        let mut now = PendingRequest::default();
        // A request may end with a query that the proxy adds: the COMMIT of a write that it wrapped in a
        // transaction, or the commit that confirms replication (`BARRIER`).
        let mut is_proxy_driven = self.commit.is_proxy_driven();
        let mut any = is_proxy_driven;
        for reply in &self.pending_replies {
            let ends_here = match reply {
                ExpectedReply::Query(Client(ends)) => {
                    now.ends = now.ends.then(*ends);
                    now.simple = true;
                    !is_proxy_driven
                }
                ExpectedReply::Execute { ends, .. } => {
                    now.ends = now.ends.then(*ends);
                    any = true;
                    false
                }
                ExpectedReply::Query(Commit | Prove) => core::mem::take(&mut is_proxy_driven),
                ExpectedReply::Query(Xid) => {
                    now.awaits_xid = true;
                    false
                }
                ExpectedReply::Sync { is_forwarded: true } => !is_proxy_driven,
                ExpectedReply::Query(
                    Begin | ReadSettings | Probe | Pins | Apply | Restore | Unchecked | Functions | Discarded,
                )
                | ExpectedReply::Sync { is_forwarded: false } => false,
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
                requests.push(PendingRequest { is_fully_sent: true, ..core::mem::take(&mut now) });
                any = false;
            }
        }
        if any || self.pipeline.is_open() && !self.pipeline.is_skipping() {
            requests.push(now);
        }
        requests
    }

    pub(super) fn undo_all(&mut self) {
        let pending_replies: Vec<ExpectedReply> = self.pending_replies.drain(..).collect();
        for reply in pending_replies.into_iter().rev() {
            self.undo(reply, None);
        }
    }
}
