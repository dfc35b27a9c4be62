//! Emulates a failed transaction block after its server was lost, until the client ends the block.
//!
//! Otherwise a script that ignores errors would continue in autocommit mode after a failover, and commit the
//! second half of its transaction.

use wire::back;
use wire::front::{self, BindNames, Object, Parse};

use super::Session;
use super::loss_reply::{describe_nothing, rolled_back};
use super::message::{ClientDisposition, ClientStep, Message, dropped};
use crate::expect::TransactionEnd;
use crate::plan::SendPlans;
use crate::prepared::{Statement, StatementCache};
use crate::sql::{self, StatementKind, StatementTraits};

impl Session {
    /// Answers a message as PostgreSQL does in a failed transaction block.
    pub(super) fn aborted_message(
        &mut self,
        message: &Message<'_>,
        cache: &mut StatementCache,
        out: &mut SendPlans,
    ) -> ClientDisposition {
        let small = message.header.bytes() <= super::client::WHOLE_BYTES_MAX;
        if small && message.body().is_none() {
            return message.whole();
        }
        let body = message.body().unwrap_or_default();
        match message.header.tag {
            front::QUERY => self.aborted_query(body, out),
            front::PARSE => self.aborted_parse(body, cache, out),
            front::BIND => {
                let statement = BindNames::read(body).and_then(|n| self.statements.get(n.statement).cloned());
                self.statements.bind(b"", statement.map_or_else(Default::default, |s| s.traits));
                if self.portal_ends() {
                    out.to_client.make(|to| back::bare(to, back::BIND_COMPLETE));
                } else {
                    self.aborted_error(out);
                }
            }
            front::EXECUTE if self.portal_ends() => self.aborted_end(out),
            front::DESCRIBE => {
                let statement = matches!(Object::read(body), Some(Object::Statement(_)));
                if let Some(Object::Statement(name)) = Object::read(body) {
                    self.statements
                        .bind(b"", self.statements.get(name).map_or_else(Default::default, |s| s.traits));
                }
                if self.portal_ends() {
                    out.to_client.make(|to| describe_nothing(to, statement));
                } else {
                    self.aborted_error(out);
                }
            }
            front::CLOSE => {
                if let Some(Object::Statement(name)) = Object::read(body) {
                    self.statements.remove(name);
                }
                out.to_client.make(|to| back::bare(to, back::CLOSE_COMPLETE));
            }
            front::EXECUTE => self.aborted_error(out),
            front::FUNCTION_CALL => {
                self.aborted_error(out);
                self.answer_ready(out);
            }
            front::SYNC => self.answer_ready(out),
            front::FLUSH | front::COPY_DATA | front::COPY_DONE | front::COPY_FAIL => {}
            _ => return ClientDisposition::Stop(ClientStep::End),
        }
        dropped(message)
    }

    fn portal_ends(&self) -> bool {
        ends(self.statements.portal())
    }

    fn aborted_query(&mut self, body: &[u8], out: &mut SendPlans) {
        let traits = sql::classify(body.strip_suffix(b"\0").unwrap_or(body));
        if ends(&traits) {
            self.statements.bind(b"", traits);
            self.aborted_end(out);
        } else {
            self.aborted_error(out);
        }
        self.answer_ready(out);
    }

    fn aborted_parse(&mut self, body: &[u8], cache: &mut StatementCache, out: &mut SendPlans) {
        let Some(parse) = Parse::read(body).filter(|p| ends(&sql::classify(p.text))) else {
            return self.aborted_error(out);
        };
        let taken = self.statements.contains(parse.name) || self.statements.is_full();
        if !parse.name.is_empty() && taken {
            return self.aborted_error(out);
        }
        if parse.name.is_empty() {
            self.statements.replace_unnamed(Some(Statement::unnamed(parse.tail, parse.text)));
        } else {
            self.statements.set(parse.name.into(), Some(self.new_statement(&parse, cache)));
        }
        out.to_client.make(|to| back::bare(to, back::PARSE_COMPLETE));
    }

    /// Ends the aborted transaction block. If the client has not seen the error yet, a COMMIT returns that
    /// error, so that the client cannot assume success.
    fn aborted_end(&mut self, out: &mut SendPlans) {
        let told = self.aborted.as_ref().is_none_or(|aborted| aborted.is_reported());
        if told || self.statements.portal().verb == StatementKind::Rollback {
            out.to_client.make(|to| back::command_complete(to, b"ROLLBACK"));
        } else {
            self.aborted_error(out);
        }
        self.aborted = None;
    }

    fn aborted_error(&mut self, out: &mut SendPlans) {
        if let Some(aborted) = &mut self.aborted {
            out.to_client.make(|to| aborted.put_error(&rolled_back(), to));
        }
        // The rest of an extended-protocol batch is skipped.
        self.pipeline.begin_skipping();
    }
}

/// Whether a statement ends a transaction, and does not begin the next at once.
fn ends(traits: &StatementTraits) -> bool {
    matches!(TransactionEnd::of(traits), TransactionEnd::Commit | TransactionEnd::Rollback)
}
