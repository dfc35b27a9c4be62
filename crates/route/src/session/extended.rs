//! Parse, Bind, Describe, Execute and Close: a client's names become ours on the way.
//!
//! A statement with a name is prepared on a server under a name of ours, which
//! clients share (`prepare`). The unnamed one stays unnamed: it is only said again where
//! the server is another than the one that parsed it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use wire::back::{self, Diagnostic, TransactionStatus};
use wire::front::{self, BindNames, Object, Parse};

use super::message::{ClientDisposition, ClientStep, Context, Message, dropped, passed};
use super::{Session, sql_prepared};
use crate::expect::{ExpectedReply, Requester, TransactionEnd, UndoAction};
use crate::pin::Pin;
use crate::plan::SendPlans;
use crate::prepared::{PARSE_BYTES_MAX, Statement, StatementCache};
use crate::read_after;
use crate::sql;

/// Names in Bind that are not whole after so much are no names of anybody's.
const NAMES_BYTES_MAX: u64 = 8 << 10;
/// What is prepared under this name is closed at once.
const TRIAL: &[u8] = b"tanist_probe";
/// What is described to make a server fail.
pub(super) const NO_STATEMENT: &[u8] = b"tanist_no_such_statement";

/// What stands behind the name of a Parse, with our question for its text.
fn with_our_text(parse: &Parse<'_>) -> Vec<u8> {
    [sql::LSN_QUERY.as_bytes(), &parse.tail[parse.text.len()..]].concat()
}

impl Session {
    /// One message of an extended batch.
    pub(super) fn extended(&mut self, message: &Message<'_>, cx: &mut Context<'_>) -> ClientDisposition {
        let bytes = message.header.bytes();
        let needs_all = message.header.tag != front::BIND;
        if message.body().is_none() && needs_all && bytes <= PARSE_BYTES_MAX as u64 {
            return message.whole();
        }
        // Of a longer Parse the name is needed.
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
        if self.pipeline.is_deallocating() && self.pipeline.awaits_deallocation(&self.owed, cx.out)
            || self.depends_on_earlier_batch(message, names, cx.cache)
        {
            return ClientDisposition::Stop(ClientStep::Wait);
        }
        self.begin_request();
        if !self.pipeline.is_open()
            && self.may_wrap()
            && self.commit.may_wrap_batch(message.bytes, &self.statements)
        {
            self.commit.begin_wrap(&mut self.owed, cx.backend, cx.out);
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

    /// Whether what this message means hangs on a batch before this one that is not over.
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
        if means.is_some_and(|statement| sql_prepared::names_another(statement)) {
            // What it means, and whether it succeeds, hangs on everything before, also on a commit of ours. Questions
            // of ours may be a part of this batch, and then wait for its Sync.
            let asks =
                |e: &ExpectedReply| matches!(e, ExpectedReply::Query(Requester::Begin | Requester::Xid));
            return self.owed.iter().any(|reply| reply.ends_ready() && !asks(reply));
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
            // Too long to keep, or none: the server knows better, under the client's own name.
            self.pins.add(Pin::LongStatement);
            if message.beginning().first() == Some(&0) {
                self.statements.set_long_unnamed();
                cx.backend.unnamed = 0;
            }
            self.note_unread(message.beginning(), cx);
            self.scanner.expect_more(message.body().is_none());
            self.owed.push_back(ExpectedReply::Parse { shown: true, undo: Vec::new() });
            return passed(message, &mut cx.out.to_server);
        };
        let instead = sql::is_lsn_query(parse.text).then(|| with_our_text(&parse));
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
            // PostgreSQL reports a fault of the statement before it looks at the name.
            self.try_parse(TRIAL, parse.tail, cx.out);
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
        self.owed.push_back(ExpectedReply::Parse { shown: false, undo: Vec::new() });
        self.owed.push_back(ExpectedReply::Close { shown: false, id: 0 });
    }

    fn name_in_use(&mut self, message: &Message<'_>, name: &[u8], out: &mut SendPlans) -> ClientDisposition {
        let text = alloc::format!("prepared statement \"{}\" already exists", String::from_utf8_lossy(name));
        self.reject_message(message, Diagnostic::error("42P05", &text).to_bytes(), out)
    }

    fn parse_unnamed(
        &mut self,
        message: &Message<'_>,
        parse: Parse<'_>,
        is_ours: bool,
        cx: &mut Context<'_>,
    ) -> ClientDisposition {
        let statement = Statement::unnamed(parse.tail, parse.text);
        self.long_unnamed_replaced();
        self.install_unnamed(statement, cx);
        if is_ours {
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
        self.owed.push_back(ExpectedReply::Parse { shown: true, undo });
    }

    /// The unnamed statement is about to be replaced, which may end the pin for a long one.
    pub(super) fn long_unnamed_replaced(&mut self) {
        if self.statements.take_long_unnamed() {
            self.inspection.recheck(self.pins, Pin::LongStatement);
        }
    }

    /// An error that only we know of: the server is made to fail as well, so that it
    /// gives up what came before in this batch, and reads over what comes after.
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
        self.owed.push_back(ExpectedReply::Refused(error.into()));
    }

    fn bind(
        &mut self,
        message: &Message<'_>,
        names: Option<BindNames<'_>>,
        cx: &mut Context<'_>,
    ) -> ClientDisposition {
        let Some(names) = names else {
            self.owed.push_back(ExpectedReply::Bind { id: 0 });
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
        self.owed.push_back(ExpectedReply::Bind { id: statement.as_ref().map_or(0, |s| s.id) });
        let Some(name) = statement.filter(|_| !names.statement.is_empty()).map(|s| s.name()) else {
            return passed(message, &mut cx.out.to_server);
        };
        let head = wire::frame::HEADER_BYTES + names.bytes;
        let tail = message.header.body_bytes - names.bytes as u64;
        cx.out.to_server.make(|to| front::bind_head(to, names.portal, &name, tail));
        cx.out.to_server.pass(message.at + head..message.at + message.buffered_len());
        ClientDisposition::Took { bytes: message.buffered_len(), shown: true }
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
        self.owed.push_back(ExpectedReply::Execute { ends, undo });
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
            // Sent when its turn has come: before the server's next message, or when the client asks for all that
            // there is. Not sooner, because a request of which something was shown is not run again.
            self.owed.push_back(ExpectedReply::LocalReply { tag: back::CLOSE_COMPLETE, undo: Some(undo) });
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
        self.owed.push_back(if closes {
            ExpectedReply::Close { shown: true, id: 0 }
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
