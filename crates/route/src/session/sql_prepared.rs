//! Handles SQL-level EXECUTE and DEALLOCATE of statements that were prepared with a Parse message.
//!
//! The client's name in the SQL text must be replaced by the server-side name. A prepared EXECUTE or
//! DEALLOCATE may be shared by many clients, so the name is resolved at Bind and the rewritten text is parsed
//! as the unnamed statement. DEALLOCATE takes effect when its portal is executed.

use alloc::sync::Arc;
use alloc::vec::Vec;

use wire::back::TransactionStatus;
use wire::front;

use super::Session;
use super::message::Context;
use crate::expect::{ExpectedReply, Requester, TransactionEnd, UndoAction};
use crate::prepared::Statement;
use crate::sql::{self, StatementKind, StatementTraits};

/// Whether a statement is an EXECUTE or DEALLOCATE of a named statement.
pub(super) fn refers_to_statement(statement: &Statement) -> bool {
    may_refer_to_statement(&statement.traits) && sql::prepared_name(statement.text()).is_some()
}

/// Whether the statement could be an EXECUTE or DEALLOCATE, judging by its first keyword.
pub(super) fn may_refer_to_statement(traits: &StatementTraits) -> bool {
    matches!(traits.verb, StatementKind::Deallocate | StatementKind::Other)
}

/// A reference in SQL text to one of the client's prepared statements.
pub(super) struct StatementReference<'a> {
    name: &'a [u8],
    statement: Arc<Statement>,
    /// The text, rewritten with the server-side name.
    new: Vec<u8>,
}

impl Session {
    /// Returns the statement to use for a Bind or Describe, and makes sure that the server has it. `portal`
    /// is the Bind's portal name, or `None` for a Describe.
    #[inline]
    pub(super) fn resolve_statement(
        &mut self,
        statement: Arc<Statement>,
        own_name: &[u8],
        portal: Option<&[u8]>,
        cx: &mut Context<'_>,
    ) -> Arc<Statement> {
        // Describing a DEALLOCATE needs no rewrite, and the extra Parse would fail in an aborted block.
        let any = statement.traits.verb == StatementKind::Deallocate && portal.is_none();
        if !any
            && may_refer_to_statement(&statement.traits)
            && let Some(named) = self.with_server_name(statement.text())
        {
            return self.parse_renamed(&statement, named, portal, cx);
        }
        self.ensure(&statement, own_name, cx);
        statement
    }

    /// Sends an EXECUTE or DEALLOCATE as the unnamed statement, with the name of its target replaced by the
    /// server-side name.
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
        self.pending_replies
            .push_back(ExpectedReply::Parse { is_forwarded: false, undo: alloc::vec![UndoAction::Unnamed] });
        if let Some(portal) = portal.filter(|_| takes) {
            self.statements.bind_deallocate(portal, name, &self.pipeline);
        }
        // EXECUTE has the traits of the statement that it runs. If that statement may end the transaction
        // block, set `is_multi_statement`, so that the end is treated as uncertain.
        let mut traits = if takes { statement.traits } else { other.traits };
        traits.is_multi_statement |= traits.ends;
        Arc::new(Statement::new(tail.into(), traits))
    }

    /// Prepares the target of an EXECUTE or DEALLOCATE unless the server has a usable copy. Returns whether a
    /// Parse was sent.
    fn ensure_for_sql(&mut self, statement: &Statement, deallocates: bool, cx: &mut Context<'_>) -> bool {
        let copy = if deallocates { cx.backend.copy_of(statement.id) } else { cx.backend.usable(statement) };
        let lacks = copy.is_none();
        if lacks {
            self.prepare(statement, cx.cache.tick(), None, cx);
        }
        self.reserve_copy(statement, cx.backend);
        lacks
    }

    /// Forgets the statement that a DEALLOCATE is about to remove.
    pub(super) fn deallocate(&mut self, name: &[u8], cx: &mut Context<'_>) -> Option<UndoAction> {
        // In a failed block, the DEALLOCATE fails too.
        if self.transaction == TransactionStatus::Failed && !self.pipeline.may_end() {
            return None;
        }
        // The client's other names for the same text stay valid.
        let old = self.statements.remove(name)?;
        self.retry.record_rename(name, Some(old.clone()));
        // If the DEALLOCATE never runs, the statement stays on the server. Make sure that it is closed before
        // it is prepared again.
        cx.backend.invalidate(old.id);
        Some(UndoAction::Name(name.into(), Some(old)))
    }

    /// Sends a rewritten EXECUTE or DEALLOCATE as a simple query. If `in_batch` is set, no Sync is added,
    /// because it would end the client's batch.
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
            self.pending_replies.push_back(ExpectedReply::Sync { is_forwarded: false });
            cx.out.to_server.make(front::sync);
            self.pipeline.next_number();
        }
        if deallocates {
            let _ = self.deallocate(name, cx);
        } else {
            self.note_statement(statement.text(), &statement.traits, sql::Parameters::default(), cx);
        }
        // Other statements in the same text may also end the transaction.
        let ends =
            if statement.traits.ends || traits.ends { TransactionEnd::Maybe } else { TransactionEnd::No };
        self.pending_replies.push_back(ExpectedReply::Query(Requester::Client(ends)));
        cx.out.to_server.make(|to| front::query(to, new));
    }

    /// Rewrites a text that refers to one of the client's prepared statements.
    pub(super) fn with_server_name<'a>(&self, text: &'a [u8]) -> Option<StatementReference<'a>> {
        let range = sql::prepared_name(text)?;
        let name = &text[range.clone()];
        let statement = self.statements.named(name)?.clone();
        let new = [&text[..range.start], &statement.name(), &text[range.end..]].concat();
        Some(StatementReference { name, statement, new })
    }
}
