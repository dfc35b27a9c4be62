//! Handles an ErrorResponse: decides whether the client sees it, and undoes the bookkeeping for the failed
//! batch.

use alloc::boxed::Box;
use alloc::string::String;

use wire::back::{self, TransactionStatus};
use wire::frame::HEADER_BYTES;

use super::Session;
use super::message::{Message, ServerDisposition, ServerStep};
use crate::backend::Backend;
use crate::expect::{ExpectedReply, Requester, UndoAction};
use crate::plan::SendPlans;

impl Session {
    /// The SQLSTATE and message of an error that the server's storage has caused since the last call.
    #[inline]
    pub fn take_storage_fault(&mut self) -> Option<Box<str>> {
        self.storage_fault.take()
    }

    pub(super) fn error(
        &mut self,
        message: &Message<'_>,
        backend: &mut Backend,
        out: &mut SendPlans,
    ) -> ServerDisposition {
        let body = message.body().unwrap_or(&message.bytes[HEADER_BYTES..message.buffered_len()]);
        if back::is_fatal(body) {
            return ServerDisposition::Stop(ServerStep::Fatal(message.buffered_len()));
        }
        self.note_storage_fault(body);
        self.send_local_replies(out);
        self.pipeline.end_copy();
        if self.is_for_client() || self.is_answering(Requester::Commit) {
            self.progress.fail();
        }
        if matches!(self.pending_replies.front(), Some(ExpectedReply::Query(Requester::Client(_))))
            && self.commit.report_error(body, &mut self.pipeline, out)
        {
            return ServerDisposition::Discard;
        }
        match self.pending_replies.front() {
            // A deferred constraint can fail at COMMIT. That error replaces the held CommandComplete.
            Some(ExpectedReply::Query(Requester::Commit)) => {
                self.held.drop_completion();
                return ServerDisposition::Forward;
            }
            Some(ExpectedReply::Query(requester)) => self.query_failed(*requester, message, backend),
            Some(ExpectedReply::Sync { .. } | ExpectedReply::LocalReply { .. } | ExpectedReply::CopyEnd)
            | None => {}
            Some(ExpectedReply::Refused(bytes)) => {
                self.send_own_error(&bytes.clone(), out);
                self.batch_failed(backend);
                return ServerDisposition::Discard;
            }
            Some(ExpectedReply::Bind { id } | ExpectedReply::Describe { id, .. }) => {
                if must_prepare_again(body) {
                    backend.invalidate(*id);
                }
                self.batch_failed(backend);
                return ServerDisposition::Forward;
            }
            Some(ExpectedReply::Parse { is_forwarded: false, .. })
                if matches!(
                    self.pending_replies.get(1),
                    Some(ExpectedReply::Sync { is_forwarded: false })
                ) =>
            {
                // This Parse precedes an EXECUTE or DEALLOCATE, which will report its own error.
                self.batch_failed(backend);
                return ServerDisposition::Discard;
            }
            Some(
                reply @ (ExpectedReply::Parse { .. }
                | ExpectedReply::Shape(_)
                | ExpectedReply::Execute { .. }
                | ExpectedReply::Close { .. }),
            ) => {
                // The server unexpectedly has a statement of this name. Close it before preparing it again.
                let taken = match reply {
                    ExpectedReply::Parse { undo, .. } if back::field(body, b'C') == Some(b"42P05") => {
                        prepared_id(undo)
                    }
                    _ => None,
                };
                return self.step_failed(taken, body, backend, out);
            }
        }
        ServerDisposition::forward_if(self.is_for_client())
    }

    fn note_storage_fault(&mut self, body: &[u8]) {
        if is_storage_fault(body) {
            let field = |tag| String::from_utf8_lossy(back::field(body, tag).unwrap_or_default());
            self.storage_fault = Some(alloc::format!("{}: {}", field(b'C'), field(b'M')).into());
        }
    }

    fn send_own_error(&mut self, error: &[u8], out: &mut SendPlans) {
        if self.holds_answers() {
            self.held.push(error);
        } else {
            self.pipeline.note_forwarded(back::ERROR);
            out.to_client.make(|to| to.extend_from_slice(error));
        }
    }

    fn query_failed(&mut self, requester: Requester, message: &Message<'_>, backend: &mut Backend) {
        let (error, code) =
            (&message.bytes[..message.buffered_len()], back::field(message.beginning(), b'C'));
        match requester {
            Requester::Apply => self.settings.fail_apply(error),
            // The extra commit that verifies replication (`BARRIER`) was canceled, so it must be sent again.
            Requester::Prove if code == Some(b"57014") => self.commit.require_proof(),
            Requester::ReadSettings | Requester::Prove => backend.clean = false,
            // The transaction was already aborted, and the client has seen the original error.
            Requester::Xid if code == Some(b"25P02") => self.commit.note_failed_write(),
            Requester::Restore | Requester::Unchecked if self.transaction != TransactionStatus::Open => {}
            // An internal query has aborted the transaction, so the client must get this error instead of a
            // success.
            Requester::Xid | Requester::Begin | Requester::Restore | Requester::Unchecked => {
                self.commit.fail(requester, error);
            }
            Requester::Functions => self.functions.fail_query(code.unwrap_or_default()),
            Requester::Client(_)
            | Requester::Commit
            | Requester::Discarded
            | Requester::Probe
            | Requester::Pins => {}
        }
    }

