//! Handles Parse, Bind, Describe, Execute and Close, and translates the client's statement names.
//!
//! A named statement gets a server-side name that clients share (see `prepare`). The unnamed statement stays
//! unnamed, and is parsed again if the current server does not have it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use wire::back::{self, Diagnostic, TransactionStatus};
use wire::front::{self, BindNames, Object, Parse};

use super::message::{ClientDisposition, ClientStep, Context, Message, dropped, passed};
use super::state::is_write_batch;
use super::{PinPolicy, Session, sql_prepared};
use crate::expect::{ExpectedReply, Requester, TransactionEnd, UndoAction};
use crate::pin::Pin;
use crate::plan::SendPlans;
use crate::prepared::{PARSE_BYTES_MAX, Statement, StatementCache};
use crate::read_after;
use crate::sql;

/// The names at the start of a Parse or Bind message must end within this many bytes.
const NAMES_BYTES_MAX: u64 = 8 << 10;
/// The name for a statement that is parsed only to check it for errors, and then closed.
const TRIAL_STATEMENT: &[u8] = b"tanist_probe";
/// Describing this nonexistent statement provokes an error on the server.
pub(super) const NO_STATEMENT: &[u8] = b"tanist_no_such_statement";

/// The part of a Parse that follows the name, with `LSN_QUERY` in place of the client's text.
fn with_lsn_query(parse: &Parse<'_>) -> Vec<u8> {
    [sql::LSN_QUERY.as_bytes(), &parse.tail[parse.text.len()..]].concat()
}

impl Session {
    pub(super) fn extended(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        let bytes = message.header.bytes();
        let needs_all = message.header.tag != front::BIND;
        if message.body().is_none() && needs_all && bytes <= PARSE_BYTES_MAX as u64 {
            return message.whole();
        }
        // A Parse that is too long to store must still be buffered up to the end of its name.
        if message.body().is_none() && needs_all && (message.bytes.len() as u64) < NAMES_BYTES_MAX {
            return ClientDisposition::Stop(ClientStep::Whole(NAMES_BYTES_MAX as usize));
        }
        let names =
            if message.header.tag == front::BIND { BindNames::read(message.beginning()) } else { None };
        if message.header.tag == front::BIND && names.is_none() && message.body().is_none() {
            return if message.bytes.len() as u64 >= NAMES_BYTES_MAX {
                ClientDisposition::Stop(
                    self.protocol_error(message.at, "prepared statement name is too long", cx.out).step,
                )
            } else {
                ClientDisposition::Stop(ClientStep::Whole(message.bytes.len() + 1))
            };
        }
        if self.pipeline.is_deallocating() && self.pipeline.awaits_deallocation(&self.pending_replies, cx.out)
            || self.depends_on_earlier_batch(message, names, cx.cache)
        {
            return ClientDisposition::Stop(ClientStep::Wait);
        }
        if self.pin_policy == PinPolicy::Ask && names.is_some_and(|names| self.binds_pin(message, names)) {
            return ClientDisposition::Stop(ClientStep::NeedsPin);
        }
        self.begin_request();
        if !self.pipeline.is_open()
            && self.may_wrap(cx.backend)
            && self.commit.may_wrap_batch(message.bytes, &self.statements)
        {
            self.commit.begin_wrap(&mut self.pending_replies, cx.backend, cx.out);
        }
        if !self.pipeline.is_open() && self.may_append_xid() {
            self.commit.plan_appended_xid(is_write_batch(message.bytes, &self.statements));
        }
        self.record_for_retry(message);
        self.pipeline.open_batch();
        match message.header.tag {
            front::PARSE => self.parse(message, cx),
            front::BIND => self.bind(message, names, cx),
            front::EXECUTE => self.execute(message, cx),
            _ => self.describe_or_close(message, cx),
        }
    }

    fn binds_pin(&mut self, message: &Message<'_>, names: BindNames<'_>) -> bool {
        let Some(statement) = self.statements.get(names.statement).cloned() else { return false };
        let parameters = sql::Parameters::new(&message.beginning()[names.bytes..]);
        self.needs_pin(statement.text(), &statement.traits, parameters)
    }

