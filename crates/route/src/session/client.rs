//! Handles the messages that a client sends, and decides which of them go to the server.

use alloc::vec::Vec;

use wire::back::{self, Diagnostic, TransactionStatus};
use wire::frame::{HEADER_BYTES, Header};
use wire::front::{self, Object};

use super::message::{ClientDisposition, ClientStep, Context, Message, ReadProgress, dropped, passed};
use super::reset::ResetState;
use super::{PoolingMode, Session, sql_prepared};
use crate::backend::Backend;
use crate::expect::{ExpectedReply, PENDING_REPLIES_MAX, Requester, TransactionEnd};
use crate::pin::Pin;
use crate::plan::SendPlans;
use crate::prepared::{PARSE_BYTES_MAX, StatementCache};
use crate::settings::{RESOLVE_AUTOCOMMIT, parse_bool};
use crate::sql::{self, Parameters, StatementKind, StatementTraits};

/// The OID of `set_config()` in `pg_proc.dat`, for clients that use the FunctionCall message.
const SET_CONFIG_FUNCTION: i32 = 2078;

/// A message up to this size is buffered completely before a server is assigned.
pub(super) const WHOLE_BYTES_MAX: u64 = 16 << 10;

/// `PQ_SMALL_MESSAGE_LIMIT`, with the type byte.
const SMALL_MESSAGE_BYTES_MAX: u64 = 10_001;

/// The fatal error for a transaction block in statement pooling mode.
#[cold]
pub(super) fn refuse_block(out: &mut SendPlans) {
    let error = Diagnostic::fatal("08P01", "transaction blocks not allowed in statement pooling mode");
    out.to_client.make(|to| error.put(to));
}

/// The text of a Query message. The beginning of a long message has no terminating zero byte.
fn without_terminator(body: &[u8]) -> &[u8] {
    body.strip_suffix(&[0]).unwrap_or(body)
}

impl Session {
    /// Processes bytes from the client. `backend` is the assigned server, if any.
    pub fn front(
        &mut self,
        cache: &mut StatementCache,
        backend: Option<&mut Backend>,
        buf: &[u8],
        out: &mut SendPlans,
    ) -> ReadProgress {
        let taken = self.read(cache, backend, buf, out);
        self.retry.consumed(taken.bytes);
        if taken.step == ClientStep::End && self.is_mid_reply() {
            // The client would take the fatal error for the rest of the server's message.
            out.to_client.clear();
        }
        taken
    }

    fn read(
        &mut self,
        cache: &mut StatementCache,
        mut backend: Option<&mut Backend>,
        buf: &[u8],
        out: &mut SendPlans,
    ) -> ReadProgress {
        let mut at = 0;
        loop {
            if self.from_client.is_mid_message() {
                let n = self.from_client.advance(buf, at, &mut out.to_server);
                self.scanner.resume(&buf[at..at + n], self.from_client.is_mid_message(), &mut self.pins);
                at += n;
                if self.from_client.is_mid_message() {
                    return ReadProgress { bytes: at, step: ClientStep::More };
                }
                out.to_server.make(|to| to.append(&mut self.postponed));
            }
            let bytes = &buf[at..];
            let header = match Header::read(bytes) {
                Ok(Some(header)) => header,
                Ok(None) => return ReadProgress { bytes: at, step: ClientStep::More },
                Err(_) => return self.protocol_error(at, "invalid message length", out),
            };
            if !front::is_known(header.tag) {
                let text = alloc::format!("invalid frontend message type {}", header.tag);
                return self.protocol_error(at, &text, out);
            }
            if matches!(header.tag, front::SYNC | front::FLUSH) && header.bytes() > SMALL_MESSAGE_BYTES_MAX {
                return self.protocol_error(at, "invalid message length", out);
            }
            let message = Message { header, bytes, at };
            // The proxy's own queries may follow a Sync directly.
            if header.tag == front::SYNC && message.body().is_none() {
                return ReadProgress { bytes: at, step: ClientStep::Whole(message.len()) };
            }
            match self.message(&message, cache, backend.as_deref_mut(), out) {
                ClientDisposition::Consumed { bytes, is_forwarded } => {
                    self.from_client.begin(header.bytes() - bytes as u64, is_forwarded);
                    at += bytes;
                }
                ClientDisposition::Stop(step) => return ReadProgress { bytes: at, step },
            }
        }
    }

