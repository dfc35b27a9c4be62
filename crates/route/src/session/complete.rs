//! Handles the completion of a statement: interprets its command tag, and decides whether to forward it yet.

use wire::back;

use super::Session;
use super::message::{Message, ServerDisposition};
use crate::backend::Backend;
use crate::expect::{ExpectedReply, Requester, TransactionEnd};
use crate::pin::Pin;
use crate::plan::SendPlans;

impl Session {
    pub(super) fn complete(
        &mut self,
        message: &Message<'_>,
        backend: &mut Backend,
        out: &mut SendPlans,
    ) -> ServerDisposition {
        let is_forwarded = self.is_for_client();
        if message.header.tag == back::COMMAND_COMPLETE && is_forwarded {
            self.tag(message.body().unwrap_or_default(), backend);
        }
        if message.header.tag == back::PORTAL_SUSPENDED {
            self.settings.note_statement(self.effects.sets());
            self.commit.note_snapshot();
        }
        let simple = matches!(self.pending_replies.front(), Some(ExpectedReply::Query(_)));
        let ends = match self.pending_replies.front() {
            Some(ExpectedReply::Execute { ends, .. }) => {
                let ends = *ends;
                self.pending_replies.pop_front();
                ends
            }
            Some(ExpectedReply::Query(Requester::Client(ends)))
                if self.progress.ended() == TransactionEnd::No =>
            {
                *ends
            }
            _ => TransactionEnd::No,
        };
        self.progress.note_statement(simple);
        if message.header.tag == back::COMMAND_COMPLETE {
            self.progress.note_completion(message.body().unwrap_or_default(), ends, is_forwarded);
            self.check_durability(ends);
            if message.body() == Some(b"ROLLBACK\0".as_slice()) {
                let unreported = self.is_answering(Requester::Commit) && !self.progress.has_failed();
                if self.commit.rolled_back(ends, unreported, &mut self.held, out) {
                    return ServerDisposition::Discard;
                }
            }
        }
        // In a simple query, clients take CommandComplete to mean that the write has committed, so withhold
        // the message until the proxy's COMMIT succeeds. In the extended protocol, only ReadyForQuery implies
        // a commit.
        self.held.unmark_completion();
        if is_forwarded && simple && self.commit.is_wrapped() && message.header.tag == back::COMMAND_COMPLETE
        {
            self.held.push_completion(&message.bytes[..message.buffered_len()]);
            return ServerDisposition::Discard;
        }
        ServerDisposition::forward_if(is_forwarded)
    }

    /// Updates the session's state from a command tag.
    fn tag(&mut self, tag: &[u8], backend: &mut Backend) {
        let tag = tag.strip_suffix(b"\0").unwrap_or(tag);
        self.settings.note_statement(self.effects.sets());
        self.commit.note_tag(tag);
        if !self.pins.is_empty() {
            self.inspection.recheck_after(self.pins, tag);
        }
        match tag {
            // The SQL was not analyzed, so the proxy does not know which setting changed.
            b"SET" | b"RESET" | b"DO" if self.effects.has_unread() => self.pins.add(Pin::Settings),
            b"RESET" => self.settings.note_statement(true),
            _ if tag.starts_with(b"INSERT ") => self.sequences.has_inserted = true,
            b"LISTEN" => self.pins.add(Pin::Listen),
            b"PREPARE" => self.pins.add(Pin::SqlPrepared),
            b"LOAD" => self.pins.add(Pin::Loaded),
            b"DEALLOCATE ALL" => {
                backend.forget_prepared();
                self.statements.clear_named();
            }
            b"DISCARD ALL" => {
                backend.forget_prepared();
                self.statements.clear_named();
                self.inspection.discarded(&mut self.pins, &mut self.settings, &self.pending_replies);
                self.settings.note_statement(true);
            }
            _ if tag.starts_with(b"CREATE ") || tag.starts_with(b"ALTER ") => {
                self.functions.note_definition(tag)
            }
            _ => {}
        }
    }
}
