//! The commit in progress: its transaction ID, the proxy's own transaction around a single statement, and the
//! proof that the commit has reached the standbys.

use alloc::vec::Vec;

use wire::front;

use crate::backend::Backend;
use crate::expect::{Expect, Owed, Requester};
use crate::plan::Out;

/// `txid_current_if_assigned()` (`pg_proc.dat`): on every PostgreSQL from 10 on under this number.
pub const XID_FUNCTION: u32 = 3348;

/// A commit that waits for the standbys like any other, and changes nothing: whatever the client has set that
/// would keep it from waiting, or from being told that the wait was cut short, does not hold in it.
pub const BARRIER: &str = "BEGIN; SET LOCAL synchronous_commit = on; SET LOCAL client_min_messages = warning; \
    SET LOCAL statement_timeout = 0; SELECT pg_catalog.pg_logical_emit_message(true, 'tanist', ''); COMMIT";

/// Proofs that are asked for when each of them is cut short in turn.
const PROOFS_MAX: u32 = 5;

/// Whether the open transaction has taken its snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Snapshot {
    /// No statement that takes one has completed, so nothing was written either.
    #[default]
    None,
    /// It has.
    Taken,
    /// Since it was taken, a new transaction may have begun.
    Unknown,
}

impl Snapshot {
    /// The state after a statement with this tag (`PlannedStmtRequiresSnapshot` in tcop/pquery.c).
    pub fn after(self, tag: &[u8]) -> Snapshot {
        match tag {
            b"COMMIT" | b"ROLLBACK" | b"PREPARE TRANSACTION" if self != Snapshot::None => Snapshot::Unknown,
            b"COMMIT" | b"ROLLBACK" | b"PREPARE TRANSACTION" | b"BEGIN" | b"START TRANSACTION" => self,
            b"SAVEPOINT" | b"RELEASE" | b"LOCK TABLE" | b"SET" | b"RESET" | b"SET CONSTRAINTS" | b"SHOW" => {
                self
            }
            b"LISTEN" | b"UNLISTEN" | b"NOTIFY" | b"CHECKPOINT" => self,
            _ if tag.starts_with(b"FETCH") || tag.starts_with(b"MOVE") => self,
            _ => Snapshot::Taken,
        }
    }
}

#[derive(Debug, Default)]
pub struct Commit {
    /// The transaction's ID once the server has answered; `Some(None)` if it has written nothing and so has none.
    pub xid: Option<Option<u64>>,
    pub snapshot: Snapshot,
    /// Judging by its statements, the open transaction has written.
    pub wrote: bool,
    /// The server is a standby.
    pub on_standby: bool,
    /// A single statement runs in a transaction that the proxy has begun.
    wrapped: bool,
    /// That transaction ends with the client's next Sync.
    wrapping: bool,
    /// Its COMMIT is owed, and is sent once the ID is known.
    deferred: bool,
    /// Its BEGIN has failed.
    begin_failed: bool,
    /// The error of a query of the proxy's that has failed the transaction, until the client is told.
    error: Vec<u8>,
    /// A cancel was forwarded for the running request.
    pub cancelled: bool,
    /// A commit's wait for its standbys may have been cut short.
    pub in_doubt: bool,
    /// `BARRIER` is running to show that such a commit is safe.
    proving: bool,
    /// How often it was sent.
    proofs: u32,
}

impl Commit {
    pub fn is_wrapped(&self) -> bool {
        self.wrapped
    }

    pub fn is_wrapping(&self) -> bool {
        self.wrapping
    }

    pub fn is_deferred(&self) -> bool {
        self.deferred
    }

    pub fn begin_failed(&self) -> bool {
        self.begin_failed
    }

    pub fn is_proving(&self) -> bool {
        self.proving
    }

    /// Whether the request ends with a commit that the proxy sends.
    pub fn is_proxy_driven(&self) -> bool {
        self.wrapped || self.proving
    }