    /// Whether the meaning of this message depends on an earlier batch that has not completed.
    fn depends_on_earlier_batch(
        &mut self,
        message: &Message<'_>,
        names: Option<BindNames<'_>>,
        cache: &StatementCache,
    ) -> bool {
        if !self.statements.prune_changes(&self.pipeline) {
            return false;
        }
        let body = message.body();
        let (name, id) = match message.header.tag {
            front::PARSE => match body.and_then(Parse::read).filter(|parse| !parse.name.is_empty()) {
                Some(parse) => (parse.name, cache.find(self.settings.context(), parse.tail)),
                None => return false,
            },
            front::BIND => match names {
                Some(names) => (names.statement, 0),
                None => return false,
            },
            _ => match body.and_then(Object::read) {
                Some(Object::Statement(name)) if message.header.tag != front::EXECUTE => (name, 0),
                Some(Object::Statement(_) | Object::Portal(_)) | None => return false,
            },
        };
        let means = self.statements.get(name);
        if means.is_some_and(|statement| sql_prepared::refers_to_statement(statement)) {
            // EXECUTE and DEALLOCATE depend on all earlier requests, including the proxy's COMMIT. The
            // proxy's BEGIN and transaction ID request may belong to this batch, so they are not waited for.
            let asks =
                |e: &ExpectedReply| matches!(e, ExpectedReply::Query(Requester::Begin | Requester::Xid));
            return self.pending_replies.iter().any(|reply| reply.ends_with_ready() && !asks(reply));
        }
        self.statements.is_pending(name, means.map_or(id, |statement| statement.id), &self.pipeline)
    }

    fn parse(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        let is_short = message.header.bytes() <= PARSE_BYTES_MAX as u64;
        let Some(parse) = message.body().filter(|_| is_short).and_then(Parse::read) else {
            let name = wire::frame::cstr(message.beginning()).map(|(name, _)| name);
            if let Some(name) = name.filter(|name| self.statements.contains(name)) {
                return self.name_in_use(message, name, cx.out);
            }
            // The message is too long to store, or malformed. Forward it under the client's own name.
            self.pins.add(Pin::LongStatement);
            if message.beginning().first() == Some(&0) {
                self.statements.set_long_unnamed();
                cx.backend.unnamed = 0;
            }
            self.note_unread(message.beginning(), cx);
            self.scanner.expect_more(message.body().is_none());
            self.pending_replies.push_back(ExpectedReply::Parse { is_forwarded: true, undo: Vec::new() });
            return passed(message, &mut cx.out.to_server);
        };
        let instead = sql::is_lsn_query(parse.text).then(|| with_lsn_query(&parse));
        let parse = match &instead {
            Some(tail) => Parse { text: sql::LSN_QUERY.as_bytes(), tail, name: parse.name },
            None => parse,
        };
        if self.transaction != TransactionStatus::Failed
            && let Some(error) = read_after::refusal(parse.text)
        {
            return self.reject_message(message, error, cx.out);
        }
        if parse.name.is_empty() {
            return self.parse_unnamed(message, parse, instead.is_some(), cx);
        }
        if self.statements.contains(parse.name) {
            // PostgreSQL reports an error in the statement before it reports a duplicate name.
            self.try_parse(TRIAL_STATEMENT, parse.tail, cx.out);
            return self.name_in_use(message, parse.name, cx.out);
        }
        if self.has_own_names() {
            self.try_parse(parse.name, parse.tail, cx.out);
        }
        if self.statements.is_full() {
            let error = Diagnostic::error("53400", "this client has prepared too many statements")
                .hint("Close prepared statements that are no longer needed.");
            return self.reject_message(message, error.to_bytes(), cx.out);
        }
        let statement = self.new_statement(&parse, cx.cache);
        self.counts.parses = self.counts.parses.wrapping_add(1);
        let name: Box<[u8]> = parse.name.into();
        self.statements.set(name.clone(), Some(statement.clone()));
        self.retry.record_rename(&name, None);
        self.statements.note_change(statement.id, &name, &self.pipeline);
        self.prepare_first(&statement, &name, cx);
        dropped(message)
    }

