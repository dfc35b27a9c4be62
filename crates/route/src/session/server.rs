//! Handles the messages that a server sends, and decides which of them go to the client.
//!
//! Only the headers of rows and COPY data are read. A short message is forwarded only when complete, so that
//! a server that dies in the middle of it does not corrupt the client's stream.

use alloc::vec::Vec;

use wire::back::{self, TransactionStatus};
use wire::frame::Header;

use super::Session;
use super::message::{Message, ServerDisposition, ServerStep};
use super::reset::ResetState;
use super::state::split_messages;
use crate::backend::Backend;
use crate::expect::{ExpectedReply, Requester};
use crate::pin::Pin;
use crate::plan::SendPlans;

/// Messages up to this size are forwarded only when complete. Longer ones are streamed.
pub const WHOLE_BYTES: u64 = 16 << 10;

/// Replaces `WHOLE_BYTES` for a client that receives heartbeats. PostgreSQL can keep the end of a row in its
/// send buffer while it computes the next, and a heartbeat cannot be sent in the middle of a message.
const HEARTBEAT_WHOLE_BYTES: u64 = 4 << 20;

/// The size limit for replies that are held back until a commit is confirmed to be replicated.
const HELD_BYTES_MAX: usize = 1 << 20;

impl Session {
    /// Processes bytes from the server, and returns how many were consumed.
    pub fn back(&mut self, backend: &mut Backend, buf: &[u8], out: &mut SendPlans) -> (usize, ServerStep) {
        if !self.is_mid_request() {
            return self.read_replies(backend, buf, out);
        }
        // A request can end while its client is still sending, as when COPY fails. Whatever the proxy sent now would
        // become part of the client's message, and the server would take the rest of that for new messages.
        let earlier = core::mem::take(&mut out.to_server);
        let progress = self.read_replies(backend, buf, out);
        let own = core::mem::replace(&mut out.to_server, earlier);
        self.postponed.extend(own.slices(buf).flatten());
        progress
    }

    fn read_replies(
        &mut self,
        backend: &mut Backend,
        buf: &[u8],
        out: &mut SendPlans,
    ) -> (usize, ServerStep) {
        let mut at = 0;
        loop {
            if self.from_server.is_mid_message() {
                at += self.from_server.advance(buf, at, &mut out.to_client);
                if self.from_server.is_mid_message() {
                    return (at, ServerStep::More);
                }
                self.send_local_replies(out);
            }
            if !self.pipeline.is_answered()
                && !self.holds_answers()
                && announces_server_exit(&buf[at..])
                && self.is_retryable_read()
            {
                self.pipeline.interrupt();
            }
            if self.forwards_rows() {
                at += self.pass_rows(&buf[at..], at, out);
            }
            let bytes = &buf[at..];
            let header = match Header::read(bytes) {
                Ok(Some(header)) => header,
                Ok(None) => return (at, ServerStep::More),
                Err(_) => return (at, ServerStep::Broken),
            };
            let message = Message { header, bytes, at };
            if message.body().is_none() && header.bytes() <= self.whole_bytes() {
                return (at, ServerStep::Whole(message.len()));
            }
            let answers = is_answer(header.tag) && self.reset != ResetState::Sent;
            if answers {
                self.send_local_replies(out);
            }
            let is_forwarded = match self.reply(&message, backend, out) {
                // Withhold all output until the commit is proven to have reached the standbys.
                ServerDisposition::Forward if self.commit.awaits_proof() => {
                    self.held.push(&bytes[..message.buffered_len()]);
                    if self.held.len() > HELD_BYTES_MAX || message.body().is_none() {
                        return (at, ServerStep::Broken);
                    }
                    false
                }
                ServerDisposition::Forward => self.forward_or_hold(&message, out),
                ServerDisposition::Discard => false,
                ServerDisposition::Stop(step) => return (at, step),
            };
            self.from_server.begin(header.bytes() - message.buffered_len() as u64, is_forwarded);
            at += message.buffered_len();
            // After ReadyForQuery, hold the proxy's own replies to the next request until the server sends
            // another message, unless the client has sent Flush.
            let next = header.tag == back::READY && !self.pipeline.is_flushed();
            if !next && (answers || header.tag == back::READY) {
                self.send_local_replies(out);
            }
        }
    }

