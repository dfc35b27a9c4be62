//! Statements that name others: EXECUTE and DEALLOCATE in SQL, of what a client has prepared by a message.
//!
//! The server knows them by names of ours. A statement with a name of its own
//! may stand for many clients, so it is never prepared with another's name in
//! it: where it is bound, what it says of *this* client's statements is prepared
//! in the unnamed place. So is the unnamed statement itself, once more: whom it
//! names is not asked before it is bound. What DEALLOCATE names is gone when its
//! portal is executed.

use alloc::sync::Arc;
use alloc::vec::Vec;

use wire::back::TransactionStatus;
use wire::front;

use super::Session;
use super::message::Context;
use crate::expect::{ExpectedReply, Requester, TransactionEnd, UndoAction};
use crate::prepared::Statement;
use crate::sql::{self, StatementKind, StatementTraits};

/// Whether a statement names another, whoever's that may be.
pub(super) fn names_another(statement: &Statement) -> bool {
    may_name(&statement.traits) && sql::prepared_name(statement.text()).is_some()
}

/// Whether a text may name one, as far as its first word tells.
pub(super) fn may_name(traits: &StatementTraits) -> bool {
    matches!(traits.verb, StatementKind::Deallocate | StatementKind::Other)
}

/// A text that names a statement of the client's.
pub(super) struct StatementReference<'a> {
    name: &'a [u8],
    statement: Arc<Statement>,
    /// The text with our name for it.
    new: Vec<u8>,
}

impl Session {
    /// What is to be bound to a portal, or else only described, for a statement of the client's; the server has it then.
    #[inline]
    pub(super) fn resolve_statement(
        &mut self,
        statement: Arc<Statement>,
        own_name: &[u8],
        portal: Option<&[u8]>,
        cx: &mut Context<'_>,
    ) -> Arc<Statement> {
        // What DEALLOCATE is described as does not hang on whom it names, and a block that has failed parses nothing.
        let any = statement.traits.verb == StatementKind::Deallocate && portal.is_none();
        if !any
            && may_name(&statement.traits)
            && let Some(named) = self.with_our_name(statement.text())
        {
            return self.parse_renamed(&statement, named, portal, cx);
        }
        self.ensure(&statement, own_name, cx);
        statement
    }

    /// Parses an EXECUTE or DEALLOCATE as the unnamed statement, with the server's name for the statement it names.
    #[cold]
    fn parse_renamed(
        &mut self,
        statement: &Statement,
        StatementReference { name, statement: other, new: mut tail }: StatementReference<'_>,
        portal: Option<&[u8]>,
        cx: &mut Context<'_>,
    ) -> Arc<Statement> {
        let takes = statement.traits.verb == StatementKind::Deallocate;
        self.ensure_for_sql(&other, takes, cx);
        if !takes && portal.is_some() {
            self.note_statement(other.text(), &other.traits, sql::Parameters::default(), cx);
        }
        tail.extend_from_slice(&statement.tail[statement.text_bytes..]);
        cx.backend.unnamed = 0;
        self.statements.note_unnamed_change(&self.pipeline);
        cx.out.to_server.make(|to| front::parse(to, b"", &tail));
        self.owed.push_back(ExpectedReply::Parse { shown: false, undo: alloc::vec![UndoAction::Unnamed] });
        if let Some(portal) = portal.filter(|_| takes) {
            self.statements.bind_deallocate(portal, name);
        }
        // Where it runs the other, what that does is what counts; how it ends a block is not looked into.
        let mut traits = if takes { statement.traits } else { other.traits };
        traits.many |= traits.ends;
        Arc::new(Statement::new(tail.into(), traits))
    }

    /// Lets the server prepare a statement that EXECUTE or DEALLOCATE names, unless it has a copy that will do.
    /// Whether it was sent.
    fn ensure_for_sql(&mut self, statement: &Statement, deallocates: bool, cx: &mut Context<'_>) -> bool {
        let copy = if deallocates { cx.backend.copy_of(statement.id) } else { cx.backend.usable(statement) };
        let lacks = copy.is_none();
        if lacks {
            self.prepare(statement, cx.cache.tick(), None, cx);
        }
        self.reserve_copy(statement, cx.backend);
        lacks
    }

    /// DEALLOCATE is about to run: neither the client nor the server has what it names.
    pub(super) fn deallocate(&mut self, name: &[u8], cx: &mut Context<'_>) -> Option<UndoAction> {
        // In a block that has failed it fails as well.
        if self.transaction == TransactionStatus::Failed && !self.pipeline.may_end() {
            return None;
        }
        // Another name of the client's for the same text stays.
        let old = self.statements.remove(name)?;
        self.retry.record_rename(name, Some(old.clone()));
        // Should it not come to that, it is closed before it is prepared again.
        cx.backend.invalidate(old.id);
        Some(UndoAction::Name(name.into(), Some(old)))
    }

    /// SQL's EXECUTE and DEALLOCATE of what was prepared by a message: the name is ours on the server.
    /// `new` is the text with it. A Sync of ours would end a batch of the client's that is open.
    #[cold]
    pub(super) fn query_by_name(
        &mut self,
        StatementReference { name, statement, new }: &StatementReference<'_>,
        traits: &StatementTraits,
        in_batch: bool,
        cx: &mut Context<'_>,
    ) {
        let deallocates = traits.verb == StatementKind::Deallocate;
        if self.ensure_for_sql(statement, deallocates, cx) && !in_batch {
            self.owed.push_back(ExpectedReply::Sync { shown: false });
            cx.out.to_server.make(front::sync);
            self.pipeline.next_number();
        }
        if deallocates {
            let _ = self.deallocate(name, cx);
        } else {
            self.note_statement(statement.text(), &statement.traits, sql::Parameters::default(), cx);
        }
        // Other statements of the same text may end it as well.
        let ends =
            if statement.traits.ends || traits.ends { TransactionEnd::Maybe } else { TransactionEnd::No };
        self.owed.push_back(ExpectedReply::Query(Requester::Client(ends)));
        cx.out.to_server.make(|to| front::query(to, new));
    }

    /// What a text names, if it is a statement of the client's.
    pub(super) fn with_our_name<'a>(&self, text: &'a [u8]) -> Option<StatementReference<'a>> {
        let range = sql::prepared_name(text)?;
        let name = &text[range.clone()];
        let statement = self.statements.named(name)?.clone();
        let new = [&text[..range.start], &statement.name(), &text[range.end..]].concat();
        Some(StatementReference { name, statement, new })
    }
}
