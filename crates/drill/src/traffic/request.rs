//! One request of the load, and its outcome.

use std::time::Duration;

use checker::CommitOutcome;

/// Longest that one request may hang before its fate is unknown.
pub const REQUEST_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestRecord {
    pub client: u32,
    pub kind: RequestKind,
    /// When it was sent, since the load began.
    pub sent: Duration,
    /// When its fate was known.
    pub ended: Duration,
    pub fate: CommitOutcome,
    /// What the error was: an SQLSTATE, or `H-` and an HTTP status.
    pub code: [u8; 5],
}

impl RequestRecord {
    pub fn is_acknowledged(&self) -> bool {
        self.fate == CommitOutcome::Acknowledged
    }

    pub fn is_acknowledged_write(&self) -> bool {
        self.is_acknowledged() && matches!(self.kind, RequestKind::Write(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// The client's row of this number.
    Write(u64),
    /// How far its rows are: the last that was acknowledged, and the last that was seen.
    Read {
        /// Acknowledged before it asked.
        known: u64,
        /// In the answer.
        seen: u64,
    },
    /// To be let in.
    Connect,
}

/// No answer at all, where PostgreSQL would have given an SQLSTATE.
pub const SILENT: [u8; 5] = *b"08006";
