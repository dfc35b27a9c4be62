//! Transactions of ours around single statements, and the number that a COMMIT's fate hangs on.
//!
//! In a block it is asked for as soon as something was written, while its client
//! thinks, so that it is known before the COMMIT is sent. Where that can't be
//! seen, it is asked for in the same packet; PostgreSQL answers before it commits.
//! A statement in a transaction of ours is committed only once its number is
//! known: a link that is cut leaves nothing open then.
//!
//! The question takes the transaction's snapshot, like any query. So it is asked
//! early only after a statement of the client's has taken that already.

use wire::back::Transaction;
use wire::front::{self, BindNames, Parse};

use super::Session;
use super::state::{Snapshot, XID_FUNCTION, split_messages};
use crate::expect::{Expect, Requester};
use crate::plan::Out;
use crate::sql::{self, Traits, Verb};

impl Session {
    /// Asks for the number of the transaction that is about to commit.
    ///
    /// A call ends the implicit transaction of an extended batch and closes its portals. So inside a
    /// batch it is made only where a block is surely open.
    pub(super) fn ask_xid(&mut self, in_batch: bool, out: &mut Out) {
        // Asked already, and nothing of the client's came after the question.
        let asked = self.owed.len() == 1 && matches!(self.owed.front(), Some(Expect::Query(Requester::Xid)));
        if self.commit.has_xid() || asked && self.transaction == Transaction::Open {
            return;
        }
        // One that had none may have one by now.
        self.commit.xid = None;
        let first = self.pipeline.requests() == 0 && !self.pipeline.may_end && !self.commit.is_wrapped();
        let open = self.transaction == Transaction::Open && first;
        if !self.rules.settle_commits || self.transaction == Transaction::Failed || in_batch && !open {
            return;
        }
        // In a DEFERRABLE transaction, taking the snapshot would make the COMMIT wait.
        let runs = |e: &Expect| matches!(e, Expect::Query(Requester::Client(_)) | Expect::Execute { .. });
        if self.transaction == Transaction::Open
            && self.commit.snapshot == Snapshot::None
            && !self.owed.iter().any(runs)
        {
            self.commit.xid = Some(None);
            return;
        }
        out.to_server.make(|to| front::call(to, XID_FUNCTION));
        self.owed.push_back(Expect::Query(Requester::Xid));
    }

    /// Something was written in a block, and its client has the answer: asks for the number meanwhile.
    pub(super) fn ask_xid_early(&mut self, out: &mut Out) {
        let rests = self.owed.is_empty() && !self.pipeline.open && !self.commit.is_wrapped();
        let open = self.transaction == Transaction::Open && self.commit.snapshot == Snapshot::Taken;
        if self.rules.settle_commits && rests && self.commit.needs_xid() && open {
            self.commit.request_xid_early(&mut self.owed, out);
        }
    }

    pub(super) fn wraps(&self, traits: &Traits) -> bool {
        let alone =
            self.transaction == Transaction::Idle && self.pipeline.requests() == 1 && self.owed.is_empty();
        self.rules.settle_autocommit && alone && is_write(traits) && !self.commit.is_wrapped()
    }

    /// Whether a whole batch is here, up to its Sync, that runs one writing statement and nothing else.
    pub(super) fn is_one_write(&self, bytes: &[u8]) -> bool {
        if !self.rules.settle_autocommit || self.commit.is_wrapped() || self.transaction != Transaction::Idle
        {
            return false;
        }
        let (mut writes, mut binds, mut executes) = (false, 0, 0);
        let mut parsed = None;
        for (tag, body) in split_messages(bytes) {
            match tag {
                front::SYNC => return writes && binds == 1 && executes == 1,
                front::PARSE => parsed = Parse::read(body),
                front::BIND => {
                    let Some(names) = BindNames::read(body) else { return false };
                    let here = parsed.filter(|parse| parse.name == names.statement);
                    writes = match here {
                        Some(parse) => is_write(&sql::look(parse.text)),
                        None => self.statements.get(names.statement).is_some_and(|s| is_write(&s.traits)),
                    };
                    binds += 1;
                }
                front::EXECUTE => executes += 1,
                front::DESCRIBE | front::FLUSH => {}
                _ => return false,
            }
        }
        false
    }
}

fn is_write(traits: &Traits) -> bool {
    traits.verb == Verb::Write && !traits.many
}
