//! Clients that connect directly to a server, and their writes.

use cluster::Term;

use crate::base::clock::Micros;
use crate::base::network::HostIndex;

/// What a client knows of its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// No answer yet.
    Open,
    /// It is committed.
    Acked,
    /// It was refused before it could be done.
    Failed,
    /// The connection was lost.
    Ambiguous,
}

/// A write, and what really became of it.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// What its client was told.
    pub fate: WriteOutcome,
    /// Where it was executed.
    pub on: Option<HostIndex>,
    /// In which term the server that acknowledged it was promoted.
    pub term: Term,
    /// In which term the server that executed it was promoted.
    pub ran_in: Term,
    /// Its place in that log, counted behind it, and the record's number.
    pub place: (usize, u32),
    /// The transaction id it was given there.
    pub xid: u64,
    /// When it was acknowledged.
    pub acked_at: Micros,
    /// Nobody was waited for, by a rule of async.
    pub leased: bool,
    /// An operator has accepted that it may be lost.
    pub forfeited: bool,
}

impl Write {
    pub fn new() -> Write {
        Write {
            fate: WriteOutcome::Open,
            on: None,
            term: Term(0),
            ran_in: Term(0),
            place: (0, 0),
            xid: 0,
            acked_at: 0,
            leased: false,
            forfeited: false,
        }
    }

    /// Its record is written.
    pub fn place(&mut self, on: HostIndex, ran_in: Term, place: (usize, u32), xid: u64) {
        (self.on, self.ran_in, self.place, self.xid) = (Some(on), ran_in, place, xid);
    }
}

/// One session.
#[derive(Clone, Debug)]
pub struct Client {
    /// Where it is connected.
    pub target: HostIndex,
    /// The write it waits for.
    pub waits: Option<u32>,
    /// Counts its operations.
    pub number: u64,
    /// Longest pause between two of them.
    pub pause: Micros,
}
