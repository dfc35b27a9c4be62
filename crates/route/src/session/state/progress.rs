//! What the server has answered to the first request, before its ReadyForQuery.

use crate::expect::Ends;

#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// It has failed, and the client was told.
    pub failed: bool,
    /// How its completed statements have ended the transaction.
    pub ended: Ends,
    /// A statement ran after that end, and commits with the Sync.
    pub ran_after_end: bool,
    /// It has begun a transaction block.
    pub begun: bool,
}

impl Progress {
    /// A statement has stopped running; `simple` if it is part of a simple query.
    pub fn note_statement(&mut self, simple: bool) {
        self.ran_after_end |= self.ended != Ends::No && !simple;
    }

    /// A statement has completed with this command tag.
    pub fn note_completion(&mut self, tag: &[u8], ends: Ends) {
        if ends != Ends::No {
            self.ended = self.ended.then(ends);
        }
        self.begun |= matches!(tag, b"BEGIN\0" | b"START TRANSACTION\0");
    }
}