    /// Forwards a message, or holds it so that the request can be retried if the server is lost. Returns whether it
    /// was forwarded.
    fn forward_or_hold(&mut self, message: &Message<'_>, out: &mut SendPlans) -> bool {
        if !self.may_overtake_held(message) {
            if self.may_hold(message) {
                self.held.push(&message.bytes[..message.buffered_len()]);
                return false;
            }
            self.pipeline.note_forwarded(message.header.tag);
            self.release_held(out);
        }
        out.to_client.pass(message.at..message.at + message.buffered_len());
        true
    }

    /// Declares that the client has asked for heartbeats.
    pub fn enable_heartbeats(&mut self) {
        self.heartbeats = true;
    }

    /// Whether a heartbeat may be sent now. None is sent during COPY FROM STDIN, because the client is not
    /// reading and heartbeats would accumulate.
    #[must_use]
    pub fn accepts_heartbeat(&self) -> bool {
        self.heartbeats && !self.is_mid_reply() && !self.pipeline.is_copying()
    }

    /// Whether the server has yet to answer a request of the client.
    #[must_use]
    pub fn awaits_reply(&self) -> bool {
        !self.pending_replies.is_empty() && !self.is_inspecting()
    }

    fn whole_bytes(&self) -> u64 {
        if self.heartbeats { HEARTBEAT_WHOLE_BYTES } else { WHOLE_BYTES }
    }

    /// Whether the oldest outstanding request is an autocommit read that is buffered for a retry.
    #[cold]
    fn is_retryable_read(&self) -> bool {
        let single = self.transaction == TransactionStatus::Idle
            && !self.commit.is_wrapped()
            && !self.commit.awaits_proof();
        let reads = || {
            self.commit.is_standby_read()
                || self.replay().first_only_reads()
                || self.can_repeat_lock_request()
        };
        self.options.survives_failover
            && single
            && self.is_busy()
            && !self.retry.first().is_empty()
            && reads()
    }

    /// Whether answers are held back so that the request can still be run again.
    pub(super) fn holds_answers(&self) -> bool {
        (self.commit.is_wrapped() || self.pipeline.is_interrupted()) && !self.pipeline.is_answered()
    }

    /// Takes the partial reply that was withheld for a possible retry. If the backend was terminated on
    /// purpose, the caller sends it to the client, followed by the error.
    pub fn take_interrupted_answer(&mut self) -> Vec<u8> {
        if self.pipeline.is_interrupted() { self.held.take() } else { Vec::new() }
    }

    /// Whether this is a notice of a running write. The protocol allows one at any point, so it does not rule out a retry.
    fn may_overtake_held(&self, message: &Message<'_>) -> bool {
        message.header.tag == back::NOTICE
            && self.commit.is_deferred()
            && self.holds_answers()
            && message.body().is_some_and(|body| !is_crash_notice(body))
    }

    /// Whether replies are being withheld for a possible retry, and `message` still fits in that buffer.
    fn may_hold(&self, message: &Message<'_>) -> bool {
        let room = self.held.len() as u64 + message.header.bytes() <= super::RETRY_BYTES_MAX as u64;
        self.holds_answers() && room
    }

    /// Whether the server's next message answers a request of the client.
    pub(super) fn is_for_client(&self) -> bool {
        let next =
            self.pending_replies.iter().find(|reply| !matches!(reply, ExpectedReply::LocalReply { .. }));
        next.is_none_or(ExpectedReply::is_from_client)
    }