    /// Whether `buf` begins with a complete message that needs a server. This is a cheaper way to learn that
    /// `front` would return `ClientStep::NeedsServer`.
    #[must_use]
    pub fn asks_for_server(&self, buf: &[u8]) -> bool {
        let plain =
            !self.from_client.is_mid_message() && !self.pipeline.is_skipping() && self.aborted.is_none();
        let Ok(Some(header)) = Header::read(buf) else { return false };
        let asks = matches!(header.tag, front::QUERY | front::PARSE | front::BIND);
        plain && self.refusal.is_empty() && asks && header.body(buf).is_some()
    }

    /// Whether `buf` begins with a message that a server may have to answer.
    #[must_use]
    pub fn needs_server(&self, buf: &[u8]) -> bool {
        let is_answered_here =
            self.pipeline.is_skipping() || self.aborted.is_some() || !self.refusal.is_empty();
        !is_answered_here && buf.first().is_some_and(|tag| *tag != front::TERMINATE)
    }

    #[cold]
    pub(super) fn protocol_error(&mut self, at: usize, why: &str, out: &mut SendPlans) -> ReadProgress {
        out.to_client.make(|to| Diagnostic::fatal("08P01", why).put(to));
        ReadProgress { bytes: at, step: ClientStep::End }
    }

    fn message(
        &mut self,
        message: &Message<'_>,
        cache: &mut StatementCache,
        backend: Option<&mut Backend>,
        out: &mut SendPlans,
    ) -> ClientDisposition {
        if self.is_inspecting() && self.pending_replies.len() == 1 {
            return ClientDisposition::Stop(ClientStep::Wait);
        }
        if message.header.tag == front::TERMINATE {
            // PostgreSQL answers the earlier requests first.
            let owes_reply = self.pending_replies.iter().any(ExpectedReply::ends_with_ready)
                && !self.pipeline.is_copying();
            return ClientDisposition::Stop(if owes_reply { ClientStep::Wait } else { ClientStep::End });
        }
        if self.pipeline.is_skipping() && message.header.tag != front::SYNC {
            return dropped(message);
        }
        if self.aborted.is_some() {
            return self.aborted_message(message, cache, out);
        }
        if !self.refusal.is_empty() && self.pending_replies.is_empty() {
            return self.refused(message, out);
        }
        let Some(backend) = backend else { return self.handle_without_server(message, out) };
        if self.must_wait(message.header.tag) {
            return ClientDisposition::Stop(ClientStep::Wait);
        }
        if self.reset == ResetState::Due {
            self.send_reset(backend, out);
        }
        if let Some(error) = self.statements.take_error() {
            self.fail_batch(error, out);
        }
        let cx = &mut Context { cache, backend, out };
        match message.header.tag {
            front::QUERY => self.query(message, cx),
            front::FUNCTION_CALL => self.call(message, cx),
            // COPY messages are ignored after the COPY has ended or failed.
            front::COPY_DATA | front::COPY_DONE | front::COPY_FAIL if self.pending_replies.is_empty() => {
                dropped(message)
            }
            front::COPY_DATA => {
                self.retry.record(None, message.at);
                passed(message, &mut cx.out.to_server)
            }
            front::COPY_DONE | front::COPY_FAIL => {
                self.retry.record(None, message.at);
                self.pipeline.end_copy();
                self.pending_replies.push_back(ExpectedReply::CopyEnd);
                passed(message, &mut cx.out.to_server)
            }
            front::FLUSH if !self.is_busy() => dropped(message),
            front::FLUSH => {
                if self.pipeline.is_open() {
                    self.record_for_retry(message);
                }
                self.pipeline.note_flush();
                self.send_local_replies(cx.out);
                passed(message, &mut cx.out.to_server)
            }
            front::SYNC => self.sync(message, cx),
            _ => self.extended(message, cx),
        }
    }