    /// Whether the server may hold statements under names that the client chose.
    fn has_own_names(&self) -> bool {
        self.pins.has(Pin::LongStatement) || self.pins.has(Pin::SqlPrepared)
    }

    /// Prepares a statement and closes it again, so that the server raises its error if there is one.
    fn try_parse(&mut self, name: &[u8], tail: &[u8], out: &mut SendPlans) {
        out.to_server.make(|to| {
            front::parse(to, name, tail);
            front::of_statement(to, front::CLOSE, name);
        });
        self.pending_replies.push_back(ExpectedReply::Parse { is_forwarded: false, undo: Vec::new() });
        self.pending_replies.push_back(ExpectedReply::Close { is_forwarded: false, id: 0 });
    }

    fn name_in_use(&mut self, message: &Message<'_>, name: &[u8], out: &mut SendPlans) -> ClientDisposition {
        let text = alloc::format!("prepared statement \"{}\" already exists", String::from_utf8_lossy(name));
        self.reject_message(message, Diagnostic::error("42P05", &text).to_bytes(), out)
    }

    fn parse_unnamed(
        &mut self,
        message: &Message<'_>,
        parse: Parse<'_>,
        is_lsn_query: bool,
        cx: &mut Context<'_>,
    ) -> ClientDisposition {
        let statement = Statement::unnamed(parse.tail, parse.text);
        self.long_unnamed_replaced();
        self.install_unnamed(statement, cx);
        if is_lsn_query {
            cx.out.to_server.make(|to| front::parse(to, b"", parse.tail));
            return dropped(message);
        }
        passed(message, &mut cx.out.to_server)
    }

    fn install_unnamed(&mut self, statement: Arc<Statement>, cx: &mut Context<'_>) {
        cx.backend.unnamed = Arc::as_ptr(&statement) as usize;
        self.statements.note_unnamed_change(&self.pipeline);
        let old = self.statements.replace_unnamed(Some(statement));
        self.retry.record_rename(b"", old.clone());
        let undo = alloc::vec![UndoAction::Name(Box::default(), old)];
        self.pending_replies.push_back(ExpectedReply::Parse { is_forwarded: true, undo });
    }

    /// Call this before replacing the unnamed statement. If the old one was too long to store, this schedules
    /// a check of whether the client can be unpinned.
    pub(super) fn long_unnamed_replaced(&mut self) {
        if self.statements.take_long_unnamed() {
            self.inspection.recheck(self.pins, Pin::LongStatement);
        }
    }

    /// Rejects a message with the proxy's own error. An error is provoked on the server too, so that the
    /// server rolls back the batch and skips the rest of it.
    fn reject_message(
        &mut self,
        message: &Message<'_>,
        error: Vec<u8>,
        out: &mut SendPlans,
    ) -> ClientDisposition {
        self.fail_batch(error, out);
        dropped(message)
    }

    pub(super) fn fail_batch(&mut self, error: Vec<u8>, out: &mut SendPlans) {
        out.to_server.make(|to| front::of_statement(to, front::DESCRIBE, NO_STATEMENT));
        self.pending_replies.push_back(ExpectedReply::Refused(error.into()));
    }

    fn bind(
        &mut self,
        message: &Message<'_>,
        names: Option<BindNames<'_>>,
        cx: &mut Context<'_>,
    ) -> ClientDisposition {
        let Some(names) = names else {
            self.pending_replies.push_back(ExpectedReply::Bind { id: 0 });
            return passed(message, &mut cx.out.to_server);
        };
        let statement = self.statements.get(names.statement).cloned();
        if self.statements.lacks_unnamed(names.statement, statement.is_some()) {
            return self.no_unnamed(message, cx.out);
        }
        let parameters = sql::Parameters::new(&message.beginning()[names.bytes..]);
        if let Some(error) = statement.as_ref().and_then(|s| self.refusal_of(s.text(), &s.traits, parameters))
        {
            return self.reject_message(message, error, cx.out);
        }
        self.statements.rebind(names.portal);
        match &statement {
            Some(statement) => self.note_statement(statement.text(), &statement.traits, parameters, cx),
            None if self.pins.has(Pin::LongStatement) => self.note_unread(b"", cx),
            None => {}
        }
        let statement = statement.map(|s| self.resolve_statement(s, names.statement, Some(names.portal), cx));
        let traits = statement.as_ref().map_or_else(Default::default, |s| s.traits);
        self.statements.bind(names.portal, traits);
        self.counts.binds = self.counts.binds.wrapping_add(1);
        self.pending_replies.push_back(ExpectedReply::Bind { id: statement.as_ref().map_or(0, |s| s.id) });
        let Some(name) = statement.filter(|_| !names.statement.is_empty()).map(|s| s.name()) else {
            return passed(message, &mut cx.out.to_server);
        };
        let head = wire::frame::HEADER_BYTES + names.bytes;
        let tail = message.header.body_bytes - names.bytes as u64;
        cx.out.to_server.make(|to| front::bind_head(to, names.portal, &name, tail));
        cx.out.to_server.pass(message.at + head..message.at + message.buffered_len());
        ClientDisposition::Consumed { bytes: message.buffered_len(), is_forwarded: true }
    }

