//! ReadyForQuery: a request is over, and what follows from that.

use wire::back::{self, Transaction};
use wire::front;

use super::back::Heard;
use super::front::Message;
use super::wrap::Snapshot;
use super::{Part, Session};
use crate::backend::Backend;
use crate::expect::{Asker, Ends, Expect};
use crate::plan::Out;

/// A commit that waits for the standbys like any other, and changes nothing: whatever the client has set that
/// would keep it from waiting, or from being told that the wait was cut short, does not hold in it.
pub const BARRIER: &str = "BEGIN; SET LOCAL synchronous_commit = on; SET LOCAL client_min_messages = warning; \
    SET LOCAL statement_timeout = 0; SELECT pg_catalog.pg_logical_emit_message(true, 'tanist', ''); COMMIT";

/// Proofs that are asked for when each of them is cut short in turn.
const PROOFS_MAX: u32 = 5;

impl Session {
    /// Whether the client sees it; `Err` if nothing was owed that it could end.
    pub(super) fn is_ready(
        &mut self,
        message: &Message<'_>,
        backend: &mut Backend,
        out: &mut Out,
    ) -> Result<bool, Heard> {
        let transaction = Session::state_of(message).ok_or(Heard::Broken)?;
        while let Some(Expect::CopyEnd) = self.owed.front() {
            self.owed.pop_front();
        }
        let asker = self.asker()?;
        self.done();
        while let Some(Expect::CopyEnd) = self.owed.front() {
            self.owed.pop_front();
        }
        if asker.is_none_or(Asker::is_client) {
            self.batch.over = self.batch.over.wrapping_add(1);
        }
        self.copying &= asker.is_none();
        let clients = matches!(asker, Some(Asker::Client(_) | Asker::Commit));
        let failed = self.part.failed;
        self.comes_to_rest(transaction, clients);
        let shown = match asker {
            None => false,
            Some(Asker::Client(_)) if self.wrapped => false,
            Some(Asker::Client(_) | Asker::Commit) if self.tainted => {
                self.prove(message, backend, out);
                false
            }
            Some(Asker::Client(_)) => {
                self.answered_request();
                self.cancelled = false;
                true
            }
            Some(Asker::Commit) => {
                self.show_held(out);
                true
            }
            Some(asker) => self.own_query_over(asker, backend, out).map(|()| false)?,
        };
        if self.rules.mode == super::Mode::Statement && transaction != Transaction::Idle && !self.wrapped {
            let words =
                back::Words::fatal("08P01", "transaction blocks not allowed in statement pooling mode");
            out.to_client.make(|to| words.put(to));
            return Err(Heard::End);
        }
        self.restore(failed || transaction == Transaction::Failed, backend, out);
        self.ask_xid_early(out);
        self.ask_settings(backend, out);
        self.inspect(backend, out);
        Ok(shown)
    }

    /// A query of ours is over, of which the client sees nothing.
    fn own_query_over(&mut self, asker: Asker, backend: &mut Backend, out: &mut Out) -> Result<(), Heard> {
        match asker {
            Asker::Xid => self.commit_wrap(out),
            Asker::Apply => self.applied(backend, out)?,
            Asker::Ask => self.asked(backend, out),
            Asker::Restore => self.tell_reported(backend, out),
            Asker::Probe | Asker::Pins => self.inspected(asker),
            Asker::Prove => self.proved(backend, out),
            Asker::Begin | Asker::Unchecked | Asker::Client(_) | Asker::Commit => {}
        }
        Ok(())
    }

    /// A request is over, of the client's or of ours, and leaves the transaction so.
    pub(super) fn comes_to_rest(&mut self, transaction: Transaction, clients: bool) {
        self.transaction = transaction;
        let ended = clients && transaction == Transaction::Idle;
        self.counts.transactions = self.counts.transactions.wrapping_add(u32::from(ended));
        if transaction == Transaction::Idle && !self.wrapped {
            self.takes.clear();
            // A function may have changed a reported setting for good.
            let reported = self.told_before.take().is_some_and(|before| before != self.told);
            self.due |= self.asks || reported && self.effects.opaque;
            self.asks = false;
        }
        if transaction == Transaction::Idle {
            self.snapshot = Snapshot::None;
        }
        if self.part.failed {
            self.doubt_pins();
        }
    }

    /// A request of the client's has its answer; a number that was known is of no use after its transaction.
    pub(super) fn answered_request(&mut self) {
        self.request_over();
        self.effects.unread &= self.is_busy();
        if self.transaction == Transaction::Idle || self.part.ended != Ends::No {
            self.xid = None;
            // What was sent behind it may have written as well.
            self.wrote &= self.is_busy();
        }
        self.part = Part::default();
    }

    /// Who asked for what is over now; nobody where it only ends a batch of ours.
    fn asker(&self) -> Result<Option<Asker>, Heard> {
        match self.owed.front() {
            Some(Expect::Query(asker)) => Ok(Some(*asker)),
            Some(Expect::Sync { shown: true }) => Ok(Some(Asker::Client(Ends::No))),
            Some(Expect::Sync { shown: false }) => Ok(None),
            _ => Err(Heard::Broken),
        }
    }

    /// Says what was held until the commit was certain.
    fn show_held(&mut self, out: &mut Out) {
        self.cancelled = false;
        self.wrapped = false;
        self.xid = None;
        self.part = Part::default();
        if !self.held.is_empty() {
            let held = core::mem::take(&mut self.held);
            out.to_client.make(|to| to.extend_from_slice(&held));
        }
        self.request_over();
    }

    /// A commit's wait was cut short: one of ours that waits shows that all before it is safe as well.
    /// Where that can't be done, for the client has gone on, nobody can say it.
    fn prove(&mut self, ready: &Message<'_>, backend: &mut Backend, out: &mut Out) {
        self.tainted = false;
        if !self.is_idle() {
            self.unproven(out);
            return;
        }
        self.proving = true;
        self.held.extend_from_slice(&ready.bytes[..ready.there()]);
        self.send_proof(backend, out);
    }

    fn send_proof(&mut self, backend: &mut Backend, out: &mut Out) {
        self.proofs += 1;
        backend.unnamed = 0;
        // One that was cancelled has left its transaction behind.
        let first = if self.proofs > 1 { "ROLLBACK; " } else { "" };
        out.to_server.make(|to| front::query(to, [first, BARRIER].concat().as_bytes()));
        self.owed.push_back(Expect::Query(Asker::Prove));
    }

    fn unproven(&mut self, out: &mut Out) {
        self.held.clear();
        self.request_over();
        self.wrapped = false;
        self.part = Part::default();
        self.xid = None;
        let transaction = self.transaction;
        out.to_client.make(|to| {
            super::tell::unknown().put(to);
            back::ready(to, transaction);
        });
    }

    fn proved(&mut self, backend: &mut Backend, out: &mut Out) {
        let cut_short = core::mem::take(&mut self.tainted);
        if cut_short && self.proofs < PROOFS_MAX {
            self.send_proof(backend, out);
            return;
        }
        self.proving = false;
        self.proofs = 0;
        if backend.clean && !cut_short {
            self.show_held(out);
        } else {
            self.unproven(out);
        }
    }
}