    /// Whether the client's next message must wait for a reply from the server.
    fn must_wait(&mut self, tag: u8) -> bool {
        let barred = self.pipeline.check_barrier(&self.pending_replies);
        // These messages continue a running COPY, so they must not wait for earlier replies.
        let continues_copy =
            matches!(tag, front::COPY_DATA | front::COPY_DONE | front::COPY_FAIL | front::SYNC);
        let awaits = self.awaits_boundary(tag)
            || self.settings.is_applying()
            || !self.early_checks.is_empty()
            || self.commit.is_proving()
            || self.commit.is_deferred()
            || self.statements.is_verifying();
        awaits || self.pending_replies.len() >= PENDING_REPLIES_MAX || barred && !continues_copy
    }

    /// Answers a request with the error stored in `refusal`.
    #[cold]
    fn refused(&mut self, message: &Message<'_>, out: &mut SendPlans) -> ClientDisposition {
        let tag = message.header.tag;
        if matches!(tag, front::COPY_DATA | front::COPY_DONE | front::COPY_FAIL | front::FLUSH) {
            return dropped(message);
        }
        let refusal = core::mem::take(&mut self.refusal);
        out.to_client.make(|to| to.extend_from_slice(&refusal));
        match tag {
            front::QUERY | front::FUNCTION_CALL | front::SYNC => self.answer_ready(out),
            _ => self.pipeline.begin_skipping(),
        }
        dropped(message)
    }

    /// Sends the ReadyForQuery for a request that the proxy answered without a server.
    pub(super) fn answer_ready(&mut self, out: &mut SendPlans) {
        self.pipeline.end_skipping();
        out.to_client.make(|to| back::ready(to, self.transaction()));
    }

    /// Handles a message while no server is assigned, answering it locally if possible.
    fn handle_without_server(&mut self, message: &Message<'_>, out: &mut SendPlans) -> ClientDisposition {
        match message.header.tag {
            front::SYNC | front::FLUSH if message.header.bytes() > HEADER_BYTES as u64 => {
                out.to_client.make(|to| Diagnostic::error("08P01", "invalid message format").put(to));
                if message.header.tag == front::SYNC {
                    self.answer_ready(out);
                } else {
                    self.pipeline.begin_skipping();
                }
                dropped(message)
            }
            // This Sync ends a failed batch, or is a liveness check.
            front::SYNC => {
                self.answer_ready(out);
                dropped(message)
            }
            front::FLUSH | front::COPY_DATA | front::COPY_DONE | front::COPY_FAIL => dropped(message),
            front::CLOSE => match message.body().map(Object::read) {
                Some(Some(Object::Statement(name))) => {
                    self.statements.remove(name);
                    out.to_client.make(|to| back::bare(to, back::CLOSE_COMPLETE));
                    dropped(message)
                }
                _ => ClientDisposition::Stop(ClientStep::NeedsServer),
            },
            // A client that has sent half a message must not occupy a server, unless the message is too long
            // to buffer.
            _ if message.body().is_none() && message.header.bytes() <= WHOLE_BYTES_MAX => message.whole(),
            _ => ClientDisposition::Stop(ClientStep::NeedsServer),
        }
    }

    /// Notes the start of a request. Recording for a retry can begin only while no reply is outstanding.
    pub(super) fn begin_request(&mut self) {
        if !self.pipeline.is_open() {
            self.commit.plan_appended_xid(false);
        }
        self.began_unpinned &= self.pipeline.is_open();
        if !self.is_busy() {
            self.began_unpinned = self.pins.is_empty();
            self.expects_pin = false;
            self.pipeline.restart();
            self.retry.begin(self.options.survives_failover && self.transaction == TransactionStatus::Idle);
            if self.transaction == TransactionStatus::Idle {
                self.commit.forget_xid();
            }
        } else if !self.pipeline.is_open()
            && (self.pipeline.number() != self.pipeline.completed() || self.commit.is_proxy_driven())
        {
            self.retry.begin_next();
        } else if self.pending_replies.is_empty() && self.has_only_prepared() {
            // Some drivers wait for a statement's description before they bind it, in the same batch. A retry can
            // start here, because the statement is prepared again when another server needs it.
            self.pipeline.end_answer();
            self.retry.begin(true);
        }
    }