    fn no_unnamed(&mut self, message: &Message<'_>, out: &mut SendPlans) -> ClientDisposition {
        let error = Diagnostic::error("26000", "unnamed prepared statement does not exist");
        self.reject_message(message, error.to_bytes(), out)
    }

    fn execute(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        let unnamed = message.beginning().first() == Some(&0);
        let ends = self.statements.portal_ends(unnamed);
        if ends == TransactionEnd::Commit {
            self.request_xid(true, cx.out);
        }
        self.pipeline.note_execute(ends, unnamed && self.statements.portal_deallocates());
        let name = message.body().and_then(|execute| self.statements.take_deallocated(execute));
        let undo = name.and_then(|name| self.deallocate(&name, cx));
        self.pending_replies.push_back(ExpectedReply::Execute { ends, undo });
        passed(message, &mut cx.out.to_server)
    }

    fn describe_or_close(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        let object = message.body().and_then(Object::read);
        let closes = message.header.tag == front::CLOSE;
        let named = match object {
            Some(Object::Statement(name)) => Some(name),
            Some(Object::Portal(_)) | None => None,
        };
        let under_its_own_name = |name: &[u8]| match name {
            b"" => self.statements.has_long_unnamed(),
            name => !self.statements.contains(name) && self.has_own_names(),
        };
        if let Some(name) = named.filter(|name| closes && !under_its_own_name(name)) {
            self.statements.note_change(0, name, &self.pipeline);
            if name.is_empty() {
                self.statements.note_unnamed_change(&self.pipeline);
            }
            let old = self.statements.remove(name);
            self.retry.record_rename(name, old.clone());
            let undo = UndoAction::Name(name.into(), old);
            // CloseComplete is sent before the server's next message, or on Flush. Sending it sooner would
            // prevent a retry, because a partly answered request is never retried.
            self.pending_replies
                .push_back(ExpectedReply::LocalReply { tag: back::CLOSE_COMPLETE, undo: Some(undo) });
            return dropped(message);
        }
        match named.filter(|_| closes) {
            Some(_) => self.inspection.recheck_all(self.pins),
            None if closes => self.inspection.recheck(self.pins, Pin::HeldCursor),
            None => {}
        }
        let statement = named.and_then(|name| self.statements.get(name).cloned());
        if named.is_some_and(|name| self.statements.lacks_unnamed(name, statement.is_some())) {
            return self.no_unnamed(message, cx.out);
        }
        let statement =
            statement.map(|statement| self.resolve_statement(statement, named.unwrap_or_default(), None, cx));
        if closes && named == Some(b"") {
            self.statements.take_long_unnamed();
        }
        self.pending_replies.push_back(if closes {
            ExpectedReply::Close { is_forwarded: true, id: 0 }
        } else {
            ExpectedReply::Describe { statement: named.is_some(), id: statement.as_ref().map_or(0, |s| s.id) }
        });
        match statement.filter(|_| named != Some(b"")) {
            None => passed(message, &mut cx.out.to_server),
            Some(s) => {
                cx.out.to_server.make(|to| front::of_statement(to, message.header.tag, &s.name()));
                dropped(message)
            }
        }
    }
}