    fn reply(
        &mut self,
        message: &Message<'_>,
        backend: &mut Backend,
        out: &mut SendPlans,
    ) -> ServerDisposition {
        match message.header.tag {
            _ if self.reset == ResetState::Sent => self.reset_reply(message, backend, out),
            back::DATA_ROW => self.row(message, backend),
            back::PARAMETER_DESCRIPTION | back::ROW_DESCRIPTION | back::NO_DATA
                if matches!(self.pending_replies.front(), Some(ExpectedReply::Shape(_))) =>
            {
                self.described(message, backend)
            }
            back::COPY_DATA | back::COPY_DONE | back::PARAMETER_DESCRIPTION => {
                ServerDisposition::forward_if(self.is_for_client())
            }
            back::READY => self
                .ready_for_query(message, backend, out)
                .map_or_else(ServerDisposition::Stop, ServerDisposition::forward_if),
            back::COMMAND_COMPLETE | back::EMPTY_QUERY | back::PORTAL_SUSPENDED => {
                self.complete(message, backend, out)
            }
            back::PARSE_COMPLETE | back::BIND_COMPLETE | back::CLOSE_COMPLETE => {
                self.step_done(message.header.tag)
            }
            back::ROW_DESCRIPTION | back::NO_DATA => {
                let is_forwarded = self.is_for_client();
                if matches!(self.pending_replies.front(), Some(ExpectedReply::Describe { .. })) {
                    self.pending_replies.pop_front();
                }
                ServerDisposition::forward_if(is_forwarded)
            }
            back::COPY_IN | back::COPY_OUT | back::COPY_BOTH => self.copy(message.header.tag),
            back::FUNCTION_RESULT => self.function_result(message),
            back::ERROR => self.error(message, backend, out),
            back::NOTICE => self.notice(message),
            back::PARAMETER_STATUS => self.parameter(message, backend),
            back::NOTIFICATION => ServerDisposition::forward_if(self.pins.has(Pin::Listen)),
            _ => ServerDisposition::Stop(ServerStep::Broken),
        }
    }

    /// Sends the proxy-generated replies at the front of the queue.
    #[inline]
    pub(super) fn send_local_replies(&mut self, out: &mut SendPlans) {
        if let Some(ExpectedReply::LocalReply { .. } | ExpectedReply::CopyEnd) = self.pending_replies.front()
            && !self.is_mid_reply()
        {
            self.drain_local_replies(out);
        }
    }

    fn drain_local_replies(&mut self, out: &mut SendPlans) {
        while let Some(ExpectedReply::LocalReply { .. } | ExpectedReply::CopyEnd) =
            self.pending_replies.front()
        {
            if let Some(ExpectedReply::LocalReply { tag, .. }) = self.pending_replies.pop_front() {
                if self.commit.is_in_doubt() || self.holds_answers() {
                    self.held.push_bare(tag);
                } else {
                    self.pipeline.note_forwarded(tag);
                    out.to_client.make(|to| back::bare(to, tag));
                }
            }
        }
    }

    fn step_done(&mut self, tag: u8) -> ServerDisposition {
        let is_forwarded = match (tag, self.pending_replies.front()) {
            (back::PARSE_COMPLETE, Some(ExpectedReply::Parse { is_forwarded, .. })) => *is_forwarded,
            (back::CLOSE_COMPLETE, Some(ExpectedReply::Close { is_forwarded, .. })) => *is_forwarded,
            (back::BIND_COMPLETE, Some(ExpectedReply::Bind { .. })) => true,
            _ => return ServerDisposition::Stop(ServerStep::Broken),
        };
        self.pending_replies.pop_front();
        ServerDisposition::forward_if(is_forwarded)
    }