    /// Whether `buf` begins to execute a statement in a batch that has so far only been prepared and answered.
    #[must_use]
    pub fn binds_described(&self, buf: &[u8]) -> bool {
        let binds = !self.from_client.is_mid_message() && buf.first() == Some(&front::BIND);
        binds && self.pipeline.is_open() && self.pending_replies.is_empty() && self.has_only_prepared()
    }

    fn has_only_prepared(&self) -> bool {
        self.transaction == TransactionStatus::Idle
            && !self.progress.has_failed()
            && self.replay().only_prepares()
    }

    /// Notes that the client's oldest outstanding request has been answered.
    pub(super) fn complete_request(&mut self) {
        self.counts.answers = self.counts.answers.wrapping_add(1);
        self.began_unpinned = false;
        self.retry.complete_first();
        self.pipeline.end_answer();
    }

    /// Notes that the client has sent the last message of a request: Query, FunctionCall or Sync.
    fn end_request(&mut self) {
        self.pipeline.end_request();
        self.counts.requests = self.counts.requests.wrapping_add(1);
    }

    /// Stores a message in the retry buffer. An incomplete message rules out a retry.
    pub(super) fn record_for_retry(&mut self, message: &Message<'_>) {
        let whole = message.body().map(|_| &message.bytes[..message.buffered_len()]);
        self.retry.record(whole, message.at);
    }

    fn query(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        let whole = message.body();
        if whole.is_none() && message.header.bytes() <= PARSE_BYTES_MAX as u64 {
            return message.whole();
        }
        let text = without_terminator(whole.unwrap_or(message.beginning()));
        let mut traits = sql::classify(text);
        let is_lsn_query = whole.is_some() && traits.verb == StatementKind::Other && sql::is_lsn_query(text);
        if is_lsn_query {
            traits = StatementTraits { verb: StatementKind::Select, ..StatementTraits::default() };
        }
        if self.options.mode == PoolingMode::Statement && traits.verb == StatementKind::Begin {
            refuse_block(cx.out);
            return ClientDisposition::Stop(ClientStep::End);
        }
        if self.needs_pin(text, &traits, Parameters::default()) {
            return ClientDisposition::Stop(ClientStep::NeedsPin);
        }
        if let Some(error) = self
            .refusal_of(text, &traits, Parameters::default())
            .filter(|_| whole.is_some() && !self.pipeline.is_open())
        {
            return self.reject_query(message, error, cx);
        }
        let names = whole.is_some() && sql_prepared::may_refer_to_statement(&traits);
        let busy = !self.pending_replies.is_empty() && !self.pipeline.is_open();
        if names && busy && sql::prepared_name(text).is_some() {
            // Outstanding requests may still change which statement the name refers to.
            return ClientDisposition::Stop(ClientStep::Wait);
        }
        let named = if names { self.with_server_name(text) } else { None };
        self.begin_request();
        self.record_for_retry(message);
        let in_batch = self.pipeline.is_open();
        self.drop_unnamed();
        self.end_request();
        cx.backend.unnamed = 0;
        self.note_statement(text, &traits, Parameters::default(), cx);
        if whole.is_none() {
            self.note_unread(text, cx);
            self.scanner.expect_more(true);
        }
        if let Some(named) = named {
            self.query_by_name(&named, &traits, in_batch, cx);
            return dropped(message);
        }
        let ends = if whole.is_some() { TransactionEnd::of(&traits) } else { TransactionEnd::Maybe };
        if ends == TransactionEnd::Commit && !in_batch {
            self.request_xid(false, cx.out);
        }
        let alone = !in_batch && self.pipeline.requests() == 1;
        let wraps =
            whole.is_some() && alone && self.commit.may_wrap_query(&traits) && self.may_wrap(cx.backend);
        if wraps {
            self.commit.begin_wrap(&mut self.pending_replies, cx.backend, cx.out);
        }
        self.commit.plan_appended_xid(traits.is_single_write() && whole.is_some() && self.may_append_xid());
        self.pending_replies.push_back(ExpectedReply::Query(Requester::Client(ends)));
        if is_lsn_query {
            cx.out.to_server.make(|to| front::query(to, sql::LSN_QUERY.as_bytes()));
            return dropped(message);
        }
        let next = passed(message, &mut cx.out.to_server);
        if wraps {
            self.commit.end_wrap(&mut self.pending_replies, cx.backend, cx.out);
        } else if !in_batch && message.ends_buffer() {
            self.append_queries(cx);
        }
        next
    }

