//! A transaction that was lost with its server, and that the client has not ended yet.

use alloc::vec::Vec;

use wire::back::Diagnostic;

/// PostgreSQL's message for SQLSTATE 25P02 (tcop/postgres.c).
const ABORTED: &str = "current transaction is aborted, commands ignored until end of transaction block";

#[derive(Clone, Debug)]
pub struct AbortedTransaction {
    /// The client has received the error.
    reported: bool,
}

impl AbortedTransaction {
    pub fn new(reported: bool) -> Self {
        Self { reported }
    }

    pub fn is_reported(&self) -> bool {
        self.reported
    }

    /// Writes the error for a statement: the cause the first time, and 25P02 after that.
    pub fn put_error(&mut self, cause: &Diagnostic<'_>, to: &mut Vec<u8>) {
        if core::mem::replace(&mut self.reported, true) {
            Diagnostic::error("25P02", ABORTED).put(to);
        } else {
            cause.put(to);
        }
    }
}