    fn copy(&mut self, tag: u8) -> ServerDisposition {
        if tag == back::COPY_BOTH {
            self.pins.add(Pin::Replication);
        }
        let clients = matches!(
            self.pending_replies.front(),
            Some(ExpectedReply::Execute { .. } | ExpectedReply::Query(Requester::Client(_)))
        );
        if tag == back::COPY_IN && clients {
            self.pipeline.begin_copy(&mut self.pending_replies);
        }
        ServerDisposition::forward_if(self.is_for_client())
    }

    fn function_result(&mut self, message: &Message<'_>) -> ServerDisposition {
        if !self.is_answering(Requester::Xid) {
            self.commit.note_snapshot();
            return ServerDisposition::forward_if(self.is_for_client());
        }
        self.commit.record_xid(message.body().unwrap_or_default(), &self.pending_replies);
        ServerDisposition::Discard
    }

    fn notice(&mut self, message: &Message<'_>) -> ServerDisposition {
        let body = message.body().unwrap_or_default();
        // syncrep.c sends this warning if the wait for the standbys is interrupted after the local commit.
        if back::field(body, b'R') == Some(b"SyncRepWaitForLSN") {
            self.commit.require_proof();
            return ServerDisposition::forward_if(!self.options.survives_failover && self.is_for_client());
        }
        // Notices from deferred triggers during the proxy's COMMIT belong to the client.
        let commits = self.is_answering(Requester::Commit);
        ServerDisposition::forward_if(self.is_for_client() || commits)
    }

    fn parameter(&mut self, message: &Message<'_>, backend: &mut Backend) -> ServerDisposition {
        let Some((name, value)) = message.body().and_then(back::parameter) else {
            return ServerDisposition::Stop(ServerStep::Broken);
        };
        backend.report(name, value);
        self.commit.check_promotion(backend);
        let name = core::str::from_utf8(name).unwrap_or_default();
        let restoring = self.is_answering(Requester::Restore);
        if self.settings.is_applying() || restoring || self.settings.will_restore(name) {
            // The changes are reported together once all settings are applied.
            return ServerDisposition::Discard;
        }
        if self.reported.is_current(name, value) {
            return ServerDisposition::Discard;
        }
        match name {
            // `pg_settings` does not list this parameter, so it cannot be tracked.
            "session_authorization" if self.reported.is_login_value(name, value) => {
                self.pins.remove(Pin::Authorization)
            }
            "session_authorization" => self.pins.add(Pin::Authorization),
            // A promotion changes these parameters without any action by the client.
            "in_hot_standby" | "default_transaction_read_only" => {}
            _ => self.reported.begin_change(),
        }
        if let Some(value) = backend.reported.get(name) {
            self.reported.set(name, value);
        }
        ServerDisposition::Forward
    }
}

/// Whether a message is an ordinary reply, as opposed to an asynchronous message or a possibly fatal error.
fn is_answer(tag: u8) -> bool {
    !matches!(tag, back::NOTICE | back::PARAMETER_STATUS | back::NOTIFICATION | back::ERROR)
}

/// Whether `bytes` contain a FATAL error or crash notice before the next ReadyForQuery. The server flushes
/// its buffered replies with that message, and forwarding them would rule out a retry.
fn announces_server_exit(bytes: &[u8]) -> bool {
    // Fast path: nearly every buffer ends with ReadyForQuery. Otherwise, search only the first
    // `RETRY_BYTES_MAX` bytes, the most that can be withheld for a retry.
    if matches!(bytes, [] | [.., back::READY, 0, 0, 0, 5, _]) {
        return false;
    }
    let bytes = &bytes[..bytes.len().min(super::RETRY_BYTES_MAX)];
    split_messages(bytes).take_while(|(tag, _)| *tag != back::READY).any(|(tag, body)| match tag {
        back::ERROR => back::is_fatal(body),
        back::NOTICE => is_crash_notice(body),
        _ => false,
    })
}

/// A backend sends this warning as it exits after a crash or an immediate shutdown (tcop/postgres.c).
fn is_crash_notice(body: &[u8]) -> bool {
    back::field(body, b'R') == Some(b"quickdie")
}