    /// Whether the proxy may wrap a write that begins now in an explicit transaction.
    pub(super) fn may_wrap(&self, backend: &Backend) -> bool {
        let choice = || self.settings.current().get(RESOLVE_AUTOCOMMIT).and_then(|value| parse_bool(value));
        self.options.settle_autocommit
            && self.transaction == TransactionStatus::Idle
            && self.pending_replies.is_empty()
            && choice().or(backend.default_resolve_autocommit) != Some(false)
    }

    /// Whether the proxy may request the transaction ID together with a write that begins now.
    pub(super) fn may_append_xid(&self) -> bool {
        self.options.settle_commits
            && self.transaction == TransactionStatus::Open
            && self.pending_replies.is_empty()
            && self.commit.may_append_xid()
    }

    /// Sends the proxy's own queries in one packet with the client's last request.
    fn append_queries(&mut self, cx: &mut Context<'_>) {
        // Settings must be restored before any other query runs.
        let restores = self.effects.sets() || self.settings.has_restores();
        if restores || !self.commit.append_xid(&mut self.pending_replies, cx.out) {
            self.send_checks_early(cx.backend, cx.out);
        }
    }

    pub(super) fn request_xid(&mut self, in_batch: bool, out: &mut SendPlans) {
        let enabled = self.options.settle_commits;
        self.commit.request_xid(
            enabled,
            in_batch,
            self.transaction,
            &self.pipeline,
            &mut self.pending_replies,
            out,
        );
    }

    /// Forgets the unnamed statement, which a simple query destroys.
    fn drop_unnamed(&mut self) {
        self.long_unnamed_replaced();
        if let Some(old) = self.statements.replace_unnamed(None) {
            self.retry.record_rename(b"", Some(old));
        }
        self.statements.note_unnamed_change(&self.pipeline);
    }

    /// Rejects a query with the proxy's own error. An error is provoked on the server too, to abort the
    /// transaction.
    #[cold]
    fn reject_query(
        &mut self,
        message: &Message<'_>,
        error: Vec<u8>,
        cx: &mut Context<'_>,
    ) -> ClientDisposition {
        self.begin_request();
        self.record_for_retry(message);
        self.drop_unnamed();
        cx.backend.unnamed = 0;
        self.end_request();
        self.pending_replies.push_back(ExpectedReply::Refused(error.into()));
        self.pending_replies.push_back(ExpectedReply::Sync { is_forwarded: true });
        cx.out.to_server.make(|to| {
            front::of_statement(to, front::DESCRIBE, super::extended::NO_STATEMENT);
            front::sync(to);
        });
        dropped(message)
    }

    fn call(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        self.begin_request();
        self.record_for_retry(message);
        self.end_request();
        // A function call may write, for example to a large object.
        self.commit.note_statement(true);
        self.runs_code(false, cx);
        let function = wire::frame::int32(message.beginning()).map(|(oid, _)| oid);
        if function == Some(SET_CONFIG_FUNCTION) {
            self.pins.add(Pin::Settings);
        }
        self.pending_replies.push_back(ExpectedReply::Query(Requester::Client(TransactionEnd::No)));
        passed(message, &mut cx.out.to_server)
    }

    fn sync(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        self.pipeline.end_skipping();
        self.begin_request();
        // PostgreSQL ignores a Sync during COPY (`CopyGetData` in commands/copyfromparse.c). It is not
        // forwarded, because the server would answer it if the COPY had just failed.
        if self.pipeline.is_copying() {
            return dropped(message);
        }
        self.record_for_retry(message);
        self.end_request();
        self.pending_replies.push_back(ExpectedReply::Sync { is_forwarded: true });
        let next = passed(message, &mut cx.out.to_server);
        if self.commit.is_wrapping() {
            self.commit.end_wrap(&mut self.pending_replies, cx.backend, cx.out);
        } else if message.ends_buffer() {
            self.append_queries(cx);
        }
        next
    }
}