    fn step_failed(
        &mut self,
        taken: Option<u64>,
        body: &[u8],
        backend: &mut Backend,
        out: &mut SendPlans,
    ) -> ServerDisposition {
        self.progress.fail();
        let reported = self.commit.report_error(body, &mut self.pipeline, out);
        self.batch_failed(backend);
        if let Some(id) = taken {
            backend.invalidate(id);
        }
        ServerDisposition::forward_if(!reported)
    }

    /// Undoes the messages up to the next Sync, which the server skips after an error.
    fn batch_failed(&mut self, backend: &mut Backend) {
        let sync = self.pending_replies.iter().position(|e| matches!(e, ExpectedReply::Sync { .. }));
        // If no Sync is pending, the failed batch is the last one sent. Any statement whose result types are
        // being verified belongs to it, because nothing is sent after such a statement.
        if sync.is_none() {
            self.statements.cancel_verification();
            // The client has not sent its Sync yet. Like the server, the proxy skips its messages until then.
            self.pipeline.skip_to_sync();
        }
        let end = sync.unwrap_or(self.pending_replies.len());
        // A failed Parse still destroys the previous unnamed statement.
        let took_unnamed = match self.pending_replies.front() {
            Some(ExpectedReply::Parse { is_forwarded: true, undo }) => {
                matches!(undo.as_slice(), [UndoAction::Name(name, _)] if name.is_empty())
            }
            _ => false,
        };
        let skipped: alloc::vec::Vec<ExpectedReply> = self.pending_replies.drain(..end).collect();
        let queries = skipped.iter().filter(|e| e.is_from_client() && e.ends_with_ready()).count();
        for reply in skipped.into_iter().rev() {
            self.undo(reply, Some(backend));
        }
        self.pipeline.complete(u32::try_from(queries).unwrap_or(u32::MAX));
        (0..queries).for_each(|_| self.retry.complete_first());
        if took_unnamed {
            self.statements.restore_unnamed(None, &self.pipeline, &mut self.pending_replies);
        }
    }

    /// Reverts the bookkeeping for a message that the server will not execute.
    pub(super) fn undo(&mut self, reply: ExpectedReply, mut backend: Option<&mut Backend>) {
        let mut one = |undo: UndoAction| match (undo, backend.as_deref_mut()) {
            (UndoAction::Name(name, old), backend) if name.is_empty() => {
                self.statements.restore_unnamed(old, &self.pipeline, &mut self.pending_replies);
                if let Some(backend) = backend {
                    backend.unnamed = 0;
                }
            }
            (UndoAction::Name(name, old), _) => {
                self.retry.rebase_rename(&name, old.as_ref());
                self.statements.set(name, old);
            }
            (UndoAction::Prepared(id), Some(backend)) => backend.remove(id),
            (UndoAction::Unnamed, Some(backend)) => backend.unnamed = 0,
            (UndoAction::Prepared(_) | UndoAction::Unnamed, None) => {}
        };
        match reply {
            ExpectedReply::Parse { undo, .. } => undo.into_iter().rev().for_each(one),
            ExpectedReply::LocalReply { undo: Some(undo), .. }
            | ExpectedReply::Execute { undo: Some(undo), .. } => one(undo),
            ExpectedReply::Close { is_forwarded: false, id } => {
                if let Some(backend) = backend {
                    backend.invalidate(id);
                }
            }
            ExpectedReply::Query(_)
            | ExpectedReply::Bind { .. }
            | ExpectedReply::Describe { .. }
            | ExpectedReply::Shape(_)
            | ExpectedReply::Execute { undo: None, .. }
            | ExpectedReply::Close { .. }
            | ExpectedReply::Sync { .. }
            | ExpectedReply::CopyEnd
            | ExpectedReply::LocalReply { undo: None, .. }
            | ExpectedReply::Refused(_) => {}
        }
    }
}

/// Whether the statement is missing, or its result type has changed.
fn must_prepare_again(error: &[u8]) -> bool {
    matches!(back::field(error, b'C'), Some(b"0A000" | b"26000"))
}

/// Whether the server's own files have caused an error. A function can raise any SQLSTATE, and COPY can name any
/// file, so the source file of the error counts too.
fn is_storage_fault(error: &[u8]) -> bool {
    let code = back::field(error, b'C').unwrap_or_default();
    match back::field(error, b'F').unwrap_or_default() {
        b"md.c" | b"relmapper.c" | b"slru.c" => {
            code.starts_with(b"58") || matches!(code, b"42501" | b"53100" | b"XX001")
        }
        // These pass on the errors of another server.
        b"connection.c" | b"dblink.c" => false,
        file => !file.starts_with(b"pl") && matches!(code, b"XX001" | b"XX002"),
    }
}

/// The ID of the statement that a Parse would have prepared.
fn prepared_id(undo: &[UndoAction]) -> Option<u64> {
    undo.iter().find_map(|undo| match undo {
        UndoAction::Prepared(id) => Some(*id),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_cannot_raise_a_storage_fault() {
        for (code, file, expected) in [
            ("58P01", "md.c", true),
            ("XX001", "bufmgr.c", true),
            ("58P01", "copyfrom.c", false),
            ("XX001", "pl_exec.c", false),
            ("42601", "scan.l", false),
        ] {
            assert_eq!(
                is_storage_fault(alloc::format!("C{code}\0F{file}\0\0").as_bytes()),
                expected,
                "{code} {file}"
            );
        }
    }
}
