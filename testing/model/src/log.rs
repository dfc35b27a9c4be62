//! A WAL of up to 16 records, packed into one integer.
//!
//! Record n ends at LSN n. Each has four bits: three for its term and one that marks a client write.

use cluster::lineage::{Branch, INITDB_TIMELINE};
use cluster::state::Election;
use cluster::{Lineage, Lsn, Position, Term, Timeline};
use serde::{Deserialize, Serialize};

/// The LSN at which term 1 branches from the timeline of `initdb`.
pub const FIRST_SWITCH: u64 = 0;
const WRITE: u64 = 8;
/// Stands for the term of the record with which a staged directory ends.
pub const BASE_TERM: u8 = 7;

/// A node's flushed WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Log(u64);

impl Log {
    /// The number of records, which is also the end LSN.
    pub fn len(self) -> u8 {
        (u64::BITS.div_ceil(4) - self.0.leading_zeros() / 4) as u8
    }

    /// Returns this WAL with one record appended.
    pub fn with(self, term: u8, write: bool) -> Log {
        let record = u64::from(term) | if write { WRITE } else { 0 };
        Log(self.0 | record << (4 * u32::from(self.len())))
    }

    /// The directory that a cutover stages from this WAL.
    pub fn staged(self) -> Log {
        self.with(BASE_TERM, false)
    }

    /// Whether this WAL descends from a staged directory.
    pub fn has_base(self) -> bool {
        (1..=self.len()).any(|lsn| self.term_at(lsn) == BASE_TERM)
    }

    fn record(self, lsn: u8) -> u64 {
        if lsn == 0 { 0 } else { self.0 >> (4 * (u32::from(lsn) - 1)) & 0xF }
    }

    /// The term of the record that ends at `lsn`; 0 if there is none.
    pub fn term_at(self, lsn: u8) -> u8 {
        (self.record(lsn) & !WRITE) as u8
    }

    /// The term of the last record.
    pub fn last_term(self) -> u8 {
        self.term_at(self.len())
    }

    /// The first `len` records.
    pub fn prefix(self, len: u8) -> Log {
        if usize::from(len) >= 16 { self } else { Log(self.0 & ((1 << (4 * u32::from(len))) - 1)) }
    }

    pub fn is_prefix_of(self, other: Log) -> bool {
        other.prefix(self.len()) == self
    }

    /// Returns this WAL extended by the next record of `other`, of which it must be a prefix.
    pub fn streamed(self, other: Log) -> Log {
        other.prefix(self.len() + 1)
    }

    /// The LSN of the last client write of `term` at or before `lsn`, or 0 if there is none.
    pub fn last_write(self, term: u8, lsn: u8) -> u8 {
        let wanted = u64::from(term) | WRITE;
        (1..=lsn).rev().find(|at| self.record(*at) == wanted).unwrap_or(0)
    }

    /// The term and LSN of the last record.
    pub fn position(self) -> Position {
        Position::new(Term(self.last_term().into()), Lsn(self.len().into()))
    }

    /// The timeline history of this WAL. `timeline` maps a term to its timeline.
    pub fn lineage(self, timeline: impl Fn(u8) -> Timeline) -> Lineage {
        let mut ancestors = vec![Branch { timeline: INITDB_TIMELINE, end: Lsn(FIRST_SWITCH) }];
        for lsn in 1..self.len() {
            let (term, next) = (self.term_at(lsn), self.term_at(lsn + 1));
            if term != next {
                ancestors.push(Branch { timeline: timeline(term), end: Lsn(lsn.into()) });
            }
        }
        Lineage { ancestors, timeline: timeline(self.last_term()) }
    }

    /// Whether the real `Lineage::can_follow` lets a standby with this WAL stream from `leader`.
    pub fn can_follow(self, leader: Log) -> bool {
        let any = |term: u8| Timeline(u32::from(term) + INITDB_TIMELINE.0);
        self.lineage(any).can_follow(Lsn(self.len().into()), &leader.lineage(any))
    }
}

/// The timeline that `elections` gave to `term`; 0 if none.
pub fn timeline_of(elections: &[Election], term: u8) -> Timeline {
    elections.iter().find(|e| e.term.0 == u64::from(term)).map_or(Timeline(0), |e| e.tli)
}

impl std::fmt::Display for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for lsn in 1..=self.len() {
            let mark = if self.record(lsn) & WRITE != 0 { "w" } else { "" };
            write!(f, "{}{}{mark}", if lsn > 1 { " " } else { "" }, self.term_at(lsn))?;
        }
        Ok(())
    }
}