    /// Whether answers must wait for a proof.
    pub fn awaits_proof(&self) -> bool {
        self.proving || self.in_doubt
    }

    pub fn has_xid(&self) -> bool {
        matches!(self.xid, Some(Some(_)))
    }

    /// Whether the transaction may have written, and its ID is not known.
    pub fn needs_xid(&self) -> bool {
        self.wrote && !self.has_xid()
    }

    /// Whether the transaction ran on a standby and shows no sign of a write. A promoted standby reports its
    /// promotion only after the next statement (`in_hot_standby` in tcop/postgres.c), which may write.
    pub fn is_standby_read(&self) -> bool {
        self.on_standby && !self.wrote && !self.has_xid()
    }

    /// Asks for the ID before the client commits.
    pub fn request_xid_early(&mut self, owed: &mut Owed, out: &mut Out) {
        self.wrote = false;
        self.xid = None;
        out.to_server.make(|to| front::call(to, XID_FUNCTION));
        owed.push_back(Expect::Query(Requester::Xid));
    }

    /// A statement has completed with this command tag.
    pub fn note_tag(&mut self, tag: &[u8]) {
        self.snapshot = self.snapshot.after(tag);
    }

    /// The transaction has ended. Requests that were `pipelined` behind it may have written as well.
    pub fn transaction_ended(&mut self, pipelined: bool) {
        self.xid = None;
        self.wrote &= pipelined;
    }

    pub fn begin_wrap(&mut self, owed: &mut Owed, backend: &mut Backend, out: &mut Out) {
        self.wrapped = true;
        self.wrapping = true;
        backend.unnamed = 0;
        out.to_server.make(|to| front::query(to, b"BEGIN"));
        owed.push_back(Expect::Query(Requester::Begin));
    }

    pub fn end_wrap(&mut self, owed: &mut Owed, backend: &mut Backend, out: &mut Out) {
        self.wrapping = false;
        // A simple query destroys it.
        backend.unnamed = 0;
        out.to_server.make(|to| front::call(to, XID_FUNCTION));
        self.deferred = true;
        owed.push_back(Expect::Query(Requester::Xid));
        owed.push_back(Expect::Query(Requester::Commit));
    }

    /// The ID is known, or there is none: sends the deferred COMMIT.
    pub fn send_deferred(&mut self, out: &mut Out) {
        if core::mem::take(&mut self.deferred) {
            out.to_server.make(|to| front::query(to, b"COMMIT"));
        }
    }

    /// The client is told the outcome of a wrapped or proven commit.
    pub fn finish(&mut self) {
        self.wrapped = false;
        self.xid = None;
    }

    /// A query of the proxy's has failed the transaction.
    pub fn fail(&mut self, asker: Requester, error: &[u8]) {
        self.begin_failed |= asker == Requester::Begin;
        self.error = error.to_vec();
    }

    pub fn has_error(&self) -> bool {
        !self.error.is_empty()
    }

    pub fn take_error(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.error)
    }

    pub fn clear_error(&mut self) {
        self.error.clear();
    }

    pub fn may_prove_again(&self) -> bool {
        self.proofs < PROOFS_MAX
    }

    pub fn send_proof(&mut self, owed: &mut Owed, backend: &mut Backend, out: &mut Out) {
        self.proving = true;
        self.proofs += 1;
        backend.unnamed = 0;
        // One that was cancelled has left its transaction behind.
        let first = if self.proofs > 1 { "ROLLBACK; " } else { "" };
        out.to_server.make(|to| front::query(to, [first, BARRIER].concat().as_bytes()));
        owed.push_back(Expect::Query(Requester::Prove));
    }

    pub fn end_proof(&mut self) {
        self.proving = false;
        self.proofs = 0;
    }

    /// Forgets the transaction after its server was lost.
    pub fn reset(&mut self) {
        self.error.clear();
        *self = Commit { on_standby: self.on_standby, error: self.take_error(), ..Commit::default() };
    }
}
